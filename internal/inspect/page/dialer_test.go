package page

import (
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// In a container, a daemon may be unable to reach the address that it advertises.
func TestPageReachesItsDaemonAtTheListener(t *testing.T) {
	t.Parallel()
	outside, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	var misdirected atomic.Int32
	var accepting sync.WaitGroup
	defer accepting.Wait()
	defer outside.Close()
	accepting.Go(func() {
		for conn, err := outside.Accept(); err == nil; conn, err = outside.Accept() {
			misdirected.Add(1)
			conn.Close()
		}
	})
	d := daemontest.Start(t, daemontest.Defaults(func(c *broker.Config) {
		c.DataDir = t.TempDir()
		c.Listen = "127.0.0.1:0"
		c.Advertise = outside.Addr().String()
		c.SessionTimeout = patience
		c.OffsetsTopicPartitions = 1
		c.EtcdListenClient = "http://" + daemontest.Address(t)
		c.EtcdListenPeer = "http://" + daemontest.Address(t)
	}))
	defer func() { must(t, d.Close()) }()

	// Offsets in both stores give the doctor a reason for each of its questions.
	var root registry.Root
	_, err = registry.CreateTopic(t.Context(), d.Registry(), root, registry.TopicSpec{Name: "t", Partitions: 1, ReplicationFactor: 1}, []int32{1})
	must(t, err)
	_, err = d.Registry().Txn(t.Context(), registry.Txn{Then: []registry.Op{
		registry.Put(root.Group("g").Offset(registry.Partition{Topic: "t", Home: 1}), []byte("0"), 0),
		registry.Put(root.Group("g").Migration(), []byte(`{"version":1,"phase":"`+registry.StorageDual+`","to":"`+registry.StorageTopic+`"}`), 0),
	}})
	must(t, err)
	brokers, err := groupapi.Open(d.Dialer(), d.Address())
	must(t, err)
	defer brokers.Close()
	must(t, brokers.Commit(t.Context(), "g", map[registry.TopicPartition]groupapi.Offset{{Topic: "t"}: {}}))

	s := newSite(Sources{Observer: d.Observer(), Store: d.Registry(), Dialer: d.Dialer()})
	if e := s.examine(t.Context()); e.err != nil || e.report.Keys == 0 || !e.report.Healthy {
		t.Errorf("the doctor reports %+v", e)
	}
	if daemons := s.readInventory(t.Context()).daemons; len(daemons) != 1 || daemons[0].Trouble != "" {
		t.Errorf("the daemons are %+v", daemons)
	}
	status, err := (&groupView{site: s, group: "g"}).migrationStatus(t.Context())
	must(t, err)
	if status.TopicError != "" {
		t.Errorf("the status of the migration: %s", status.TopicError)
	}
	if n := misdirected.Load(); n > 0 {
		t.Errorf("%d connections went to the advertised address", n)
	}
}
