//go:build !race

package leaders_test

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/mutate"
)

type mutant mutate.Mutant

const etcdlog, coordinator = "../etcdlog/", "../../coordinator/"

var mutants = []mutant{
	{"write without the state", etcdlog + "txn.go", "t.If = append(t.If, registry.ModifiedAt(p.lead.StateKey, p.lead.Revision))", ""},
	{"late attempts are not refused", etcdlog + "txn.go", "w.rewrite = true", ""},
	{"unclear counts as done", etcdlog + "txn.go", "w.rewrite = true\n\t\treturn false", "return true"},
	{"read without a confirmation", coordinator + "core.go", "o.call.needs = strictProof", ""},
	{"read with an older confirmation", coordinator + "core.go", "o.call.needs = strictProof", "o.call.needs = freshProof"},
	{"unclear counts as failed", etcdlog + "txn.go", "w.rewrite = true", "for _, p := range w.parts { p.ops = nil }"},
	{"refused counts as done", etcdlog + "writer.go", "if s.deposed {", "if false {"},
	{"load before the lead", etcdlog + "read.go", "l.lead.Prefix, 0)", "l.lead.Prefix, l.Lead().Revision-3)"},
	{"end is forgotten after a tombstone", etcdlog + "txn.go", "n > 0 && records[n-1].Value == nil", "false"},
	{"take without the state", "lead.go", "registry.ModifiedAt(leads[i].StateKey, s.Revision)", ""},
	{"switch without the state", etcdlog + "move.go", "registry.ModifiedAt(lead.StateKey, lead.Revision), guard", "guard"},
	{"switch without the registration", etcdlog + "move.go", "registry.ModifiedAt(lead.StateKey, lead.Revision), guard", "registry.ModifiedAt(lead.StateKey, lead.Revision)"},
	{"switch without the last records", "move.go", "c.CatchUp(limited)", "limited.Err()"},
	{"switch while serving", "move.go", "l.withheld[p] = true", ""},
	{"unclear switch counts as failed", etcdlog + "move.go", "return false, err\n\t\tcase res.Succeeded:", "return true, err\n\t\tcase res.Succeeded:"},
	{"disk is served before the view shows the switch", "move.go", "s.Revision >= revision || s.Value == nil", "true"},
	{"an older connection moves an offset back", "../offsetstore/order.go", "back && opened < was.newest", "false"},
	{"a connection from before the lead moves an offset back", "../groupcoord/commit_order.go", "s.Connected.Before(taken)", "false"},
	{"a piggyback counts as stored", etcdlog + "piggyback.go", "done(0)", "done(1)"},
	{"deletion is answered before it is stored", "../groupcoord/delete.go", "mark = t.Mark()\n\t\treturn coordinator.Result{Barrier: true}", "mark = t.Mark()\nreturn coordinator.Result{}"},
}

func TestMutantsAreCaught(t *testing.T) {
	mutate.Run(t, mutate.CaughtBy("TestSimulation", mutants), `SEED=\d+, at .{1,120}`, "SOAK=1", "SEED=1", "SEEDS=1000")
}
