package page

import (
	"testing"

	"github.com/muster-io/muster/rebalance/groups"
)

func TestGroupViewShowsPlacementsAsNoProblem(t *testing.T) {
	d := &groups.Description{Group: "g", State: groups.StateStable,
		Placements: []groups.Placement{{Kind: "paused", Topic: "t", By: "ops", Reason: "bad record"}, {Kind: "drained", Member: "a", By: "ops"}},
		Members:    []groups.Member{{ID: "a", Address: "node-a:80", Drained: true}},
		Partitions: []groups.Row{{Topic: "t", Standing: groups.StandingPaused, Why: new("paused by an operator")}}}
	frame := follow(t, newSite(Sources{Observer: observe(d.Facts())}), "group=g")()
	wantIn(t, frame, `"placed":"paused, drained"`, `"what":"t, by ops: bad record"`, `"address":"node-a:80"`, `"drained":true`,
		`"since":0,"setAside":"paused by an operator"`)
}
