package groupkeys

import (
	"context"
	"fmt"
	"strconv"

	"github.com/muster-io/muster/registry"
)

// LastClassicRebalance returns the time of the coordinator's newest entry in a group's
// history, in ms since 1970. It is 0 for a group that has had no classic members.
func LastClassicRebalance(ctx context.Context, st registry.Store, group registry.GroupPaths) (last int64, err error) {
	kvs, _, err := registry.List(ctx, st, group.History()+"c", 0)
	if err != nil {
		return 0, fmt.Errorf("read the group's history: %w", err)
	}
	for _, kv := range kvs {
		if rec, err := registry.ParseHistory(kv); err == nil && rec.Generation > 0 {
			ms, _ := strconv.ParseInt(rec.Time, 10, 64) // 0 if it is unknown
			last = max(last, ms)
		}
	}
	return last, nil
}
