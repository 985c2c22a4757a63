package groups

import (
	"fmt"
	"testing"
	"time"
)

func TestRestlessness(t *testing.T) {
	start := time.Unix(1e9, 0)
	steady := []Member{{ID: "steady", Since: new(start.Add(-time.Hour))}}
	by := func(format string, n int) GroupMove { return GroupMove{member: fmt.Sprintf(format, n)} }
	comeAndGo := func(i int) GroupMove { return by("m%d", i/2) }
	var restarted []Member
	for i := range 100 {
		restarted = append(restarted, Member{ID: fmt.Sprint("new", i), Since: &start})
	}
	for _, c := range []struct {
		name    string
		want    bool
		gap     time.Duration
		members []Member
		move    func(i int) GroupMove
	}{
		{"a member comes and goes", true, 5 * time.Second, nil, comeAndGo},
		{"it does so under one id", true, 5 * time.Second, []Member{{ID: "m0"}}, func(int) GroupMove { return by("m%d", 0) }},
		{"it leaves and joins in one rebalance", true, 5 * time.Second, nil, func(i int) GroupMove {
			return GroupMove{member: fmt.Sprint("m", i), Handovers: []Handover{{From: fmt.Sprint("m", i), To: fmt.Sprint("m", i+1)}}}
		}},
		{"it does so without a partition", true, 5 * time.Second, steady, func(i int) GroupMove { return GroupMove{member: fmt.Sprint("m", i), size: 2} }},
		{"members leave one by one", false, time.Second, steady, func(i int) GroupMove { return GroupMove{member: fmt.Sprint("m", i), size: 40 - i} }},
		{"each is replaced in one rebalance", false, time.Second, steady, func(i int) GroupMove { return GroupMove{member: fmt.Sprint("m", i), size: 41} }},
		{"its sessions expire beside a steady member", true, 45 * time.Second, steady, comeAndGo},
		{"a job runs each minute", false, 30 * time.Second, nil, comeAndGo},
		{"a rolling restart", false, time.Second, restarted, func(i int) GroupMove { return by([]string{"old%d", "new%d"}[i%2], i/2) }},
		{"a rolling restart that keeps the ids", false, time.Second, restarted, func(i int) GroupMove { return by("new%d", i/2) }},
		{"a rolling restart and its rollback", false, time.Second, restarted, func(i int) GroupMove {
			return by([]string{"old%d", "bad%d", "bad%d", "new%d"}[i/20*2+i%2], i%20/2)
		}},
		{"many join, and leave again", false, time.Second, steady, func(i int) GroupMove { return by("m%d", i%20) }},
		{"topics are created", false, time.Second, steady, func(int) GroupMove { return GroupMove{} }},
	} {
		var moves []GroupMove
		found, now := false, start
		for i := range 40 {
			now = now.Add(c.gap)
			m := c.move(i)
			m.Time = now
			moves = append(moves, m)
			found = restlessness(now, moves, c.members) != ""
			if found && !c.want {
				t.Errorf("%s: restless after %d moves", c.name, i+1)
			}
		}
		if found != c.want || restlessness(now.Add(max(4*c.gap, leastCalm+1)), moves, c.members) != "" {
			t.Errorf("%s: restless is %v, or does not end", c.name, found)
		}
	}
}
