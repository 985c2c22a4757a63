package etcd_test

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/muster-io/muster/registry"
)

// appendOwnChange adds a change of a stopped member's own membership to its log. A real
// removal may stop the member before that entry has reached it.
func (c *luckless) appendOwnChange(i int, kind raftpb.ConfChangeType) {
	w, err := wal.Open(zap.NewNop(), datadir.ToWALDir(c.options[i].Dir), &walpb.Snapshot{})
	c.must(err)
	metadata, state, entries, err := w.ReadAll()
	c.must(err)
	var ids pb.Metadata
	c.must(proto.Unmarshal(metadata, &ids))
	change, err := proto.Marshal(&raftpb.ConfChange{Type: kind.Enum(), NodeId: ids.NodeID})
	c.must(err)
	last := entries[len(entries)-1]
	c.must(w.Save(state, []*raftpb.Entry{{Type: raftpb.EntryConfChange.Enum(), Term: last.Term, Index: new(last.GetIndex() + 1), Data: change}}))
	c.must(w.Close())
}

// Raft would panic, because the recovery removes all other members.
func TestRecoverRefusesAMemberWithoutAVote(t *testing.T) {
	t.Parallel()
	c := newLuckless(t)
	c.write(c.store(2), registry.Put(registry.Root("").ClusterID(), []byte("id"), 0))
	c.stop(0, 1, 2)
	for i, kind := range []raftpb.ConfChangeType{raftpb.ConfChangeRemoveNode, raftpb.ConfChangeAddLearnerNode} {
		c.appendOwnChange(i, kind)
		c.refused(c.recover(i), "has no vote", "from a backup")
	}
	c.must(c.recover(2))
}
