// Package upstreamtest starts daemons in front of franz-go's fake Kafka, in the process of a test.
package upstreamtest

import (
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/testkit/daemontest"
)

// Patience bounds a wait that should end at once, on a machine that may stand still.
const Patience = time.Minute

// Kafka starts a fake Kafka with three brokers, unless opts say otherwise. It stops with the test.
func Kafka(t testing.TB, opts ...kfake.Opt) *kfake.Cluster {
	t.Helper()
	kafka, err := kfake.NewCluster(append([]kfake.Opt{kfake.NumBrokers(3), kfake.ListenFn(forksafe.Listen)}, opts...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kafka.Close)
	return kafka
}

// Config returns the settings of daemon 1 in front of kafka, with an embedded etcd.
func Config(t testing.TB, kafka *kfake.Cluster) broker.Config {
	cfg := daemontest.Config(t)
	cfg.Kafka = kafka.ListenAddrs()
	cfg.OffsetsTopicPartitions = 3
	cfg.GroupInitialRebalanceDelay = 0
	return cfg
}

// A Daemon is a running daemon that the test may stop early.
type Daemon struct {
	*broker.Daemon
	Config broker.Config
	// Stop closes the daemon. It may be called more than once.
	Stop func()
}

// Start starts a daemon, which stops with the test.
func Start(t testing.TB, cfg broker.Config) *Daemon {
	t.Helper()
	d := daemontest.Start(t, cfg)
	stop := sync.OnceFunc(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	return &Daemon{d, cfg, stop}
}

// Peer returns the settings of another daemon that uses d's etcd.
func (d *Daemon) Peer(t testing.TB, id int32) broker.Config {
	cfg := d.Config
	cfg.ID, cfg.DataDir, cfg.Listen, cfg.Etcd.Endpoints = id, daemontest.Dir(t), "127.0.0.1:0", d.EtcdEndpoints()
	return cfg
}

// Client returns a franz-go client of the brokers at addresses. It is closed with the test.
func Client(t testing.TB, addresses []string, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	client, err := kgo.NewClient(append([]kgo.Opt{kgo.SeedBrokers(addresses...), kgo.MetadataMinAge(20 * time.Millisecond)}, opts...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}
