package doctor_test

import (
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

func TestOnlyLastingStatesOfConsumerGroupsAreFindings(t *testing.T) {
	type members = []groupapi.ClassicMember
	now := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC) // when a bubble begins
	group := func(state string, age time.Duration, list ...groupapi.ClassicMember) groupapi.Classic {
		return groupapi.Classic{Consumer: true, State: state, Since: now.Add(-age), AssignmentEpoch: 3, Members: list}
	}
	moving := func(list ...groupapi.ClassicMember) groupapi.Classic {
		return group(groupapi.StateReconciling, time.Hour, list...)
	}
	orders, both := []string{"orders"}, []registry.TopicPartition{{Topic: "orders"}, {Topic: "orders", Number: 1}}
	whole := groupapi.ClassicMember{ID: "a", Epoch: 3, Topics: orders, Assigned: both, Target: both}
	away := whole
	away.Epoch = groupapi.EpochAway
	untold := members{{ID: "a", Epoch: 2, Topics: orders, Assigned: both, Target: both[:1]}, {ID: "b", Epoch: 3, Topics: orders, Target: both[1:]}}
	told := func(ago time.Duration) groupapi.Classic {
		a := untold[0]
		a.Revoking, a.Since, a.Deadline = both[1:], now.Add(-ago), now.Add(time.Hour)
		return moving(a, untold[1])
	}
	untaken := groupapi.ClassicMember{ID: "a", Epoch: 3, Topics: orders, Target: both}
	blocked := group(groupapi.StateAssigning, time.Hour, whole)
	blocked.Problem = "too large"
	regex := func(m groupapi.ClassicMember, regex string) groupapi.Classic {
		m.Regex = regex
		return group(groupapi.StateStable, time.Hour, m)
	}
	for name, c := range map[string]struct {
		looks []groupapi.Classic // one stands for two equal ones
		want  string
	}{
		"stable":              {[]groupapi.Classic{regex(whole, "o|ord.*")}, ""},
		"next target is due":  {[]groupapi.Classic{group(groupapi.StateAssigning, time.Hour, groupapi.ClassicMember{ID: "a", Topics: orders})}, ""},
		"static member away":  {[]groupapi.Classic{moving(away)}, ""},
		"between heartbeats":  {[]groupapi.Classic{group(groupapi.StateReconciling, time.Second, untold...)}, ""},
		"silent at last":      {[]groupapi.Classic{group(groupapi.StateReconciling, 14*time.Second, untold...)}, "rebalance-stuck"},
		"others are silent":   {[]groupapi.Classic{moving(untaken), moving(groupapi.ClassicMember{ID: "b", Epoch: 3, Topics: orders, Target: both})}, ""},
		"two revocations":     {[]groupapi.Classic{told(time.Minute), told(time.Second)}, ""},
		"told in between":     {[]groupapi.Classic{moving(untold...), told(0)}, ""},
		"regex resolved late": {[]groupapi.Classic{regex(groupapi.ClassicMember{ID: "a"}, "ord.*"), regex(whole, "ord.*")}, ""},
		"revocation hangs":    {[]groupapi.Classic{told(time.Second)}, "rebalance-stuck"},
		"owner is silent":     {[]groupapi.Classic{moving(untold...)}, "rebalance-stuck"},
		"receiver is silent":  {[]groupapi.Classic{moving(untaken)}, "rebalance-stuck"},
		"two owners":          {[]groupapi.Classic{group(groupapi.StateReconciling, 0, whole, whole)}, "assignment-faulty"},
		"regex unresolved":    {[]groupapi.Classic{regex(groupapi.ClassicMember{ID: "a"}, "ord.*")}, "assignment-faulty"},
		"target too large":    {[]groupapi.Classic{blocked}, "target-not-stored"},
		"regex matches part":  {[]groupapi.Classic{regex(groupapi.ClassicMember{ID: "a"}, "ord")}, "member-without-topic"},
		"regex beside a name": {[]groupapi.Classic{regex(whole, "x.*")}, "topic-awaited"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				got := strings.Join(found(newWorld(t).examineClassic(c.looks[0], c.looks[len(c.looks)-1])), ",")
				if strings.TrimSuffix(got, " "+protocolKey) != c.want {
					t.Errorf("got %q, want %q", got, c.want)
				}
			})
		})
	}
}
