package zookeeper_test

import (
	"context"
	"errors"
	"testing"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/testkit/bubble"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// etcdTopic is a topic store in the registry, whose transaction a test makes.
type etcdTopic struct {
	zookeeper.Offsets
	commit func(offset, sequence int64) error
}

func (etcdTopic) ClaimOffset(context.Context, string, registry.Partition, int64) error { return nil }

func (etcdTopic) SupersedeTopic(context.Context, string, []registry.Partition) error { return nil }

func (f etcdTopic) CommitWithRider(_ context.Context, _ string, _ registry.Partition, offset, _, sequence int64,
	_ func([]registry.Op) registry.TxnResult, ride func()) error {
	ride()
	return f.commit(offset, sequence)
}

func TestCommitRidesOnTheTopicsTransaction(t *testing.T) {
	for fate, c := range map[string]struct{ code, transactions int }{
		"stored": {zk.OK, 1}, "not taken": {zk.OK, 1}, "no room": {zk.OK, 1}, "not stored": {zk.OK, 1}, "stored, but unknown": {zk.OK, 2},
		"the topic fails": {zk.ConnectionLoss, 1},
	} {
		t.Run(fate, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				s := &shop{store: memory.New()}
				var inTopic, lastSequence int64
				s.server = startServer(t, zookeeper.Options{Store: s.store, Offsets: etcdTopic{commit: func(offset, sequence int64) error {
					inTopic, lastSequence = offset, sequence
					switch fate {
					case "the topic fails":
						return errors.New("the coordinator is down")
					case "not taken":
						return nil
					case "no room":
						if txn, done := s.server.port.Piggyback(s.store, 3); done != nil {
							t.Errorf("%d operations do not fit", len(txn.If))
						}
						return nil
					}
					txn, done := s.server.port.Piggyback(s.store, 100)
					var res registry.TxnResult
					if fate != "not stored" {
						res, _ = s.store.Txn(t.Context(), txn)
					}
					if fate != "stored" {
						res.Revision = 0
					}
					done(res.Revision)
					return nil
				}}})
				s.put(shopTopicPath, shopTopic)
				s.put(shopOffsets+"/1-0", "5")
				s.put("/consumers/shop/migration", `{"version":1,"phase":"dual"}`)
				owner := s.join("a", "0")
				before := s.store.Revision()
				owner.Want(c.code, zk.SetData(shopOffsets+"/0", "7", -1))
				kv, revision, _ := registry.GetKey(t.Context(), s.store, shopOffsets+"/1-0")
				if string(kv.Value) != "7" || inTopic != 7 || lastSequence != before || int(revision-before) != c.transactions {
					t.Errorf("the key has %s and the topic %d, after %d transactions; sequence %d, want %d", kv.Value, inTopic, revision-before, lastSequence, before)
				}

				// What the registry refuses or drops must not reach the topic.
				other := s.join("b")
				other.Must(zk.SetData(shopOffsets+"/0", "3", -1))
				s.attach(owner.Session).Want(zk.BadArguments, zk.SetData(shopOffsets+"/0", "x", -1))
				if inTopic != 7 {
					t.Errorf("the topic has %d", inTopic)
				}
			})
		})
	}
}
