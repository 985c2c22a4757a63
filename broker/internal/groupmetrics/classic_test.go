package groupmetrics

import (
	"fmt"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/group"
)

// A group keeps its series, and its counters, when it changes kind.
func TestChangeOfKind(t *testing.T) {
	play(t, func(s *scene) {
		var list []Classic
		s.c.SetClassic(func() []Classic { return list })
		s.follow()
		s.put("/brokers/topics/t", `{"version":1,"partitions":{"0":[1]}}`)
		s.join("g", "a")
		s.put("/consumers/g/owners/t/1-0", "a-0")
		s.evaluate()
		s.want(map[string]float64{"members g": 1, "muster_groups registry stable": 1, "muster_groups classic stable": 0})
		s.delete("/consumers/g/owners/t/1-0")
		s.delete("/consumers/g/ids/a")
		s.evaluate()

		list = []Classic{{"g", group.PreparingRebalance, 3, 2, 1}}
		s.c.Rebalanced(group.Rebalance{Group: "g", Cause: group.CauseJoined})
		s.c.Rebalanced(group.Rebalance{Group: "g", Cause: group.CauseExpired, Started: time.Now(), Ended: time.Now().Add(2 * time.Second)})
		want := map[string]float64{"members g": 3, "partitions_owned g": 2, "partitions_ownerless g": 1, "rebalancing g": 1,
			"rebalances_total g member_joined": 2, "rebalances_total g member_expired": 1, "rebalance_duration_seconds member_expired": 2,
			"muster_groups registry stable": 0, "muster_groups classic preparing_rebalance": 1}
		s.want(want)
		time.Sleep(2 * time.Hour)
		s.put("/brokers/topics/other", `{"version":1,"partitions":{"0":[1]}}`)
		s.evaluate() // the follower forgets the group
		s.want(want)

		list = []Classic{{Name: "g"}}
		s.want(map[string]float64{"members g": 0, "rebalancing g": 0, "muster_groups classic empty": 1})
		time.Sleep(2 * time.Hour)
		if _, shown := s.shown()["members g"]; shown || s.c.named != 0 {
			s.t.Error("a long empty group keeps its label")
		}
	})
}

func TestKindsShareTheLimit(t *testing.T) {
	play(t, func(s *scene) {
		s.join("registered", "a")
		s.follow()
		list := []Classic{{"\xff", group.Stable, 1, 0, 0}}
		for i := range maxNamed + 5 {
			list = append(list, Classic{fmt.Sprint(i), group.Stable, 1, 0, 0})
		}
		s.c.SetClassic(func() []Classic { return list })
		for _, g := range list {
			s.c.Rebalanced(group.Rebalance{Group: g.Name, Cause: group.CauseJoined})
		}
		s.want(map[string]float64{"members registered": 1, "members 0": 1, "members ": 7, "rebalances_total  member_joined": 7})
		if n := len(s.c.groups); n != maxNamed {
			s.t.Errorf("%d groups are remembered", n)
		}
		list = nil
		s.want(map[string]float64{"members ": 0, "rebalances_total  member_joined": 7})
	})
}
