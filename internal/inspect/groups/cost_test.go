package groups_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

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
	if _, _, err := groups.Describe(t.Context(), st, root, "g", nil, nil, groups.Elsewhere{}); err != nil || st.ranges.Load() > 5 {
		t.Errorf("%d reads: %v", st.ranges.Load(), err)
	}
}
