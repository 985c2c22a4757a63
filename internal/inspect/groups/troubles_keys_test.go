package groups_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/churn"
	"github.com/muster-io/muster/registry"
)

// The members a and b each own a partition whose log grows. Only a's offset moves.
func TestObserverNamesTheKeyAndNotItsEffect(t *testing.T) {
	const inRegistry, inTopic = `{"version":1,"offsets":"registry"}`, `{"version":1,"offsets":"topic"}`
	second := partition("t", 1)
	for _, c := range []struct {
		name   string
		damage func(s *stage)
		want   string // the kinds
		why    string
		stalls int
	}{
		{"no key is wrong", func(*stage) {}, "stalled", "no commit from b", 1},
		{"b leaves out the store of the phase", func(s *stage) {
			s.put(s.paths.Migration(), `{"version":1,"phase":"registry"}`, 0)
			s.put(s.paths.Storage("b"), inTopic, s.leases["b"])
		}, "member_in_other_store", "member b: it commits to the topic; the group is in phase registry", 0},
		{"b leaves out the store of a", func(s *stage) {
			s.put(s.paths.Storage("b"), inTopic, s.leases["b"])
		}, "member_in_other_store", "and a to the registry alone", 0},
		{"a is in the other store, and b hangs", func(s *stage) {
			s.put(s.paths.Storage("a"), inTopic, s.leases["a"])
		}, "member_in_other_store stalled", "member a:", 1},
		{"the owner is nobody", func(s *stage) {
			s.put(s.paths.Owner(second), "ghost-0", s.leases["b"])
		}, "owner_without_member", `t:1 is owned by "ghost-0", who is not registered`, 0},
		{"the owner key has another lease", func(s *stage) {
			s.put(s.paths.Owner(second), "b-0", s.leases["a"])
		}, "owner_under_other_lease stalled", "that member is registered under lease", 1},
		{"the owner key has no lease", func(s *stage) {
			s.put(s.paths.Owner(second), "ghost-0", 0)
		}, "owner_without_lease", "without a lease", 0},
		{"a registration has no lease", func(s *stage) {
			s.put(s.paths.ID("c"), registration, 0)
		}, "member_without_lease stalled", "the registration of c has no lease", 1},
		{"the offset is negative", func(s *stage) { s.put(s.paths.Offset(second), "-5", 0) }, "offset_below_zero", "t:1: the offset is -5", 0},
		{"the offset is no number", func(s *stage) { s.put(s.paths.Offset(second), "x", 0) }, "unreadable_key", "/offsets/t/1-1", 0},
		{"the phase is unreadable", func(s *stage) { s.put(s.paths.Migration(), "x", 0) }, "unreadable_key stalled", "/migration", 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				s, o := stageWithObserver(t)
				for i, id := range []string{"a", "b"} {
					s.member(id, nil, map[string]int32{"t": 1})
					s.own(id, 0, "t", int32(i))
					s.put(s.paths.Storage(id), inRegistry, s.leases[id])
				}
				s.put(s.paths.Offset(second), fmt.Sprint(time.Now().Unix()), 0)
				c.damage(s)
				for range 4 * 60 {
					s.put(s.paths.Offset(partition("t", 0)), fmt.Sprint(time.Now().Unix()), 0)
					time.Sleep(time.Second)
				}
				f := o.Latest().Groups[0]
				if got := kindsOf(f); got != c.want || len(f.Stalls) != c.stalls || !strings.Contains(f.Troubles[0].Why, c.why) {
					t.Errorf("troubles %+v and %d stalls, want %q with %q, and %d", f.Troubles, len(f.Stalls), c.want, c.why, c.stalls)
				}
			})
		})
	}
}

// Neither value gives the group an offset, so only the fault differs between two polls.
func TestTroubleOfAnOffsetEndsWithItsKey(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, o := stageWithObserver(t)
		s.put(s.paths.Offset(partition("t", 0)), "x", 0)
		s.put(s.paths.Migration(), `{"version":1,"phase":"registry"}`, 0)
		for _, step := range []struct{ value, want string }{{"x", "unreadable_key"}, {"-1", "offset_below_zero"}, {"", ""}} {
			s.put(s.paths.Offset(partition("t", 0)), step.value, 0)
			time.Sleep(20 * time.Second)
			if got := kindsOf(o.Latest().Groups[0]); got != step.want {
				t.Errorf("offset %q: troubles %q, want %q", step.value, got, step.want)
			}
		}
	})
}

// stageWithObserver has a daemon, and the topic t with two partitions whose logs grow.
func stageWithObserver(t *testing.T) (*stage, *groups.Observer) {
	w, o := churn.New(0), groups.NewObserver()
	s := &stage{t, w.Store, root.Group("g"), map[string]registry.LeaseID{}}
	s.topic("t", 2)
	put(t, s.st, root.Broker(1), brokerRecord)
	o.AskInstead(growingLogs{w})
	runObserver(t, o, groups.ObserverOptions{Store: s.st, Root: root})
	return s, o
}

func kindsOf(f *groups.Facts) string {
	var kinds []string
	for _, trouble := range f.Troubles {
		kinds = append(kinds, string(trouble.Kind))
	}
	return strings.Join(kinds, " ")
}

func TestObserverNamesAMemberBesideKafkaClients(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, o := stageWithObserver(t)
		s.member("a", nil, map[string]int32{"t": 1})
		s.own("a", 0, "t", 0, 1)
		s.put(s.paths.Protocol(), `{"version":1,"type":"classic"}`, 0)
		time.Sleep(time.Minute)
		if got := kindsOf(o.Latest().Groups[0]); !strings.Contains(got, "member_in_classic_group") {
			t.Errorf("troubles %q beside a protocol key", got)
		}
		s.put(s.paths.Mixed(), `{"version":1}`, 0)
		time.Sleep(time.Minute)
		if got := kindsOf(o.Latest().Groups[0]); !strings.Contains(got, "mixed_group_outside_dual") {
			t.Errorf("troubles %q beside a mixed key", got)
		}
	})
}
