//go:build integration && !race

package broker

import "testing"

// shareMutants are those of package delivery. Package share has its own.
func shareMutants() []daemonMutant {
	const (
		dir                      = "internal/share/delivery/"
		fetch, queue, read       = dir + "fetch.go", dir + "queue.go", dir + "read.go"
		serve, service, sessions = dir + "serve.go", dir + "service.go", dir + "sessions.go"
		states, sweep, window    = dir + "states.go", dir + "sweep.go", dir + "window.go"
		letters, topic, directed = dir + "dead_letters.go", dir + "state_topic.go", "TestShareDirected/"
	)
	return []daemonMutant{
		{"reply before the log", serve, "out.AcknowledgeErr = stored(ctx)", "_, _ = out, stored", directed + "not_durable"},
		{"describe before the log", service, "r.Barrier = true", "", directed + "not_durable"},
		{"slow write counts as failed", service, "365 * 24 * time.Hour", "10 * time.Second", directed + "not_durable"},
		{"failed write counts as stored", window, "Settle(c, err == nil,", "Settle(c, true,", directed + "full_disk"},
		{"no wakeup after a pause", window, "w.queue.wake() // the pause", "// the pause", directed + "full_disk"},
		{"no wakeup after a release", window, "w.setTimer()\n\tw.queue.wake()", "w.setTimer()", directed + "wakeups"},
		{"no wakeup for new records", window, "w.log.Follow(w.queue.wake)", "func() {}", directed + "order_of_arrival"},
		{"no wakeup for the next fetch", queue, "if first {", "if first && false {", directed + "order_of_arrival"},
		{"newest fetch first", queue, "PushBack", "PushFront", directed + "order_of_arrival"},
		{"one partition first", sessions, "s.fetches = first + 1", "", directed + "order_of_arrival"},
		{"locks never end", read, "w.setTimer()", "", directed + "wakeups"},
		{"session outlives its connection", sessions, "t.end(s, o)", "", directed + "wakeups"},
		{"stale fetch acquires", sessions, "\t\t\tclose(s.opening)", "", directed + "reopened_session"},
		{"stale fetch waits", fetch, "case <-x.opening:", "", directed + "reopened_session"},
		{"known error ends the wait", fetch, " && !src.failed.Load()", "", directed + "failed_fetch"},
		{"aborted records", read, " || e.isAborted(&h)", "", directed + "hidden_records"},
		{"open records", "internal/partition/transactions.go", "if committed {", "if false {", directed + "hidden_records"},
		{"deleted records", read, "w.store(w.machine.Trim(w.log.Start()))", "", directed + "hidden_records"},
		{"window outlives its log", window, "w != nil && w.log != log", "false", directed + "failed_syncs"},
		{"acknowledgement for another log", serve, "w.log != log", "log == nil", directed + "failed_syncs"},
		{"window outlives its table", topic, "s.dropWindows(func(share.Key) bool { return true })", "", directed + "failed_syncs"},
		{"window outlives a reset", states, "w.epochs().Replaces(stateEpoch, offset)", "false", directed + "reset_under_way"},
		{"any Initialize ends locks", states, "w.epochs().Replaces(stateEpoch, offset)", "true", directed + "late_Initialize"},
		{"late change applies", states, "!ok || current != s.ticket", "!ok && current != current", directed + "late_changes_of_a_deleted_group"},
		{"window outlives a deletion", states, "w != nil {", "false {", directed + "deletion_under_way"},
		{"window without state", window, "s.dropWindow(w, err)", "w.cancel(err)", directed + "invented_groups"},
		{"memory of a window", window, "w.machine.Close()", "", directed + "deletion_under_way"},
		{"memory of a table", service, "old.Close()", "", directed + "failed_syncs"},
		{"state outlives its topic", sweep, "s.deleted[id] = true", "", directed + "recreated_topic"},
		{"missing topic counts as deleted", sweep, "now.Add(missingGrace)", "now", directed + "leader_away"},
		{"copies need a member", sweep, "s.resumeCopies(ctx, uncopied)", "s.resumeCopies(ctx, nil)", directed + "letters_for.*"},
		{"copy without consent", letters, `value != "true"`, `value == "?"`, directed + "letters_refused"},
		{"archive before the copy's sync", letters, "log.AwaitHighWatermark(ctx, at.Next)", "log.AwaitHighWatermark(ctx, at.Base)", directed + "letter_not_durable"},
		{"archive more than was copied", letters, "letters[:n])", "letters[:max(n, len(letters))])", directed + "letters_too_large"},
		{"copy again on a full disk", letters, "for w.step(archive)", "if w.step(archive)", directed + "letter_not_archived"},
	}
}

func TestShareMutantsAreCaught(t *testing.T) { catchMutants(t, shareMutants()) }
