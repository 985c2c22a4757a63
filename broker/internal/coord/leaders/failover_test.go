package leaders_test

import (
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// inEtcd runs a test on a cluster with six partitions in etcd. Time is virtual, so a sleep is exact
// and checks that something has happened by then.
func inEtcd(t *testing.T, test func(*world)) { inWorld(t, 1, 6, registry.StoreEtcd, test) }

func (w *world) wantError(what string, got, want error) {
	w.t.Helper()
	if !errors.Is(got, want) {
		w.t.Fatalf("%s: %v, want %v", what, got, want)
	}
}

// wantOffset checks a group's offset in partition 0 of topic t, at the leader of partition p.
func (w *world) wantOffset(p int32, group string, want int64) {
	w.t.Helper()
	if got, err := w.leader(p).fetch(group, 0); got != want || err != nil {
		w.t.Fatalf("group %s has offset %d (%v), want %d", group, got, err, want)
	}
}

func (w *world) wantCounts(want map[int32]int) {
	w.t.Helper()
	if got := w.counts(); !maps.Equal(got, want) {
		w.t.Fatalf("partitions by leader: %v, want %v", got, want)
	}
}

// member is the only member of a classic group.
type member struct {
	w          *world
	group, id  string
	generation int32
}

const memberSession = 6 * time.Second

// firstJoin returns a member that has yet to sync.
func (w *world) firstJoin(n *node, group string) member {
	w.t.Helper()
	join := kmsg.NewPtrJoinGroupRequest()
	join.Version, join.Group, join.ProtocolType = 3, group, "consumer"
	join.SessionTimeoutMillis, join.RebalanceTimeoutMillis = int32(memberSession.Milliseconds()), 60_000
	join.Protocols = []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: (&kmsg.ConsumerMemberMetadata{Topics: []string{"t"}}).AppendTo(nil)}}
	resp, err := n.groups.Over(&wire.Request{}, nil).JoinGroup(join, "client", "/host")(w.ctx)
	w.must(err)
	joined := resp.(*kmsg.JoinGroupResponse)
	w.must(kerr.ErrorForCode(joined.ErrorCode))
	return member{w, group, joined.MemberID, joined.Generation}
}

func (w *world) join(n *node, group string) member {
	w.t.Helper()
	m := w.firstJoin(n, group)
	resp, err := n.groups.SyncGroup(&kmsg.SyncGroupRequest{Version: 2, Group: group, MemberID: m.id, Generation: m.generation})(w.ctx)
	w.must(err)
	w.must(kerr.ErrorForCode(resp.(*kmsg.SyncGroupResponse).ErrorCode))
	return m
}

// heartbeat is what the request's handler does.
func (m member) heartbeat(n *node) error {
	req := &kmsg.HeartbeatRequest{Group: m.group, MemberID: m.id, Generation: m.generation}
	if n.groups.TryHeartbeat(req) {
		return nil
	}
	return n.groups.Heartbeat(req)(m.w.ctx)
}

func TestOthersShareThePartitionsOfAKilledDaemon(t *testing.T) {
	inEtcd(t, func(w *world) {
		w.wantCounts(map[int32]int{1: 2, 2: 2, 3: 2})
		group := w.groupIn(0, 0)
		w.must(w.leader(0).commit(group, 1, 7, ""))
		m := w.join(w.leader(0), group)
		w.kill(1)
		time.Sleep(50 * time.Millisecond) // far less than a turn, let alone the lease
		w.wantCounts(map[int32]int{2: 3, 3: 3})
		w.wantOffset(0, group, 7)
		w.must(m.heartbeat(w.leader(0)))

		w.start(1)
		time.Sleep(29 * time.Second)
		w.wantCounts(map[int32]int{2: 3, 3: 3})
		time.Sleep(3 * time.Second)
		w.wantCounts(map[int32]int{1: 2, 2: 2, 3: 2})
	})
}

func TestStopHandsOverFirst(t *testing.T) {
	inEtcd(t, func(w *world) {
		old, group := w.leader(0), w.groupIn(0, 0)
		var last int64
		var refusal error
		var leaderThen int32
		done := make(chan struct{})
		go func() {
			defer close(done)
			for ; refusal == nil; last++ {
				refusal = old.commit(group, 1, last, "")
			}
			leaderThen = w.state(0).Leader
		}()
		time.Sleep(20 * time.Millisecond)
		began := time.Now()
		old.leaders.Leave(w.ctx)
		<-done
		w.wantError("the first commit that fails", refusal, kerr.NotCoordinator)
		if took := time.Since(began); leaderThen < 2 || took > 50*time.Millisecond {
			t.Errorf("after %v the client was sent on while the leader was %d", took, leaderThen)
		}
		w.wantOffset(0, group, last-2) // the refused one had no effect
		time.Sleep(time.Second)
		w.wantCounts(map[int32]int{2: 3, 3: 3})
	})
}

func TestSecondInLineTakesOver(t *testing.T) {
	inEtcd(t, func(w *world) {
		w.node(2).link.cut.Store(true)
		w.kill(1)
		time.Sleep(150 * time.Millisecond)
		w.wantCounts(map[int32]int{1: 1, 2: 2, 3: 3})
		time.Sleep(150 * time.Millisecond)
		w.wantCounts(map[int32]int{2: 2, 3: 4})
	})
}

// A firewall between the Kafka ports makes live daemons take each other for dead.
func TestDaemonsDoNotFightForPartitions(t *testing.T) {
	inEtcd(t, func(w *world) {
		for id := int32(1); id <= 3; id++ {
			w.refuse(w.node(id), true)
		}
		time.Sleep(10 * time.Second)
		for p := range w.partitions {
			if epoch := w.state(p).LeaderEpoch; epoch > 10 {
				t.Errorf("partition %d has had %d leaders", p, epoch)
			}
			w.must(w.leader(p).commit(w.groupIn(p, 0), 1, 1, ""))
		}
	})
}

// A member must not be told that all is well after the next leader may have removed it.
func TestHeartbeatsAtAFormerLeader(t *testing.T) {
	inEtcd(t, func(w *world) {
		old := w.leader(0)
		m := w.join(old, w.groupIn(0, 0))
		old.link.cut.Store(true)
		w.refuse(old, true)
		began := time.Now()
		var accepted time.Duration
		for m.heartbeat(old) == nil {
			accepted = time.Since(began)
			time.Sleep(100 * time.Millisecond)
		}
		if accepted < 2*time.Second || accepted > 3*time.Second {
			t.Errorf("the former leader accepted heartbeats for %v", accepted)
		}
		time.Sleep(accepted + memberSession - time.Since(began))
		w.wantError("a heartbeat without a session", m.heartbeat(old), kerr.NotCoordinator)
		_, err := old.host.Coordinator(w.ctx, m.group)
		w.wantError("FindCoordinator without a session", err, kerr.CoordinatorNotAvailable)
		w.must(m.heartbeat(w.leader(0)))
	})
}

func TestFormerLeaderLeavesTheProtocolKeyAlone(t *testing.T) {
	inEtcd(t, func(w *world) {
		old, group := w.leader(0), w.groupIn(0, 0)
		m := w.join(old, group)
		// The empty group is stored, and then the release is held up.
		old.link.deaf.Store(true)
		old.link.slowed.On(w.t)
		old.link.slow.Store(new(root.Group(group).Protocol()))
		w.work.Go(func() { old.groups.LeaveGroup(&kmsg.LeaveGroupRequest{Group: group, MemberID: m.id})(w.ctx) })
		time.Sleep(20 * time.Millisecond)
		w.refuse(old, true)
		time.Sleep(50 * time.Millisecond)
		w.join(w.leader(0), group)
		time.Sleep(4 * time.Second)
		if len(w.keys(root.Group(group).Protocol())) == 0 {
			t.Error("the group has a member and no protocol key")
		}
	})
}

func TestDaemonsKeepTheirPartitionsThroughAnOutage(t *testing.T) {
	inEtcd(t, func(w *world) {
		m := w.join(w.leader(1), w.groupIn(1, 0))
		for id := int32(1); id <= 3; id++ {
			w.node(id).link.cut.Store(true)
		}
		time.Sleep(time.Minute)
		for id := int32(1); id <= 3; id++ {
			w.node(id).link.cut.Store(false)
			time.Sleep(1500 * time.Millisecond)
		}
		time.Sleep(1500 * time.Millisecond)
		w.wantCounts(map[int32]int{1: 2, 2: 2, 3: 2})
		w.must(m.heartbeat(w.leader(1)))
	})
}

func TestFullEtcd(t *testing.T) {
	inEtcd(t, func(w *world) {
		n, group := w.leader(0), w.groupIn(0, 0)
		m := w.join(n, w.groupIn(0, 1))
		w.must(n.commit(group, 1, 1, ""))
		n.link.full.Store(true)
		w.wantError("the first commit", n.commit(group, 1, 2, ""), kerr.RequestTimedOut)
		for range 10 {
			w.must(m.heartbeat(n))
			time.Sleep(time.Second)
		}
		w.wantError("a later commit", n.commit(group, 1, 3, ""), kerr.CoordinatorNotAvailable)
		w.wantError("the daemon's trouble", n.leaders.Trouble(), registry.ErrNoSpace)
		w.wantOffset(0, group, 1)
		n.link.full.Store(false)
		time.Sleep(time.Second)
		w.wantOffset(0, group, 2)
		w.must(errors.Join(n.leaders.Trouble(), n.commit(group, 1, 4, "")))
	})
}

func TestRequestsDoNotWaitForTakesThatFail(t *testing.T) {
	inEtcd(t, func(w *world) {
		w.node(2).link.full.Store(true)
		w.node(3).link.full.Store(true)
		w.kill(1)
		time.Sleep(time.Second)
		for range 100 {
			w.wantError("a commit to a vacant partition", w.node(2).commit(w.groupIn(0, 0), 1, 1, ""), kerr.NotCoordinator)
		}
		if took := time.Since(w.began); took > 3*time.Second {
			t.Errorf("the commits end after %v", took)
		}
	})
}

func TestRepeatedDeletionWaitsForTheFirst(t *testing.T) {
	inEtcd(t, func(w *world) {
		n, group := w.leader(0), w.groupIn(0, 0)
		w.must(n.commit(group, 1, 1, ""))
		n.link.full.Store(true)
		for range 2 {
			w.wantError("a deletion that is not stored", n.deleteGroup(group), kerr.RequestTimedOut)
		}
	})
}

func TestIdleGroupsWriteNothing(t *testing.T) {
	inEtcd(t, func(w *world) {
		m := w.join(w.leader(0), w.groupIn(0, 0))
		time.Sleep(time.Second)
		revision := w.etcd.Revision()
		for range 100 {
			w.must(m.heartbeat(w.leader(0)))
			time.Sleep(3 * time.Second)
		}
		if events := w.etcd.History(revision); len(events) > 0 {
			t.Errorf("%d writes, such as %s", len(events), events[0].Key)
		}
	})
}

func TestStateIsChangedByHand(t *testing.T) {
	key := root.PartitionState(offsetsTopic, 0)
	for name, op := range map[string]registry.Op{
		"deleted":        registry.Delete(key),
		"unreadable":     registry.Put(key, []byte("oops"), 0),
		"by an old tool": registry.Put(key, []byte(`{"leader":2,"leader_epoch":2,"isr":[2]}`), 0),
		"another leader": registry.Put(key, []byte(`{"leader":3,"leader_epoch":1,"isr":[3],"store":"etcd","later":[1]}`), 0),
	} {
		t.Run(name, func(t *testing.T) {
			inEtcd(t, func(w *world) {
				group := w.groupIn(0, 0)
				w.must(w.leader(0).commit(group, 1, 7, ""))
				w.write(op)
				time.Sleep(2 * time.Second)
				w.wantOffset(0, group, 7)
				w.must(w.leader(0).commit(group, 1, 8, ""))
				if state := string(w.keys(key)[0].Value); !w.state(0).InEtcd() || strings.Contains(state, "later") != strings.Contains(string(op.Value), "later") {
					t.Errorf("the state is %s", state)
				}
			})
		})
	}
}

func TestUnreadableRecordsAreSkipped(t *testing.T) {
	inEtcd(t, func(w *world) {
		group, prefix := w.groupIn(0, 0), coordkeys.Prefix(root, offsetsTopic, 0)
		w.must(w.leader(0).commit(group, 1, 7, ""))
		w.write(registry.Put(prefix+"x", []byte("oops"), 0), registry.Put(prefix+coordkeys.Last, []byte("-1"), 0))
		w.kill(1)
		time.Sleep(time.Second)
		w.wantOffset(0, group, 7)
	})
}

func TestTopicIsDeletedWhileNobodyLeads(t *testing.T) {
	inEtcd(t, func(w *world) {
		group := w.groupIn(0, 0)
		w.must(w.leader(0).commit(group, 1, 7, ""))
		w.leader(0).link.cut.Store(true)
		_, err := registry.DeleteTopic(w.ctx, w.etcd, root, "t", registry.DeleteOptions{})
		w.must(err)
		time.Sleep(sessionTimeout + time.Second)
		if left := w.readAll(0); len(left) > 0 {
			t.Errorf("offsets of the deleted topic: %v", left)
		}
		w.wantOffset(0, group, offsets.None)
	})
}
