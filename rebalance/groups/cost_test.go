package groups_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/inspect"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestCostlyGroupIsShownWithTheReason(t *testing.T) {
	topic := func(i int) string { return fmt.Sprint("orders.", strings.Repeat("a", 30), i) }
	for why, c := range map[string]struct {
		members, topics int
		record          string // with the member's number
	}{
		"take longer":       {5, 10, `{"(?=o)(.*)*(.*)*x%d":1},"pattern":"white_list"`},
		"repetitions":       {1, 10, `{"((a?){30000}){30000}%d":1},"pattern":"white_list"`},
		"times 1000 topics": {1001, 1000, `{".*":%d},"pattern":"white_list"`},
		"no current target": {20, 10, `{".*":10000},"pattern":"white_list","strategy":["sticky"],"timestamp":"%d"`},
	} {
		t.Run(why, func(t *testing.T) {
			ctx, st, g, p := t.Context(), memory.New(), root.Group("g"), registry.Partition{Topic: topic(0), Home: 1}
			for i := range c.topics {
				put(t, st, root.Topic(topic(i)), `{"version":1,"partitions":{"0":[1]}}`)
			}
			for i := range c.members {
				put(t, st, g.ID(fmt.Sprint("m", i)), `{"version":1,"subscription":`+fmt.Sprintf(c.record, i+1)+`}`)
			}
			member, _, _ := registry.GetKey(ctx, st, g.ID("m0"))
			if _, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(g.Owner(p), []byte("m0-0"), member.Lease), registry.Put(g.Offset(p), []byte("7"), 0)}}); err != nil {
				t.Fatal(err)
			}
			surveyed, _, err := groups.Survey(ctx, st, root, nil, nil)
			if err != nil {
				t.Fatal(err)
			}
			f := surveyed[0].Facts
			f.Adopt(&groups.Facts{})
			if len(f.Troubles) != 1 || f.Troubles[0].Kind != groups.TroubleTooCostly || !strings.Contains(f.Troubles[0].Why, why) {
				t.Fatalf("troubles %+v", f.Troubles)
			}
			d := f.Description
			if r := d.Partitions[0]; len(d.Members) != c.members || d.Members[0].Filter == nil || len(d.Waiting) > 0 || !strings.Contains(d.Warnings[0], why) ||
				show(r.Member) != "m0" || show(r.Offset) != "7" || r.Standing != groups.StandingRight || r.Due != nil {
				t.Errorf("%d members, waiting %q, warnings %q, first row %+v", len(d.Members), d.Waiting, d.Warnings, r)
			}
			keys, _, _ := registry.List(ctx, st, "/", 0)
			topics, _, _ := registry.List(ctx, st, root.Topics(), 0)
			painter := groups.NewPainter(root, "g")
			picture, _ := painter.Paint(0, keys, topics)
			if _, err := picture.Plan(groups.Change{}); !errors.Is(err, rebalance.ErrTooCostly) || !strings.Contains(picture.Unfit()[0], why) {
				t.Errorf("plan: %v; unfit: %q", err, picture.Unfit())
			}
			if found := fmt.Sprint(inspect.Check(inspect.Tree{Root: root, Keys: keys}, inspect.Probes{})); !strings.Contains(found, string(inspect.CodeGroupTooCostly)) {
				t.Errorf("the doctor finds %.500s", found)
			}
			remove(t, st, g.IDs())
			put(t, st, g.ID("m0"), `{"version":1,"subscription":{"(?=o).*a0":1},"pattern":"white_list"}`)
			keys, _, _ = registry.List(ctx, st, g.Prefix(), 0)
			if picture, _ = painter.Paint(0, keys, topics[:1]); picture.TooCostly != nil || len(picture.Due.Of("m0")) != 1 {
				t.Errorf("with a cheap filter: %v", picture.TooCostly)
			}
		})
	}
}

// slowGroup takes 20 s to list the keys of the group "slow".
type slowGroup struct {
	*memory.Store
	ranges atomic.Int64
}

func (s *slowGroup) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	s.ranges.Add(1)
	res, err := s.Store.Range(ctx, r)
	if r.Key == root.Group("slow").Prefix() && !pause.Sleep(ctx, 20*time.Second) {
		return res, ctx.Err()
	}
	return res, err
}

func TestOnlyTheSlowGroupIsLate(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := &slowGroup{Store: memory.New()}
		o := observe(t, st)
		members := func(group string) int {
			if list := o.Current(t.Context(), group); len(list) == 1 {
				return list[0].Members
			}
			return 0
		}
		time.Sleep(time.Second)
		for i := range 20 {
			put(t, st, root.Group("slow").ID(fmt.Sprint(i)), registration)
			time.Sleep(time.Second)
			put(t, st, root.Group("quick").ID(fmt.Sprint(i)), registration)
			if time.Sleep(2 * time.Second); members("quick") != i+1 || o.Latest().Err != nil {
				t.Fatalf("%d members, want %d: %v", members("quick"), i+1, o.Latest().Err)
			}
		}
		if time.Sleep(time.Minute); members("slow") != 20 {
			t.Errorf("the slow group has %d members", members("slow"))
		}
	})
}

func TestManyZooKeeperMembersTakeFewReads(t *testing.T) {
	st := &slowGroup{Store: memory.New()}
	for i := range 200 {
		put(t, st, root.Group("g").ID(fmt.Sprint(i)), registration)
	}
	if _, _, err := groups.Describe(t.Context(), st, root, "g", nil, nil); err != nil || st.ranges.Load() > 5 {
		t.Errorf("%d reads: %v", st.ranges.Load(), err)
	}
}
