package storage_test

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/mutate"
)

type mutant mutate.Mutant

// mutants each take out one guard of transactions.
var mutants = []mutant{
	{"an unverified batch opens a transaction", "producers_txn.go", "!open && !v.Verified", "false"},
	{"a batch follows its marker", "producers_txn.go", "known.ended(v.Number)", "false"},
	{"a new epoch joins an old transaction", "producers_txn.go", "open && h.ProducerEpoch != known.epoch", "false"},
	{"a plain batch joins a transaction", "producers_txn.go", "v == nil && open", "false"},
	{"open transactions have no limit", "producers_txn.go", "p.opened >= p.max", "false"},
	{"an unknown producer begins anywhere", "producers_txn.go", "v.FromZero", "false"},
	{"a batch overtakes a refused one", "transactions.go", "l.producers.miss(&h)", ""},
	{"a late marker ends the next transaction", "producers_txn.go", "known.ended(m.Number)", "false"},
	{"a marker that was never seen ends a later transaction", "append.go", "l.producers.verified(first.ProducerID, v.Number)", ""},
	{"numbers do not wrap", "producers_txn.go", "!Later(number, known.number)", "number <= known.number"},
	{"a tool commits", "producers_txn.go", "m.Number == NoNumber && m.Commit", "false"},
	{"a tool aborts with an old epoch", "producers_txn.go", "known.checkEpoch(m.ProducerEpoch)", "nil"},
	{"a tool's marker clears the number", "producers_txn.go", "m.CoordinatorEpoch != NoNumber", "true"},
	{"a marker lowers the epoch", "producers_txn.go", "h.ProducerEpoch > known.epoch", "h.ProducerEpoch != known.epoch"},
	{"a marker is acknowledged unsynced", "transactions.go", "l.synced.Load() < next", "false"},
	{"a repeated marker does not wait", "transactions.go", "return l.End(), nil", "return 0, nil"},
	{"the stable offset is ahead of the disk", "transactions.go", "state := l.view.Load().transactionState()", "state := l.producers.state(l.Durable())"},
	{"the stable offset is below the start", "transactions.go", "max(state.Stable, start)", "max(state.Stable, start-start)"},
	{"a region passes the stable offset", "region.go", "if next > limit {", "if false {"},
	{"a roll hides open transactions", "append.go", ", transactions: l.viewTransactions()", ""},
	{"an open transaction becomes idle", "producers.go", "case known.open:", "case known.open: known.unlink(); known.linkAfter(&p.idle)"},
	{"a failed sync forgets a transaction", "producers.go", "!now.transactional()", "true"},
	{"a smaller table forgets a transaction", "snapshot.go", "newProducers(math.MaxInt)", "newProducers(min(limit, math.MaxInt))"},
	{"a snapshot lacks open transactions", "snapshot_txn.go", "p.begin(known, t.First, t.Since)", ""},
	{"a snapshot lacks the numbers", "snapshot_txn.go", "= t.Number, t.Marker", "= NoNumber, t.Marker"},
	{"a snapshot lacks the active segment's aborts", "snapshot.go", "active.Count > 0", "false"},
	{"every snapshot has the new version", "snapshot.go", "if p.used {", "if true {"},
	{"an earlier abort is listed", "aborts.go", "list[i].Marker >= s.from", "list[i].Marker >= s.from-1"},
	{"the search for aborts stops early", "aborts.go", "list[i].stable >= s.to", "list[i].Marker >= s.to"},
	{"the search for aborts skips a chunk", "aborts.go", "(c+1)*abortChunk-1", "c*abortChunk"},
	{"a damaged list of aborts is believed", "aborts.go", "!= sum.CRC", "!= sum.CRC && false"},
	{"a rebuilt list replaces the snapshot", "replay.go", "r.lists = l.emptySnapshot()", "r.lists = l.emptySnapshot(); r.table, l.producers = r.lists, r.lists.producers"},
	{"a damaged marker is believed", "replay.go", "c.intact(h); err != nil", "c.intact(h); err != nil && false"},
	{"an old snapshot waits for a removed marker", "replay.go", "l.producers.opened > 0", "false"},
	{"an emptied batch opens a transaction", "producers.go", "h.transactional() && h.hasRecords()", "h.transactional() && !h.control()"},
	{"a compacted segment needs its list", "replay.go", "delete(r.lists.aborts, s.base)", ""},
	{"a swap leaves the list", "compact_state.go", "segmentSuffixes()", "segmentSuffixes()[:3]"},
	{"compaction passes the stable offset", "compact.go", " && v.segments[last].next <= stable", ""},
	{"compaction relies on an unsynced marker", "compact_txn.go", "r.l.AwaitSynced(r.ctx, state.HighWatermark)", "nil"},
	{"an aborted record replaces another", "compact.go", "h.control() || aborted", "h.control()"},
	{"aborted records stay beyond the key map", "compact_batch.go", "if aborted ||", "if aborted && h.Next() <= s.end ||"},
	{"a marker goes before its records", "compact_batch.go", "s.keepsRecords(h)", ""},
	{"a segment loses its last marker", "compact_txn.go", " && !pinned", ""},
	{"a producer loses its last marker", "compact_txn.go", " && !s.log.recallsBatch(h)", ""},
	{"a marker delays retention", "index.go", "h.hasRecords()", "h.NumRecords > 0"},
	{"a time finds a marker", "times.go", ">= ts && h.hasRecords()", ">= ts"},
}

func TestMutantsAreCaught(t *testing.T) {
	mutate.Run(t, mutate.CaughtBy("TestTransaction.*", mutants), `--- FAIL: \w+`, "SEEDS=16")
}
