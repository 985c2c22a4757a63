// Package brokertest starts a real daemon for the tests of programs that read records:
//
//	srv := brokertest.Start(t)
//	err := srv.CreateTopic(ctx, "orders", 2)
//	err = srv.Produce(ctx, "orders", 0, "tea", "milk")
//	c, err := consumer.New(consumer.Config{Store: srv.Store, ...}, handler)
//
// The daemon has the defaults of muster server, except for longer timeouts, an offsets topic of one partition,
// and no delay of a new group's first rebalance.
//
// The daemon and its etcd run inside the test process on free loopback ports, with their data in a
// temporary directory. Tests in virtual time cannot use it. For an etcd alone, package
// registry/registrytest is smaller.
//
// etcd registers its metrics in Prometheus's default registry, and has no option to prevent that. Among them
// are gRPC's grpc_server_*, from its first start on. If your program registers those too, let it do so
// before that start, or use a registry of its own.
package brokertest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// Server is a running daemon. Its registry has the default root.
type Server struct {
	Store    registry.Store // open on its etcd
	Address  string         // host:port for Kafka clients
	Endpoint string         // URL of its etcd

	undo []func() error
}

const (
	brokerID = 1
	// timeout bounds a start or a write. It outlasts a stall of a busy machine.
	timeout = time.Minute
)

// Start starts a daemon that ends with the test. The test fails at once if it cannot start.
func Start(t testing.TB) *Server {
	t.Helper()
	s, err := Open(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Errorf("close the test daemon: %v", err)
		}
	})
	return s
}

// Open is Start for an example or TestMain. The caller must Close the Server. ctx bounds only the start.
func Open(ctx context.Context) (*Server, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	s := &Server{}
	if err := s.start(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("start the test daemon: %w", err), s.Close())
	}
	return s, nil
}

func (s *Server) start(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "muster-brokertest-")
	if err != nil {
		return err
	}
	s.undo = append(s.undo, func() error { return os.RemoveAll(dir) })
	cfg := broker.DefaultConfig()
	cfg.ID = brokerID
	cfg.DataDir = dir
	cfg.Listen = "127.0.0.1:0"
	cfg.SessionTimeout = registry.MaxTTL
	cfg.OffsetsCommitTimeout = timeout
	cfg.OffsetsTopicPartitions = 1
	cfg.GroupInitialRebalanceDelay = 0
	for _, url := range []*string{&cfg.EtcdListenClient, &cfg.EtcdListenPeer} {
		address, err := freeport.Address()
		if err != nil {
			return err
		}
		s.undo = append(s.undo, func() error { freeport.Release(address); return nil })
		*url = "http://" + address
	}
	daemon, err := broker.Start(ctx, cfg)
	if err != nil {
		return err
	}
	s.undo = append(s.undo, daemon.Close)
	s.Address, s.Endpoint = daemon.Address(), cfg.EtcdListenClient
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{s.Endpoint}})
	if err != nil {
		return err
	}
	s.undo = append(s.undo, store.Close)
	s.Store = store
	return nil
}

// CreateTopic creates a topic with a log.
func (s *Server) CreateTopic(ctx context.Context, topic string, partitions int32) error {
	spec := registry.TopicSpec{Name: topic, Partitions: partitions, ReplicationFactor: 1}
	_, err := registry.CreateTopic(ctx, s.Store, "", spec, []int32{brokerID})
	return err
}

// Produce appends a record for each value to a partition, and returns when they are stored. For keys
// and headers, connect any Kafka client to Address.
func (s *Server) Produce(ctx context.Context, topic string, partition int32, values ...string) error {
	if err := s.produce(ctx, topic, partition, values); err != nil {
		return fmt.Errorf("produce to %s: %w", safetext.Partition(topic, partition), err)
	}
	return nil
}

func (s *Server) produce(ctx context.Context, topic string, partition int32, values []string) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// The client waits for an unknown topic, because the daemon may not have seen a new one yet.
	kv, _, err := registry.GetKey(ctx, s.Store, registry.Root("").PartitionState(topic, partition))
	if err != nil {
		return err
	}
	if kv == nil {
		return errors.New("the partition does not exist")
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(s.Address), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MetadataMinAge(10*time.Millisecond), kgo.UnknownTopicRetries(-1), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		return err
	}
	defer client.Close()
	records := make([]*kgo.Record, len(values))
	for i, v := range values {
		records[i] = &kgo.Record{Topic: topic, Partition: partition, Value: []byte(v)}
	}
	return client.ProduceSync(ctx, records...).FirstErr()
}

// Close stops the daemon and removes its data. A second call does nothing.
func (s *Server) Close() (err error) {
	for _, undo := range slices.Backward(s.undo) {
		err = errors.Join(err, undo())
	}
	s.undo = nil
	return err
}
