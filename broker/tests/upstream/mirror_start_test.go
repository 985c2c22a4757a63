//go:build integration

package tests

import (
	"bytes"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/restoretest"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func mirrorRefused(t *testing.T, cfg broker.Config, words ...string) {
	t.Helper()
	d, err := broker.Start(t.Context(), cfg)
	if err == nil {
		d.Close()
		t.Fatalf("a daemon has started that should say %q", words)
	}
	for _, w := range words {
		if !strings.Contains(err.Error(), w) {
			t.Errorf("%q lacks %q", err, w)
		}
	}
}

func TestMirrorRefusesDaemonsOfAnotherKind(t *testing.T) {
	t.Parallel()
	r := newMirrorRig(t, kfake.ClusterID("blue"), kfake.SeedTopics(1, "orders"))
	kept := r.commit("orders")
	other, plain := r.daemon.Peer(t, 2), r.daemon.Peer(t, 3)
	other.Kafka, plain.Kafka = upstreamtest.Kafka(t, kfake.ClusterID("green")).ListenAddrs(), nil
	mirrorRefused(t, other, `"blue"`, `"green"`, "--data-dir")
	mirrorRefused(t, plain, `"blue"`, "has no --kafka")
	if r.record("orders").Gone != "" || !kept() {
		t.Errorf("after the refusals: %+v", r.record("orders"))
	}
	root := registry.Root("")
	// Muster 0.10 has left this key in such a cluster.
	_, err := r.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(root.Restoring(), []byte(registry.KafkaGuard), 0)}})
	r.must(err)

	var backup bytes.Buffer
	_, err = registry.Backup(t.Context(), r.store, root, &backup)
	r.must(err)
	if _, err := restoretest.Unguarded(t.Context(), r.store, root, bytes.NewReader(backup.Bytes())); err == nil || strings.Contains(err.Error(), "another backup") {
		t.Errorf("restore over the cluster: %v", err)
	}
	restored := memory.New()
	_, err = restoretest.Unguarded(t.Context(), restored, root, &backup)
	r.must(err)
	if id, err := registry.KafkaClusterID(t.Context(), restored, root); id != "blue" {
		t.Errorf("the restored registry belongs to %q, %v", id, err)
	}

	// The way out keeps the registry.
	_, err = r.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(root.Kafka())}})
	r.must(err)
	r.daemon.Stop()
	cfg := r.daemon.Config
	cfg.Kafka = nil
	d := upstreamtest.Start(t, cfg)
	if kv, _, _ := registry.GetKey(t.Context(), d.Registry(), root.Restoring()); kv != nil || len(mirrorNames(t, d)) > 0 {
		t.Errorf("without --kafka: guard %v, topics %v", kv, mirrorNames(t, d))
	}
	_, err = registry.DeleteTopic(t.Context(), d.Registry(), root, "orders", registry.DeleteOptions{})
	r.must(err)
}

func TestMirrorRefusesAClusterInUse(t *testing.T) {
	t.Parallel()
	kafka := upstreamtest.Kafka(t)
	cfg := upstreamtest.Config(t, kafka)
	cfg.Kafka, cfg.AutoCreateTopics = nil, true
	plain := upstreamtest.Start(t, cfg)
	second := plain.Peer(t, 2)
	second.Kafka = kafka.ListenAddrs()
	if soak.Enabled() { // it waits for two sessions
		second.SessionTimeout = 5 * time.Second
		mirrorRefused(t, second, "ids [1] run without this --kafka")
	}
	mirrorTopic(t, plain, "orders", true)
	mirrorRefused(t, second, "1 topic with a log (orders)")
	if id, err := registry.KafkaClusterID(t.Context(), plain.Registry(), ""); id != "" || err != nil {
		t.Errorf("the cluster belongs to %q, %v", id, err)
	}
}

// mirrorCut is a listener of Kafka that ends the connections of clients whose id has a prefix.
type mirrorCut struct {
	net.Listener
	prefix *atomic.Pointer[string]
}

type mirrorCutConn struct {
	net.Conn
	prefix *atomic.Pointer[string]
}

func (l mirrorCut) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return mirrorCutConn{c, l.prefix}, err
}

func (c mirrorCutConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if prefix := c.prefix.Load(); prefix != nil && bytes.Contains(b[:n], []byte(*prefix)) {
		c.Close()
		return 0, net.ErrClosed
	}
	return n, err
}

func TestMirrorADaemonThatIsCutOff(t *testing.T) {
	t.Parallel()
	var cut atomic.Pointer[string]
	r := newMirrorRig(t, kfake.SeedTopics(1, "orders"), kfake.ListenFn(func(network, address string) (net.Listener, error) {
		l, err := net.Listen(network, address)
		return mirrorCut{l, &cut}, err
	}))
	second := upstreamtest.Start(t, r.daemon.Peer(t, 2))
	awaitLeader := func(id int32) {
		t.Helper()
		wait.Until(t, "the leader", func() bool { return mirrorTopic(t, second, "orders", false).Partitions[0].Leader == id })
	}
	cut.Store(new("muster-2"))
	if !soak.Enabled() { // a daemon that starts without Kafka need not wait for 10 s of silence
		second.Stop()
		second = upstreamtest.Start(t, second.Config)
	}
	awaitLeader(1)
	if got := mirrorOffsets(t, second, 0, -1, 1); got.ErrorCode != kerr.NotLeaderForPartition.Code || len(got.OldStyleOffsets) > 0 {
		t.Errorf("ListOffsets without Kafka: %+v", got)
	}
	produce := &kmsg.ProduceRequest{Topics: []kmsg.ProduceRequestTopic{{Topic: "orders", Partitions: []kmsg.ProduceRequestTopicPartition{{}}}}}
	if got := mirrorAsk[*kmsg.ProduceResponse](t, second, produce, kgo.MaxVersions(kversion.V0_10_2())).Topics[0].Partitions[0]; got.ErrorCode != kerr.NotLeaderForPartition.Code {
		t.Errorf("Produce without Kafka: %+v", got)
	}
	cut.Store(new("muster-"))
	awaitLeader(2)
	if r.record("orders").Gone != "" {
		t.Error("the topic is gone")
	}
	cut.Store(nil)
	wait.Until(t, "Kafka", func() bool { return mirrorOffsets(t, second, 0, -1, 1).ErrorCode == 0 })
}
