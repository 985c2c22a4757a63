package copier

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

// keysPerPage is the largest number of keys that one etcd request returns while the copier searches the registry for groups with offsets.
const keysPerPage = 5000

// recorded returns the names of the groups that have a cut-over record or a stored state of the copier. A name may occur twice.
func (t *term) recorded() (names []string) {
	for _, kv := range t.view.Snapshot().WithPrefix(t.paths.Dir(cutover.DirCopies), t.paths.Records()) {
		if _, name, ok := t.paths.Locate(kv.Key); ok {
			names = append(names, name)
		}
	}
	return names
}

// allGroups returns the groups that have a cut-over record, a stored state of the copier, or offset keys. It must search etcd for
// the offset keys, because the copier does not watch them. Otherwise it would miss a group that began at Muster with an import of
// offsets, or with clients that never register. If the search fails, allGroups returns the other groups with the error.
func (t *term) allGroups(ctx context.Context) ([]string, error) {
	names, root := t.recorded(), t.opts.Root
	if _, counted := t.view.Snapshot().Get(viewCutover, t.paths.Census()); !counted {
		return names, nil
	}
	found := map[string]bool{}
	req := registry.RangeRequest{Key: root.Groups(), Prefix: true, KeysOnly: true, Limit: keysPerPage}
	for {
		limited, cancel := context.WithTimeout(ctx, writeLimit)
		res, err := t.opts.Store.Range(limited, req)
		cancel()
		if err != nil {
			return names, fmt.Errorf("list the groups in the registry: %w", err)
		}
		for _, kv := range res.KVs {
			if at := root.Locate(kv.Key); at.Kind == registry.KindOffset {
				found[at.Group] = true
			}
			req.After = kv.Key
		}
		if !res.More || len(res.KVs) == 0 {
			return slices.AppendSeq(names, maps.Keys(found)), nil
		}
	}
}

// served filters names. It keeps the groups whose offsets are to be copied to Kafka, and the groups
// with an unfinished "muster cutover recommit".
func (t *term) served(names []string) []string {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	e := t.paths.EstateIn(t.view.Snapshot(), viewCutover, names...)
	return slices.DeleteFunc(names, func(name string) bool { return !e.GetsCopies(name) && len(e.Copies[name].Saved) == 0 })
}
