//go:build integration && !race

package broker

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/mutate"
)

// A daemonMutant lacks one guard, and names the test that needs it. Packages txn and storage
// have their own, and so has package tests for the guards that its tests need.
type daemonMutant mutate.Case

func transactionMutants() []daemonMutant {
	const (
		driver, markers, peers = "internal/coord/txncoord/coordinator.go", "internal/coord/txncoord/markers.go", "internal/coord/txncoord/peers.go"
		groups                 = "internal/coord/groupcoord/"
		pending, shard         = groups + "transactions.go", groups + "shard.go"
		produce, commit        = "internal/api/00_produce_transaction.go", "internal/api/28_txn_offset_commit.go"
		directed, recorded     = "TestTransactionsDirected/", "TestScenarios/^transactions$/^"
	)
	return []daemonMutant{
		{"reply without the log", driver, "return txn.Reply{Err: err}\n\t\t}\n\t\tif errors.Is(reply.Err, kerr.P", "}\nif errors.Is(reply.Err, kerr.P", directed + "addition_not_durable"},
		{"describe before the log", driver, "return reply, coordinator.Result{Barrier: true}", "return reply, coordinator.Result{}", directed + "addition_not_durable"},
		{"list before the log", driver, "return coordinator.Result{Barrier: true}", "return coordinator.Result{}", directed + "addition_not_durable"},
		{"init before the markers", driver, "c.awaitMarkers(ctx, id)", "", directed + "successor"},
		{"commit before the markers", driver, "c.awaitMarkers(ctx, req.ID)", "", directed + "dead_daemon"},
		{"failed marker counts", markers, "found && errs[i] == nil", "found && i >= 0", directed + "dead_daemon"},
		{"dead daemon needs no marker", markers, `errors.New("its daemon is not running")`, "errors.Join()", directed + "dead_daemon"},
		{"young topic is gone", markers, "errs[i] = kerr.LeaderNotAvailable", "_ = i", directed + "young_topic"},
		{"topic is gone without the registry", markers, "[]error{err}", "[]error{nil}", directed + "young_topic"},
		{"topic is gone with the registry's keys", markers, "c.opts.VerifyCluster(ctx)", "nil", directed + "young_topic"},
		{"marker is not synced", markers, "log.AwaitSynced(ctx, next)", "p.AwaitHighWatermark(ctx, next)", directed + "marker_not_durable"},
		{"sync has no limit", markers, "Add(syncWait)", "Add(time.Hour)", directed + "frozen_log"},
		{"lost marker counts", peers, "[]error{err}", "[]error{nil}", directed + "frozen_daemon"},
		{"refused marker counts", peers, "errs[i] = kerr.ErrorForCode(part.ErrorCode)", "errs[i] = nil", directed + "marker_not_durable"},
		{"peer confirms all", peers, ", Missing: missing", "", directed + "write_outside.*"},
		{"young topic is unknown", peers, "Err: kerr.CoordinatorLoadInProgress", "Err: err", directed + "young_topic"},

		{"repeated marker does not wait", pending, "Barrier: true", "Barrier: false", directed + "offset_not_durable"},
		{"marker ends one piece", pending, "if !more {", "if true || more {", directed + "marker_stored_in_part"},
		{"sender outlives its shard", pending, "cancel(); ", "_ = cancel; ", directed + "dead_daemon"},
		{"memory outlives its shard", pending, "; account.Close()", "", directed + "dead_daemon"},
		{"plain commit does not overtake", pending, "!t.pending.Has(c.req.Group)", "true", recorded + "offsets-(overtaken|and-plain-commit)"},
		{"copy overtakes", pending, " && (!p.Expects || c.req.Caller == api.CallerTool)", "", directed + "copy_does_not_overtake"},
		{"migration overtakes", pending, " || c.req.Caller == api.CallerMigration", "", directed + "copy_does_not_overtake"},
		{"deleted offset returns", groups + "backend_log.go", "pending = t.pending.Drop(pending, key)", "", recorded + "offsets-and-plain-commit"},
		{"deleted group returns", groups + "delete.go", "DropGroup(group)", `DropGroup("")`, recorded + "offsets-only-pending"},
		{"deleted topic stays unstable", groups + "purge.go", "t.pending.DropTopic(topic,", `t.pending.DropTopic("",`, directed + "input_deleted"},
		{"decision is not reverted", shard, "t.transactions.Revert(offset)", "", directed + "decision_not_appended"},
		{"marker is not reverted", shard, "t.pending.Revert(offset)", "", directed + "frozen_log"},
		{"load resumes nothing", groups + "members.go", ", Timers: t.transactions.Loaded()", "", directed + "dead_daemon"},
		{"verification outlives a load", groups + "members.go", "t.pending.Loaded(now)", "t.pending.Loaded(time.Time{})", directed + "offset_after_a_takeover"},
		{"fetch is always stable", groups + "backend_log.go", "req.RequireStable && t.pending", "false && t.pending", directed + "offset_not_durable"},
		{"any member commits", groups + "commit.go", ` && generation < 0 && req.Member == "" && req.Instance == nil`, "", recorded + "offsets-generation"},

		{"batch outside", produce, "reply.Lacks(key)", "false", directed + "write_outside.*"},
		{"batch despite an error", produce, "case reply.Err != nil:", "case false:", directed + "successor"},
		{"batch of a second producer", produce, "producer != add.Producer", "false", directed + "write_outside.*"},
		{"second batch of another producer", produce, "w.producer != producer", "false && w.producer != producer", directed + "write_outside.*"},
		{"batch after its marker", produce, "Number: reply.Number", "Number: reply.Number + 1", directed + "write_after_its_marker"},
		{"batch overtakes", produce, "w.log.Missed(records)", "", directed + "batch_overtakes"},
		{"any first sequence", produce, ", FromZero: !add.VerifyOnly", "", directed + "batch_overtakes"},
		{"offset outside", commit, "reply.Lacks(p)", "false", directed + "write_outside.*"},
		{"verification never ages", commit, "Asked: asked", "Asked: asked.Add(time.Since(asked))", directed + "offset_after_a_takeover"},
		{"write waits for the next transaction", "internal/api/transactions.go", " && !req.VerifyOnly", "", directed + "write_outside.*"},
		{"partitions name no connection", "internal/api/24_add_partitions_to_txn.go", ", Connected: r.Connected", "", directed + "late_EndTxn"},
		{"group names no connection", "internal/api/25_add_offsets_to_txn.go", ", Connected: r.Connected", "", directed + "late_EndTxn"},
		{"tool commits", "internal/api/27_write_txn_markers.go", "in.Committed && !numbered || ", "", directed + "write_outside.*"},
	}
}

func TestTransactionMutantsAreCaught(t *testing.T) { catchMutants(t, transactionMutants()) }

func catchMutants(t *testing.T, all []daemonMutant) {
	mutate.Run(t, all, `(?s)--- FAIL.*?\w+\.go:\d+: [^\n]{1,160}`)
}
