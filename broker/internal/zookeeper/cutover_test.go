package zookeeper_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	gozk "github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/oldzk"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const noPartitions = `{"version":1,"partitions":{}}`

var cutoverPaths = cutover.In("")

func (s *shop) setState(state cutover.State) {
	s.put(cutoverPaths.Record("shop"), `{"version":1,"state":"`+string(state)+`"}`)
}

// inCutover runs a test with a member that waits, and watches its group.
func inCutover(t *testing.T, test func(*testing.T, *shop, *zk.Client)) {
	inShop(t, func(t *testing.T, s *shop) {
		s.put(cutoverPaths.Source(1), "{}")
		s.put(cutoverPaths.Source(2), "{}")
		c := s.join("a")
		c.Must(zk.GetChildren(shopIDs, true))
		test(t, s, c)
	})
}

func TestMemberWaitsUntilItsGroupIsHere(t *testing.T) {
	inCutover(t, func(t *testing.T, s *shop, c *zk.Client) {
		claim, tool := zk.Create(shopOwners+"/0", "a-0", zk.Ephemeral), s.client()
		wantData(t, tool, shopTopicPath, shopTopic)
		tool.Want(zk.NoAuth, claim)
		for _, state := range []cutover.State{cutover.There, cutover.Taking, "of a later release"} {
			s.setState(state)
			wantEvents(t, c)
			wantData(t, c, shopTopicPath, noPartitions)
			c.Want(zk.NodeExists, claim) // after any other error the consumer forgets its claims
		}
		s.wantKeys(shopOwners)

		s.setState(cutover.Here)
		wantEvents(t, c, "children "+shopIDs)
		wantData(t, c, shopTopicPath, shopTopic)
		c.Must(claim)

		c.Must(zk.GetChildren(shopIDs, true))
		s.setState(cutover.Returning)
		wantEvents(t, c, "children "+shopIDs)
		wantData(t, c, shopTopicPath, noPartitions)
		c.Must(zk.Create(shopOffsets+"/0", "7", zk.Persistent))
		c.Must(zk.Delete(shopOwners+"/0", -1))
		s.wantKeys(shopOffsets, "/1-0=7")
	})
}

func TestClaimIsFencedByTheRecord(t *testing.T) {
	inCutover(t, func(t *testing.T, s *shop, c *zk.Client) {
		s.setState(cutover.Here)
		c.Must(zk.Sync())
		s.store.SetHooks(memory.Hooks{Before: func(context.Context, string) error {
			s.store.SetHooks(memory.Hooks{})
			s.setState(cutover.Returning) // after the claim is planned
			return nil
		}})
		c.Want(zk.NodeExists, zk.Create(shopOwners+"/0", "a-0", zk.Ephemeral))
		s.wantKeys(shopOwners)
	})
}

func TestWaitingMemberIsWoken(t *testing.T) {
	for name, change := range map[string]func(*shop){
		"the take": func(s *shop) { s.setState(cutover.Here) },
		"the end":  func(s *shop) { s.write(cutoverPaths.DeleteSource(2)) },
	} {
		for _, away := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				inCutover(t, func(t *testing.T, s *shop, c *zk.Client) {
					s.write(cutoverPaths.DeleteSource(1))
					wantEvents(t, c)
					if away {
						c.Close()
					}
					change(s)
					if away {
						seen := c.Session.Zxid
						c = startServer(t, zookeeper.Options{Store: s.store}).attach(c.Session)
						c.Must(zk.SetWatches(seen, nil, nil, []string{shopIDs}))
					}
					wantEvents(t, c, "children "+shopIDs)
					wantData(t, c, shopTopicPath, shopTopic)
				})
			})
		}
	}
}

// gateFunc answers each question about a group.
type gateFunc func() error

func (f gateFunc) AwaitOffsets(context.Context, string) error             { return f() }
func (f gateFunc) Admit(context.Context, string) ([]registry.Cond, error) { return nil, f() }

// oldTree has the values of an old ZooKeeper's nodes. A nil one does not answer.
type oldTree map[string]string

func (old oldTree) Children(dir string) (names []string, _ error) {
	for path := range old {
		if name, ok := strings.CutPrefix(path, dir+"/"); ok && !strings.Contains(name, "/") {
			names = append(names, name)
		}
	}
	return names, nil
}

func (old oldTree) Get(path string) ([]byte, *gozk.Stat, error) {
	if value, exists := old[path]; exists {
		return []byte(value), &gozk.Stat{}, nil
	} else if old == nil {
		return nil, nil, gozk.ErrNoServer
	}
	return nil, nil, gozk.ErrNoNode
}

// ACL protects the nodes whose value is "secret" by the password of app.
func (old oldTree) ACL(path string) ([]gozk.ACL, error) {
	if old[path] == "secret" {
		return gozk.DigestACL(gozk.PermAll, "app", "password"), nil
	}
	return gozk.WorldACL(gozk.PermAll), nil
}

func (s *shop) outsider(t *testing.T, old oldTree, gate gateFunc) *zk.Client {
	read := func(_ context.Context, f func(oldzk.Reader) error) error { return f(old) }
	return startServer(t, zookeeper.Options{Store: s.store, Cutover: gate, ReadOld: read, ReadOldUnrooted: read}).client()
}

func TestLookGetsTheOldZooKeepersOffsets(t *testing.T) {
	inCutover(t, func(t *testing.T, s *shop, _ *zk.Client) {
		const dir = "/consumers/job/offsets/orders"
		old := oldTree{"/consumers/job": "", "/consumers/shop": "", "/consumers/job/owners": "", "/consumers/job/owners/orders": "", dir: "", dir + "/0": "800", dir + "/1": "-1"}
		never := func() error { t.Error("a look has asked for the group"); return nil }
		c := s.outsider(t, old, never)
		wantData(t, c, dir+"/0", "800")
		old[dir+"/0"] = "900"
		if got := string(c.Must(zk.GetData(dir+"/0", true)).Data); got != "900" {
			t.Errorf("a monitor reads %q, want 900", got)
		}
		if got := c.Must(zk.GetChildren("/consumers/job/owners", false)).Children; !slices.Equal(got, []string{"orders"}) {
			t.Errorf("the offset checker finds the topics %q", got)
		}
		if got := c.Must(zk.GetChildren("/consumers", false)).Children; !slices.Equal(got, []string{"job", "shop"}) {
			t.Errorf("a monitor finds the groups %q", got)
		}
		s.wantKeys("/consumers/job")

		// Flink creates what it does not find.
		c.Must(zk.Exists(dir, false))
		c.Want(zk.NoNode, zk.Exists(dir+"/1", false))
		c.Must(zk.Mkdir(dir + "/1"))

		s.outsider(t, nil, never).Want(-1, zk.GetData(dir+"/0", false))
	})
}

func TestFirstCommitTakesAnIdleGroup(t *testing.T) {
	inCutover(t, func(t *testing.T, s *shop, member *zk.Client) {
		commit := zk.SetData(shopOffsets+"/0", "9", -1)
		s.put(shopOffsets+"/1-0", "5")
		member.Must(commit) // an error would fail its rebalances
		s.outsider(t, nil, func() error { return &authority.Objection{} }).Want(zk.NoAuth, commit)
		s.outsider(t, nil, func() error { return nil }).Want(zk.NoAuth, commit) // the group has returned at once
		job := s.outsider(t, nil, func() error { return cutover.ErrWaits })
		job.Send(commit)
		<-job.Ended()
		s.wantKeys(shopOffsets, "/1-0=5")

		s.outsider(t, nil, func() error { s.setState(cutover.Here); return nil }).Must(commit)
		s.wantKeys(shopOffsets, "/1-0=9")

		// The group is here, but the job's later commits in ZooKeeper are not.
		job = s.outsider(t, nil, func() error { return cutover.ErrWaits })
		job.Send(zk.GetData(shopOffsets+"/0", false))
		<-job.Ended()
	})
}

func TestOldZooKeepersNodeKeepsItsACL(t *testing.T) {
	inCutover(t, func(t *testing.T, s *shop, _ *zk.Client) {
		const path = "/consumers/job/state"
		c := s.outsider(t, oldTree{path: "secret"}, func() error { return nil })
		c.Want(zk.NoAuth, zk.GetData(path, false))
		c.Must(zk.NewRequest(zk.OpAuth, 0, "digest", "app:password"))
		wantData(t, c, path, "secret")
	})
}
