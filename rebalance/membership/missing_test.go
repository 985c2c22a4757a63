package membership_test

import (
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

func TestMissingTopicsAreReported(t *testing.T) {
	for warning, sub := range map[string]membership.Subscription{
		"topic does not exist":    {Topics: map[string]int32{"t": 1, "other": 1}},
		"filter selects no topic": {Pattern: registry.PatternWhiteList, Filter: "t", Streams: 1},
	} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			a.topic("other", 1)
			reports := make(chan []string, 10)
			m := a.join(membership.Config{Subscription: sub, Listener: membership.Listener{Missing: func(list []string) { reports <- list }}}, nil)
			defer m.leave()
			expect := func(missing, logged string) {
				t.Helper()
				time.Sleep(time.Minute)
				if len(reports) != 1 || strings.Join(<-reports, " ") != missing || !a.log.Contains(logged) {
					t.Errorf("want one report of %q, and %q in the log", missing, logged)
				}
			}
			expect("t", warning)
			a.topic("t", 1)
			expect("", "topic exists now")
			a.write(registry.Delete(a.root.Topic("t")))
			expect("t", "topic no longer exists")
		})
	}
}
