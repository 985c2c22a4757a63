package zookeeper_test

import (
	"context"
	"errors"
	"testing"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/cutover"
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

type gateFunc func(group string) error

func (f gateFunc) AwaitOffsets(_ context.Context, group string) error { return f(group) }

func TestUnregisteredReaderAsksForItsGroup(t *testing.T) {
	inCutover(t, func(t *testing.T, s *shop, _ *zk.Client) {
		split := startServer(t, zookeeper.Options{Store: s.store, Cutover: gateFunc(func(string) error { return errors.New("split") })})
		split.client().Want(zk.NoNode, zk.GetData(shopOffsets+"/0", true))
		job := split.client()
		job.Send(zk.GetData(shopOffsets+"/0", false))
		<-job.Ended()
		s.put(shopOffsets+"/1-0", "5") // of an import
		tool := split.client()
		tool.Must(zk.Sync())
		if got := string(tool.Must(zk.GetData(shopOffsets+"/0", false)).Data); got != "5" {
			t.Errorf("a tool reads %q in a split group, want 5", got)
		}

		job = startServer(t, zookeeper.Options{Store: s.store, Cutover: gateFunc(func(group string) error {
			s.write(registry.Put(registry.Root("").Group(group).Offsets()+"orders/1-0", []byte("9"), 0))
			s.setState(cutover.Here)
			return nil
		})}).client()
		if got := string(job.Must(zk.GetData(shopOffsets+"/0", false)).Data); got != "9" {
			t.Errorf("the job starts at %q, want the offset of the take", got)
		}

		// The group is here, but the job's later commits in ZooKeeper are not.
		job = split.client()
		job.Must(zk.Sync())
		job.Send(zk.GetData(shopOffsets+"/0", false))
		<-job.Ended()
	})
}
