//go:build !race

package proxymember_test

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/mutate"
)

type mutant mutate.Mutant

const (
	machine = "../group/"
	shares  = machine + "mixed_shares.go"
	commits = "../groupcoord/mixed.go"
	copying = "../offsetroute/mixed.go"
	port    = "../../zookeeper/"
)

var mutants = []mutant{
	{"give before the claim", shares, "x.shares[p].Ready && ", ""},
	{"give before the offsets", "plan.go", "o.standIn == s.due[p] && s.ready(p)", "o.standIn == s.due[p]"},
	{"release what is held", "plan.go", `s.held[p] == "" && s.due[p]`, "s.due[p]"},
	{"release before the offsets", "changes.go", " && s.flushed[p]", ""},
	{"open before the log", "plan.go", "l.Mixed && !l.Settled", "false"},
	{"release by an old lineup", "driver.go", "s.setLineup(lineup)", "_ = lineup"},
	{"claim without the owner key", "changes.go", "t.If = append(t.If, registry.CreatedAt(s.paths.Owner(p), s.owners[p].token))", ""},
	{"open before the claims", "plan.go", "case len(changes) > 0:", "case len(changes) > 0 && !closed:"},
	{"write without the mixed key", "driver.go", "append(t.If, unchanged(s.mixed, op.Key))", "t.If[:]"},
	{"write without the lead", "driver.go", "slices.Concat(t.If, d.term.Lead)", "slices.Concat(t.If)"},
	{"unclear counts as failed", "plan.go", " || s.fence != s.mixed.ModRevision", ""},
	{"mix without the migration record", "plan.go", "{If: []registry.Cond{s.samePhase()}}", "{}"},
	{"mix in any phase", "plan.go", "!exists && !s.dual", "false"},
	{"close without the members", "changes.go", "t.If = append(t.If, registry.UnmodifiedSince(prefix, s.revision))", ""},
	{"close before the offsets", "plan.go", " && s.allReady()", ""},
	{"close without the other topics", "driver.go", "s.unowned(kvs)", "s.unowned(kvs[:0])"},
	{"subscription changes in place", "changes.go", "!maps.Equal(stored.Subscription, rec.Subscription)", "false"},
	{"stand-in stays", "plan.go", "s.unregister(), ", ""},
	{"request stays", "plan.go", "len(s.answered) > 0", "false"},
	{"shared topics are forgotten", "state.go", "ofKafka[name], ofRegistry[name] = true, true", "_ = name"},
	{"shared topics are noted late", "state.go", "range member.Topics", "range member.Topics[:0]"},
	{"lease is not renewed", "driver.go", "time.Since(d.renewed) >= renewEvery", "false"},
	{"orphans are not sought", "../groupcoord/audit.go", "m.standIns.Wake(g.Group)", ""},

	{"downgrade while mixed", machine + "convert.go", "s.isMixed() || ", ""},
	{"overtaken heartbeat counts", machine + "consumer_reconcile.go", "return errOvertaken", "return nil"},
	{"close in any phase", "plan.go", "wanted || len(s.held) == 0", "wanted"},
	{"removed member joins unnoticed", machine + "mixed_join.go", "len(owned) > 0", "len(owned) < 0"},
	{"assignor runs while mixed", machine + "consumer_target.go", " || g.mixed != nil", ""},
	{"join is not held", machine + "mixed_join.go", "len(mb.assigned)+len(mb.revoking) > 0", "true"},
	{"classic member waits for all", machine + "consumer_classic.go", "g.mixed != nil && mb.epoch", "false && mb.epoch"},
	{"absent member keeps all", shares, "s.relieveAbsent(mb)", ""},

	{"member commits what it has not", shares, "owner != nil && owner.id == member && !g.mixed.shares[p].Foreign", "owner == nil || true"},
	{"outsider commits for a stand-in", commits, "!c.owners[i].standIn && ", ""},
	{"outsider commits between owners", commits, "!t.groups.Subscribes(name, p.Topic)", "true"},
	{"outsider commits for a former owner", commits, "floor.Token <= c.owners[i].token", "floor.Token >= 0"},
	{"copy without the offset key", copying, ", registry.ModifiedAt(k.offset.Key, k.offset.ModRevision)", ""},
	{"copy for the other kind", copying, "case by != ofAnyOwner && by != ownerKindOf(ofKafka):", "case false:"},
	{"hand-over without a fence", copying, "a.list[0].Token != 0", "false"},
	{"hand-over without the log start", copying, "h.Shared && !h.InUse", "false"},
	{"hand-over without the topic", copying, "if len(commits) == 0 {", "if true {"},
	{"hand-over without the registry", copying, "if len(at) == 0 {", "if true {"},
	{"hand-over without the reset", copying, "err == nil && !h.InUse", "err == nil && false"},
	{"copy before the hand-over", copying, "ofKafka && offset < stored", "false"},
	{"commit outlives its group", "../offsetroute/dual.go", "m.protocol == 0 || modeChanged", "false"},
	{"commit by a stale mode", "../offsetroute/mode.go", "conds = append(conds, registry.HeldBy(paths.Mixed(), known.standIns))", ""},

	{"read does not wait", port + "mixed.go", "c.try.group != g.group ||", "true ||"},
	{"claim after a stale read", port + "mixed.go", "offset.mzxid > c.try.revision", "false"},
	{"claim after a forgotten read", port + "conn.go", "c.try.resumed = h.session != 0", ""},
	{"repeated claim is not checked", port + "offsets.go", "wirePath}, c.try.resumed)", "wirePath}, false)"},
}

func TestMutantsAreCaught(t *testing.T) {
	mutate.Run(t, mutate.CaughtBy("TestDirected", mutants), `SEED=\d+, at .{1,120}|panic: runtime error.*`, "SOAK=1", "SEED=1")
}
