package coordkeys

import (
	"context"
	"strings"

	"github.com/muster-io/muster/registry"
)

// Skip returns st for readers of the whole registry that have no use for the many keys of
// coordinators. A list of a prefix above root.Coordination() omits them, and jumps to their end
// when a page has reached them. A watch of such a prefix omits them if the store can.
func Skip(st registry.Store, root registry.Root) registry.Store {
	return skipping{st, root.Coordination()}
}

type skipping struct {
	registry.Store
	prefix string
}

func (s skipping) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	return s.Store.Watch(ctx, prefix, from, registry.JoinWatchHints(hints), registry.WatchHints{Omit: s.prefix})
}

func (s skipping) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if !r.Prefix || r.ByCreated || r.Key == s.prefix || !strings.HasPrefix(s.prefix, r.Key) {
		return s.Store.Range(ctx, r)
	}
	var kept []registry.KV
	for limit := r.Limit; ; r.Limit = limit - int64(len(kept)) {
		res, err := s.Store.Range(ctx, r)
		if err != nil {
			return res, err
		}
		for _, kv := range res.KVs {
			r.After = kv.Key
			if !strings.HasPrefix(kv.Key, s.prefix) {
				kept = append(kept, kv)
			}
		}
		if !res.More || len(res.KVs) == 0 || !strings.HasPrefix(r.After, s.prefix) {
			res.KVs = kept
			return res, nil
		}
		r.After = max(r.After, s.prefix+"\xff") // escaped names are ASCII
		if r.Revision == 0 {
			r.Revision = res.Revision
		}
	}
}
