package doctor_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

func TestCutoverFindings(t *testing.T) {
	for _, c := range []struct {
		name         string
		here, vacant bool
		report       string
		age          time.Duration
		want         string
	}{
		{name: "a roll", report: `"members":1`, age: time.Minute, want: "notice cutover-split;"},
		{name: "a forgotten pod", report: `"members":1`, age: time.Hour, want: "warning cutover-split;"},
		{name: "a stray", here: true, report: `"members":1`, age: time.Minute, want: "warning cutover-stray;"},
		{name: "blocked", report: `"blocked":"why"`, age: time.Minute, want: "error cutover-blocked;"},
		{name: "no coordinator", vacant: true, want: "error old-zookeeper-unreachable;"},
		{name: "a wait without a cause", want: "error partition-unowned;error partition-unowned;"},
		{name: "moved", here: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w := newWorld(t)
				w.put("/cluster/cutover/sources/1", `{"version":1,"address":"zk:2181"}`, 0)
				if !c.vacant {
					w.put("/cluster/cutover/coordinator", "1", w.broker)
				}
				if c.here {
					w.put("/cluster/cutover/groups/shop", `{"state":"here"}`, 0)
				} else {
					w.del("/consumers/shop/owners/orders/1-0")
					w.del("/consumers/shop/owners/orders/1-1")
				}
				if c.report != "" {
					w.put("/cluster/cutover/reports/shop", fmt.Sprintf(`{"since":"%d",%s}`, time.Now().Add(-c.age).UnixMilli(), c.report), w.broker)
				}
				var got string
				for _, f := range w.examine(w.doctor()).Findings {
					got += fmt.Sprint(f.Severity, " ", f.Code, ";")
				}
				if got != c.want {
					t.Errorf("the findings are %q, want %q", got, c.want)
				}
			})
		})
	}
}
