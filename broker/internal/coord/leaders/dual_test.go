package leaders_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// dualClient commits to both stores. With a member id, its commits need the coordinator's consent.
type dualClient struct {
	*world
	group, member string
	partitions    int32
}

func (w *world) dualClient(group, member string) *dualClient {
	w.write(registry.Put(root.GroupConfig(group), []byte(`{"version":1,"config":{"offsets.dual.commit":"true"}}`), 0))
	return &dualClient{w, group, member, 1}
}

// send begins a commit. change may be nil.
func (c *dualClient) send(n *node, offset int64, change func(*api.OffsetCommitRequest)) (wait func() error) {
	topic, _ := n.state.Snapshot().Topics.Get("t")
	req := &api.OffsetCommitRequest{Group: c.group, Member: c.member, Version: 8, Generation: -1, Retention: -1, Sole: true}
	sender := &api.Sender{Client: "dual", Connected: time.Now()}
	for p := range c.partitions {
		req.Commits = append(req.Commits, api.OffsetCommit{Topic: "t", TopicID: topic.ID, Home: 9, Partition: p, Offset: offset, Epoch: -1, Timestamp: -1, Sender: sender})
	}
	if change != nil {
		change(req)
	}
	answer := n.offsets.Commit(req)
	return func() error {
		ctx, cancel := context.WithTimeout(c.ctx, requestTimeout)
		defer cancel()
		err := answer(ctx)
		for i := 0; err == nil && i < len(req.Commits); i++ {
			err = req.Commits[i].Err
		}
		return err
	}
}

// key returns the offset of the last partition in the registry, and its revision.
func (c *dualClient) key() (offset, revision int64) {
	kv, _, _ := registry.GetKey(context.Background(), c.etcd, root.Group(c.group).Offset(registry.Partition{Topic: "t", Home: 9, Number: c.partitions - 1}))
	if kv == nil {
		return offsets.None, 0
	}
	offset, _ = registry.ParseOffset(*kv)
	return offset, kv.ModRevision
}

func (c *dualClient) wantBoth(want int64) {
	c.t.Helper()
	c.wantOffset(0, c.group, want)
	if got, _ := c.key(); got != want {
		c.t.Errorf("the registry has %d, want %d", got, want)
	}
}

// withDualClient runs a test after a first commit, which has cached the group's mode.
func withDualClient(t *testing.T, member string, test func(*dualClient, *node)) {
	inWorld(t, 1, 1, registry.StoreEtcd, func(w *world) {
		c := w.dualClient("g", member)
		w.must(c.send(w.leader(0), 1, nil)())
		test(c, w.leader(0))
	})
}

func TestDualCommitIsOneTransaction(t *testing.T) {
	withDualClient(t, "m", func(c *dualClient, n *node) {
		_, before := c.key()
		c.must(c.send(n, 2, nil)())
		c.wantBoth(2)
		if _, after, _ := registry.GetKey(c.ctx, c.etcd, "/"); after != before+1 {
			c.t.Errorf("the commit took %d transactions", after-before)
		}
	})
}

func TestDualCommitThatCannotShareATransaction(t *testing.T) {
	for name, obstacle := range map[string]func(*dualClient, *node){
		"too large":      func(c *dualClient, _ *node) { c.partitions = 200 },
		"new connection": func(_ *dualClient, n *node) { n.offsets.Connected() },
		"new mode":       func(c *dualClient, _ *node) { c.dualClient(c.group, "") },
		"key rewritten": func(c *dualClient, _ *node) {
			c.write(registry.Put(c.keys(root.Group(c.group).Offsets())[0].Key, []byte("1"), 0))
		},
		"state rewritten": func(c *dualClient, _ *node) {
			state := c.keys(root.PartitionState(offsetsTopic, 0))[0]
			c.write(registry.Put(state.Key, state.Value, 0))
		},
	} {
		for _, member := range []string{"", "m"} {
			t.Run(fmt.Sprintf("%s, member %q", name, member), func(t *testing.T) {
				withDualClient(t, member, func(c *dualClient, n *node) {
					obstacle(c, n)
					began := time.Now()
					first, second := c.send(n, 2, nil), c.send(n, 3, func(r *api.OffsetCommitRequest) { r.Sole = false })
					c.must(first())
					if got, _ := c.key(); got < 2 {
						c.t.Errorf("the registry has %d after the commit of 2", got)
					}
					c.must(second())
					if took := time.Since(began); took > 50*latency {
						c.t.Errorf("the commits took %v", took)
					}
					time.Sleep(time.Second)
					c.wantBoth(3)
				})
			})
		}
	}
}

func TestRefusedDualCommitReachesNoStore(t *testing.T) {
	for name, commit := range map[string]func(*dualClient, *node) error{
		"of no member": func(c *dualClient, n *node) error {
			return c.send(n, 2, func(r *api.OffsetCommitRequest) { r.Joined, r.Generation = true, 1 })()
		},
		"that expects another offset": func(c *dualClient, n *node) error {
			return c.send(n, 2, func(r *api.OffsetCommitRequest) { r.Commits[0].Expects = true })()
		},
		"at a coordinator that is replaced meanwhile": func(c *dualClient, n *node) error {
			n.link.slow.Store(&c.keys(root.Group(c.group).Offsets())[0].Key)
			c.work.Go(func() {
				time.Sleep(20 * latency)
				c.refuse(n, true)
			})
			err := c.send(n, 2, nil)()
			if c.leader(0) == n {
				c.t.Fatal("no other daemon has taken over")
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withDualClient(t, "m", func(c *dualClient, n *node) {
				if commit(c, n) == nil {
					c.t.Error("the commit has succeeded")
				}
				time.Sleep(5 * time.Second)
				c.wantBoth(1)
			})
		})
	}
}

// commitDual checks that both stores keep each commit that was acknowledged.
func (s *simulation) commitDual(ctx context.Context, c *dualClient) {
	acked := offsets.None
	for next := int64(1); pause.Sleep(ctx, latency+s.upTo(300*time.Millisecond)); next++ {
		at := s.coordinator(c.group)
		if at == nil {
			continue
		}
		if c.send(at, next, nil)() == nil && !at.link.dead.Load() {
			acked = next
		}
		inRegistry, _ := c.key()
		inTopic, err := at.fetch(c.group, 0)
		if inRegistry < acked || err == nil && !at.link.dead.Load() && inTopic < acked {
			s.violated("group %s has committed %d, but the registry has %d and the topic %d", c.group, acked, inRegistry, inTopic)
			return
		}
	}
}
