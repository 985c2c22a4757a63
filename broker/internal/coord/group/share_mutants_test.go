//go:build !race

package group_test

import "testing"

var shareMutants = []mutant{
	{"classic member joins", "classic_join.go", "case g != nil && g.share != nil:", "case false:"},
	{"consumer joins", "consumer_heartbeat.go", "case g != nil && g.share != nil:", "case g != nil && g.share != nil && g.occupied():"},
	{"group mixes", "mixed.go", "if g.share != nil {", "if false {"},
	{"group expires", "leave.go", "g.share == nil && ", ""},
	{"deletion without the leaders", "leave.go", " || g.share != nil", ""},
	{"join without the claim", "share.go", "!g.occupied() && g.claim != claimed", "false"},
	{"sessions never end", "timers.go", "return s.due(mb.expires)", "return false"},

	{"any size", "share_heartbeat.go", "len(members) >= limit", "false"},
	{"any epoch", "share_heartbeat.go", "h.epoch != mb.epoch && h.epoch != mb.previous", "false"},
	{"lost response fences", "share_heartbeat.go", "cmp.Or(stated, mb.epoch)", "mb.epoch"},
	{"answer before the write", "share_heartbeat.go", "s.answerWritten(", "s.answer("},
	{"join does not wait", "share_heartbeat.go", "h.epoch == epochJoin && s.awaitsPartitions()", "false"},
	{"second join drops the first", "share_heartbeat.go", "\ts.endShareHold(mb)\n", ""},
	{"newcomer waits for the target", "share.go", "len(list) > 0", "true"},
	{"given up topic stays", "share.go", "return !sh.covers(mb.sub, p)", "return false"},
	{"no assignment interval", "share.go", "case early,", "case early && false,"},
	{"loaded target is trusted", "share.go", " && !sh.unverified", ""},

	{"partition without state", "share_states.go", "if st.assignable() {", "if st != stageNone {"},
	{"job before the write", "share_states.go", " && !g.isDirty(grouprecord.TypeShareTopics)", ""},
	{"jobs overlap", "share_states.go", "st.job == nil && st.work", "st.work"},
	{"lost state starts by policy", "share_states.go", "st == stageInitializing && n < int(t.firstSize)", "st == stageDoubted"},
	{"new leader epoch is ignored", "share_states.go", "leaders != t.leaders && st.job == nil", "false"},
	{"no regular check", "share_states.go", "g.occupied() && s.due(st.checkAt)", "false"},
	{"result for a former topic", "share_states.go", " || t.id != c.Topic", ""},
	{"shrunk topic keeps its partitions", "share_states.go", "case int(now.Partitions) < len(t.stages):", "case false:"},
	{"added partition starts by policy", "share_records.go", "cmp.Or(int32(in.FirstSize), t.firstSize)", "topic.Partitions"},
	{"failed deletion counts", "share_states.go", "c.Err == nil && c.Op == StateDelete", "c.Op == StateDelete"},
	{"failed reset blocks", "share_states.go", "case was == stageAltering:", "case false:"},
	{"load forgets deletions", "share_records.go", "s.restoreStates(v.Deleting, stageDeleting)", ""},

	{"change with members", "share_offsets.go", "case g != nil && g.occupied():", "case false:"},
	{"assigned during a reset", "share_offsets.go", "t.stages[c.Number] = stageAltering", ""},
	{"resets share an epoch", "share_offsets.go", "max(st.epoch, s.g.generation) + 1", "s.g.generation + 1"},
	{"load forgets the epoch", "share_records.go", "sh.states.epoch = int32(v.StateEpoch)", ""},
	{"failed deletion succeeds", "share_offsets.go", "case r.DeleteGroup && failure != nil:", "case false:"},
	{"deletion takes newcomers along", "share_offsets.go", " && !g.occupied() && len(g.share.states.topics) == 0", ""},
}

func TestShareMutantsAreCaught(t *testing.T) { checkMutants(t, "TestShareSchedules", shareMutants) }
