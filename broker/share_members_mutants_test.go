//go:build integration && !race

package broker

import "testing"

func shareCoordinatorMutants() []daemonMutant {
	const claim, calls, machine = "internal/coord/groupregistry/", "internal/coord/groupcoord/", "internal/coord/group/"
	const keys, frozen, limits = "TestShareGroupAndTheRegistry", "TestShareCoordinatorAndAFrozenLeader", "TestShareGroupLimits"
	return []daemonMutant{
		{"claim despite members", claim + "share.go", "{keys.None(paths.IDs())}", "{}", keys},
		{"claim despite offsets", claim + "share.go", "if op.fresh {", "if false {", keys},
		{"release settles offsets", claim + "protocol.go", "op.step == stepRead && isShareKey(res.Items[0].KVs)", "false", keys},
		{"members outlive the key", machine + "claim.go", "s.evict()", "", keys},
		{"group takes offsets", calls + "commit.go", "t.groups.IsShare(req.Group)", "false", "TestScenarios/share/kind-share"},
		{"offsets become a group", machine + "share.go", ", m.env.HasOffsets(name)", "", "TestScenarios/share/kind-taken"},
		{"leaders wait for each other", calls + "share_states.go", "topics.Get(c.Name)", `topics.Get("")`, frozen},
		{"reset with the stored epoch", calls + "share_states.go", "return c.Op == group.StateReset }", "return false }", frozen},
		{"fenced for ever", calls + "share_states.go", "each(s.raiseEpoch, func(change) bool { return true })", "", frozen},
		{"resets fill the memory", machine + "share_offsets.go", "err == nil && resets", "false", limits},
		{"partitions fill the memory", machine + "share_states.go", "s.checkRoom(memory)", "s.checkRoom(-memory)", limits},
	}
}

func TestShareCoordinatorMutantsAreCaught(t *testing.T) { catchMutants(t, shareCoordinatorMutants()) }
