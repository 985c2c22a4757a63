// Package historytest reads a group's history as it is stored.
package historytest

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/muster-io/muster/registry"
)

// An Entry is a record of a history with the revision of the transaction that wrote it. If
// that transaction claimed partitions, the revision is also their fencing token.
type Entry struct {
	Revision int64
	registry.HistoryRecord
}

// Read returns the entries of a group's history, oldest first, and an error for each
// that it cannot read. It orders them by transaction, not by the members' clocks. Entries that
// were restored from a backup are in the order of their keys.
func Read(ctx context.Context, st registry.Store, group registry.GroupPaths) (list []Entry, bad []error, err error) {
	kvs, _, err := registry.List(ctx, st, group.History(), 0)
	if err != nil {
		return nil, nil, fmt.Errorf("list history: %w", err)
	}
	for _, kv := range kvs {
		rec, err := registry.ParseHistory(kv)
		if err != nil {
			bad = append(bad, err)
			continue
		}
		list = append(list, Entry{Revision: kv.CreateRevision, HistoryRecord: rec})
	}
	slices.SortStableFunc(list, func(a, b Entry) int { return cmp.Compare(a.Revision, b.Revision) })
	return list, bad, nil
}
