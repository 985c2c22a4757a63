package offsets_test

import (
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// A commit that expects an offset is stored only where that is the newest one, committed
// or not; what was for another topic of the name is none.
func TestTableExpects(t *testing.T) {
	table := offsets.NewTable(offsets.DefaultMaxMetadata)
	first, second := uuid.UUID{1}, uuid.UUID{2}
	next := int64(0)
	commit := func(id uuid.UUID, offset, expected int64) offsets.Code {
		req := offsets.CommitRequest{Group: "g", Retention: -1, Partitions: []offsets.CommitPartition{
			{Topic: "orders", TopicID: id, Offset: offset, LeaderEpoch: -1, Timestamp: -1, Expects: true, Expected: expected}}}
		records, codes := table.Commit(&req, time.UnixMilli(1))
		for _, r := range records {
			table.Apply(next, r.Key, r.Value)
			next++
		}
		return codes[0]
	}
	for i, step := range []struct {
		id               uuid.UUID
		offset, expected int64
		want             offsets.Code
	}{
		{first, 5, 0, offsets.CodeFenced}, {first, 5, offsets.None, offsets.CodeNone}, {first, 6, offsets.None, offsets.CodeFenced},
		{first, 9, 5, offsets.CodeNone}, {second, 3, 9, offsets.CodeFenced}, {second, 3, offsets.None, offsets.CodeNone},
	} {
		if got := commit(step.id, step.offset, step.expected); got != step.want {
			t.Errorf("step %d: code %d, want %d", i, got, step.want)
		}
	}
	table.Revert(2)
	if got := commit(first, 10, 9); got != offsets.CodeNone {
		t.Errorf("after a revert: code %d", got)
	}
	for _, r := range table.Delete("g", []registry.TopicPartition{{Topic: "orders"}}) {
		table.Apply(next, r.Key, r.Value)
		next++
	}
	if got := commit(first, 1, offsets.None); got != offsets.CodeNone {
		t.Errorf("after a deletion: code %d", got)
	}
}
