//go:build !race

package group_test

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/mutate"
)

// A mutant removes one guard from the machine's source.
type mutant mutate.Mutant

var mutants = []mutant{
	{"any generation", "group.go", "err == nil && generation != g.generation", "false"},
	{"no fencing", "group.go", "case mb.id != id:", "case false:"},
	{"pending ids need no claim", "group.go", "g.state != Empty || len(g.pending) > 0", "g.state != Empty"},
	{"instance outlives its member", "group.go", "delete(g.static, *mb.instance)", ""},
	{"dropped before its tombstone", "group.go", "g.write == written && g.claim", "g.claim"},

	{"commit of an older generation", "offsets.go", "g.identifyIn(generation, id, instance)", "g.identify(id, instance)"},
	{"commit beside members", "offsets.go", "g.state == Empty && generation < 0", "generation < 0"},
	{"commit before the assignment", "offsets.go", "case g.state == CompletingRebalance:", "case false:"},

	{"join without a claim", "classic_join.go", "g == nil || !g.occupied() && g.claim != claimed", "g == nil"},
	{"any size", "classic_join.go", "g != nil && s.full(id)", "false"},
	{"any protocol", "classic_join.go", "!g.supports(r.protocolType, r.applicant.protocols)", "false"},
	{"takeover is not written", "classic_join.go", "s.save()", "defer s.answerTakeOvers(g.lastWrite, nil)"},
	{"takeover answered by an earlier write", "classic_join.go", " || mb.join.write > id", ""},
	{"takeover ignores a failed write", "classic_join.go", `resp = joinError("", writeCode(err))`, "resp.SkipAssignment = true"},
	{"takeover ignores the vote", "classic_join.go", " && g.vote() == g.protocol", ""},
	{"takeover while completing", "classic_join.go", "g.state == Stable && g.vote()", "g.state != PreparingRebalance && g.vote()"},
	{"old leader assigns after a takeover", "classic_join.go", "resp.LeaderID, resp.Members = mb.join.leader, nil", ""},
	{"repeated join drops the first", "classic_join.go", "s.answerJoin(mb, joinError(mb.id, kerr.RebalanceInProgress.Code))", "s.g.joined--"},

	{"generation stays", "classic_rebalance.go", "g.generation+1", "g.generation"},
	{"empty group is not written", "classic_rebalance.go", "s.save()", ""},
	{"syncs outlive their generation", "classic_rebalance.go", "s.abortSync(kerr.RebalanceInProgress.Code)", "_ = kerr.RebalanceInProgress"},
	{"absent member stays", "classic_rebalance.go", "mb.join == nil && mb.instance == nil", "false"},
	{"absent member leads", "classic_rebalance.go", "if g.leader.join == nil {", "if false {"},
	{"generation without a join", "classic_rebalance.go", "len(g.members) > 0 && g.joined == 0", "false"},
	{"join phase ends early", "classic_rebalance.go", "int(g.joined) == len(g.members)", "int(g.joined) >= min(len(g.members), 1)"},

	{"sync during the join phase", "classic_sync.go", "case g.state == PreparingRebalance:", "case false:"},
	{"follower assigns", "classic_sync.go", "mb == g.leader && !g.assigned", "!g.assigned"},
	{"second plan in a generation", "classic_sync.go", "case g.state == Stable && !mb.awaitsRound:", "case g.state == Stable && !mb.awaitsRound:\nif mb == g.leader { s.assign(req.GroupAssignment) }"},
	{"another member's assignment", "classic_sync.go", "bytes.Clone(parts[i])", "bytes.Clone(parts[i/2])"},
	{"assignment before its write", "classic_sync.go", "s.save()", "s.save(); s.completeSync(nil)"},
	{"repeated sync drops the first", "classic_sync.go", "s.answerSync(mb, syncError(kerr.RebalanceInProgress.Code))", ""},
	{"no deadline for syncs", "classic_sync.go", "if mb.mustSync {", "if false {"},

	{"any write completes the sync", "records.go", "g == nil || id != g.lastWrite", "g == nil"},
	{"write completes a later generation", "records.go", " && g.assigned", ""},
	{"sync ignores a failed write", "records.go", "s.completeSync(err)", "s.completeSync(nil)"},
	{"record without instance ids", "records.go", " InstanceID: mb.instance,", ""},
	{"no sessions after a load", "records.go", "mb.expires = s.after(millis(mb.sessionMs) + m.env.Grace)", "_ = mb"},
	{"table deletes the record", "records.go", "case g == nil || !g.exists:", "case true:"},

	{"leader outlives its leave", "leave.go", "case g.leader == mb:", "case false:"},
	{"leave drops a parked join", "leave.go", `s.answerJoin(mb, joinError("", kerr.UnknownMemberID.Code))`, ""},
	{"leave drops a parked sync", "leave.go", "s.answerSync(mb, syncError(kerr.UnknownMemberID.Code))", ""},
	{"delete with members", "leave.go", " || g.state != Empty", ""},
	{"expire with members", "leave.go", "g.exists && g.idle()", "g.exists"},

	{"release before the write", "claim.go", "g.idle() && g.write == written", "g.idle()"},
	{"claim during a release", "claim.go", "g.claim == claiming || g.claim == releasing", "g.claim == claiming"},
	{"failed claim is not released", "claim.go", "!g.occupied() {\n\t\tg.claim = claimUnknown", "!g.occupied() {\ng.claim = unclaimed"},
	{"failed release is not repeated", "claim.go", "s.g.claim, s.g.retry = claimUnknown, s.after(retryDelay)", ""},
	{"stale key stays", "claim.go", "case hasKey && g.claim == unclaimed:", "case false:"},
	{"lost key stays lost", "claim.go", "!hasKey && g.claim == claimed && g.occupied()", "false"},
	{"members stay after a refused claim", "claim.go", "s.evict()", ""},

	{"sessions never end", "timers.go", "s.expireSessions()", ""},
	{"session ends while parked", "timers.go", "parked && !mb.isNew,", "parked && false,"},
	{"heartbeat does not count", "timers.go", "m.extendSession(mb, now)", "_ = mb"},
	{"pending ids never expire", "timers.go", "s.dropPending(id)", "_ = id"},
	{"earlier deadline keeps the timer", "timers.go", " || at < s.g.timer", ""},
	{"failed write is not repeated", "timers.go", "s.save()", ""},
}

// TestMutantsAreCaught requires that TestSchedules fails without each guard.
func TestMutantsAreCaught(t *testing.T) { checkMutants(t, "TestSchedules", mutants) }

func TestConsumerMutantsAreCaught(t *testing.T) {
	checkMutants(t, "(TestUpgradeAnswersAParkedSync|TestMixedGroupIsLoadedAsMixed|TestLoadRepairsPartialWrites|TestAssignmentOfAGroupThatHasEmptiedIsDropped|TestConsumerSchedules)", consumerMutants)
}

func TestMixedMutantsAreCaught(t *testing.T) {
	mutate.Run(t, mutate.CaughtBy("Test.*MixedGroup.*", []mutant{
		{"unmix without the protocol key", "mixed.go", " || !hasKey && g.occupied()", ""},
		{"empty mixed group keeps its claim", "mixed.go", "s.g.claim == claimed && !s.g.occupied()", "false"},
	}), `--- FAIL: \w+`)
}

func checkMutants(t *testing.T, test string, mutants []mutant) {
	mutate.Run(t, mutate.CaughtBy(test, mutants), `(SEED=\d+, at|repair of|a late result|a parked sync|a loaded group) .{1,100}`, "SOAK=1", "SEED=1")
}
