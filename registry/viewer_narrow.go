package registry

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// A Narrowing limits one prefix of a [View] to the keys that its other keys need, as a group
// needs only the topics that its registrations name. Every snapshot has the keys that it needs.
// It may have more: the View drops unneeded keys only when it has to read new ones. Keys that it
// gains or drops in this way are delivered as events.
type Narrowing struct {
	Prefix int       // the index of the narrowed prefix
	Always Selection // needed in any case; see also [View.Include]
	// Needs returns what a key under another prefix needs. It must always give the same answer
	// for a key and value, and must not call the View.
	Needs func(KV) Selection
}

// A Selection is a set of keys under one prefix, which need not exist.
type Selection struct {
	// Keys are read and watched one by one. Of more than 128, the View reads and watches all keys
	// that share their common prefix.
	Keys map[string]bool
	// Filters select keys by their names. Filters with the same map key must be equivalent. For
	// a filter the View lists all names under the prefix, and receives all changes.
	Filters map[string]func(key string) bool
}

// maxSingleKeys limits the keys that get a read and a watch each.
const maxSingleKeys = 128

func (s *Selection) add(more Selection) {
	if s.Keys == nil {
		s.Keys, s.Filters = map[string]bool{}, map[string]func(string) bool{}
	}
	maps.Copy(s.Keys, more.Keys)
	maps.Copy(s.Filters, more.Filters)
}

func (s Selection) covers(other Selection) bool {
	for key := range other.Keys {
		if !s.Keys[key] {
			return false
		}
	}
	for name := range other.Filters {
		if s.Filters[name] == nil {
			return false
		}
	}
	return true
}

func (s Selection) has(key string) bool {
	for _, selects := range s.Filters {
		if selects(key) {
			return true
		}
	}
	return s.Keys[key]
}

func (v *View) narrows(prefix int) bool { return v.o.Narrow != nil && v.o.Narrow.Prefix == prefix }

// needMore reports whether the events have written keys whose needs are not selected.
func (v *View) needMore(events []Event) bool {
	n := v.o.Narrow
	return n != nil && slices.ContainsFunc(events, func(e Event) bool {
		return !e.Deleted && !strings.HasPrefix(e.Key, v.prefixes[n.Prefix]) && !v.selected.covers(n.Needs(e.KV))
	})
}

// widen selects what is needed now, if anything is missing, and reads the new keys at the
// View's revision.
func (v *View) widen(ctx context.Context) error {
	n := v.o.Narrow
	if n == nil || !v.lacking && v.selected.covers(v.always) {
		return nil
	}
	known := v.known()
	var needed Selection
	needed.add(v.always)
	for i := range v.prefixes {
		for kv := range known.All(i) {
			if i != n.Prefix {
				needed.add(n.Needs(kv))
			}
		}
	}
	kvs, err := v.readSelection(ctx, needed, known)
	if err != nil {
		return err
	}
	v.selected = needed
	v.apply(func() []Event {
		v.lacking = false
		return v.machine.replace(n.Prefix, known.Revision, kvs)
	})
	return nil
}

// readSelection returns the keys of s at known.Revision, in byte order. It takes those that
// known has from there.
func (v *View) readSelection(ctx context.Context, s Selection, known Snapshot) ([]KV, error) {
	i := v.o.Narrow.Prefix
	names := slices.Sorted(maps.Keys(s.Keys))
	if len(s.Filters) > 0 {
		found, _, err := listPages(ctx, v.read, RangeRequest{Key: v.prefixes[i], Revision: known.Revision, KeysOnly: true}, s.has)
		if err != nil {
			return nil, fmt.Errorf("list %s: %w", v.prefixes[i], err)
		}
		names = nil
		for _, kv := range found {
			names = append(names, kv.Key)
		}
	}
	var kvs []KV
	var missing []string
	for _, key := range names {
		if kv, ok := known.Get(i, key); ok {
			kvs = append(kvs, kv)
		} else {
			missing = append(missing, key)
		}
	}
	read, err := v.readKeys(ctx, missing, known.Revision)
	kvs = append(kvs, read...)
	slices.SortFunc(kvs, byKey)
	return kvs, err
}

// readKeys reads those of the sorted keys that exist.
func (v *View) readKeys(ctx context.Context, keys []string, revision int64) ([]KV, error) {
	if len(keys) > maxSingleKeys {
		prefix := commonPrefix(keys)
		kvs, _, err := listPages(ctx, v.read, RangeRequest{Key: prefix, Revision: revision}, func(key string) bool {
			_, wanted := slices.BinarySearch(keys, key)
			return wanted
		})
		if err != nil {
			return nil, fmt.Errorf("list %s: %w", prefix, err)
		}
		return kvs, nil
	}
	var kvs []KV
	for _, key := range keys {
		res, err := v.read(ctx, RangeRequest{Key: key, Revision: revision})
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", key, err)
		}
		kvs = append(kvs, res.KVs...)
	}
	return kvs, nil
}

// selectedSpans returns the watches of the narrowed prefix.
func (v *View) selectedSpans() []span {
	i, keys := v.o.Narrow.Prefix, slices.Sorted(maps.Keys(v.selected.Keys))
	switch {
	case len(v.selected.Filters) > 0:
		return []span{{prefix: i, key: v.prefixes[i], keep: v.selected.has}}
	case len(keys) > maxSingleKeys:
		return []span{{prefix: i, key: commonPrefix(keys), keep: v.selected.has}}
	}
	var spans []span
	for _, key := range keys {
		spans = append(spans, span{prefix: i, key: key, exact: true})
	}
	return spans
}

// commonPrefix returns the longest prefix of all the sorted keys.
func commonPrefix(keys []string) string {
	prefix, last := keys[0], keys[len(keys)-1]
	for !strings.HasPrefix(last, prefix) {
		prefix = prefix[:len(prefix)-1]
	}
	return prefix
}
