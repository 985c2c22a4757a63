//go:build integration && !race

package tests

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/mutate"
)

// The schedules of package proxymember cannot catch these.
func TestMixedGroupMutantsAreCaught(t *testing.T) {
	const machine, standIns = "../internal/coord/group/", "../internal/coord/proxymember/"
	const yields, refused = "TestKafkaMemberYieldsToTheOwnerKey", "TestClientsThatCannotMixAreRefused"
	catchMutants(t, []mutate.Case{
		{"foreign partition is kept", machine + "mixed_shares.go", "share.Foreign && c.owners[p] != nil", "false", yields},
		{"foreign partition is given", machine + "mixed_shares.go", " && !g.mixed.shares[p].Foreign", "", yields},
		{"keys outlive their topic", standIns + "changes.go", "s.outlived(p) || ", "", "TestStandInDropsTheKeysOfADeletedTopic"},
		{"user data is ignored", machine + "mixed.go", "len(meta.UserData) > 0", "false", refused},
		{"members are ignored", machine + "mixed.go", "len(g.members) == 0", "true", refused},
		{"strategy is ignored", standIns + "check.go", `why != ""`, "false", refused},
	})
}

// Package broker has the mutants that its simulation of transactions catches.
func TestTransactionMutantsAreCaught(t *testing.T) {
	const (
		driver, groups, router = "../internal/coord/txncoord/coordinator.go", "../internal/coord/groupcoord/", "../internal/coord/offsetroute/"
		pending, shard         = groups + "transactions.go", groups + "shard.go"
	)
	catchMutants(t, []mutate.Case{
		{"offsets expire", shard, "case t.pending.Has(name):", "case false:", "TestOffsetsDoNotExpireInATransaction"},
		{"registry hides a pending offset", router + "fallback.go", "f.Offset = req.List[i].Offset", "", "TestTransactionsInEveryPhase"},
		{"registry gets a pending offset", router + "dual.go", "req.Transaction != nil || ", "", "TestTransactionsInEveryPhase"},
		{"registry gets no copy", pending, "m.copyCommitted(ended, active)", "_ = ended", "TestTransactionsInEveryPhase"},
		{"hand-over does not wait", router + "mixed.go", "RequireStable: true, ", "", "TestOldConsumerTakesOverAfterTheTransaction"},
		{"transactions are restored", "../../registry/coordination.go", ` || parts[2] == "transactions"`, "", "TestTransactionMovesToEtcdButIsNotRestored"},
	})
}

func catchMutants(t *testing.T, all []mutate.Case) {
	mutate.Run(t, all, `(?s)--- FAIL.*?\w+\.go:\d+: [^\n]{1,160}`)
}
