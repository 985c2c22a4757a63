package zookeeper

import (
	"bytes"
	"fmt"
	"hash/maphash"
	"slices"

	"github.com/muster-io/muster/registry"
)

// A lineage tells whether a resumed watch continues the tree's history. A registry that was restored from
// a backup uses the same revisions for other writes. So the watch starts with the last change that the tree
// has, and must find it and no other.
//
// That change may have been compacted, as is usual for an idle registry in an etcd that other programs write
// to. Only then are the registry's keys compared with the tree's, because etcd has to read them all.
type lineage struct {
	keep   func(key string) bool
	seed   maphash.Seed
	writes map[uint64]uint64 // the hash of each key's latest write, by the hash of the key

	last     registry.Event // zero if etcd's history has no change of the tree
	from     int64          // the first revision of the resumed watch
	known    int64          // the tree's revision at that time
	doubtful bool           // the watch has not repeated last yet
}

// newLineage returns the lineage of a tree that was loaded from kvs.
func newLineage(root registry.Root, kvs []registry.KV) *lineage {
	l := &lineage{keep: Keep(root), seed: maphash.MakeSeed(), writes: make(map[uint64]uint64, len(kvs))}
	for _, kv := range kvs {
		l.noteChange(registry.Event{KV: kv})
	}
	return l
}

func (l *lineage) noteChange(e registry.Event) {
	switch key := maphash.String(l.seed, e.Key); {
	case e.Deleted:
		delete(l.writes, key)
	case l.keep(e.Key):
		l.writes[key] = l.hashWrite(e.KV)
	}
}

func (l *lineage) hashWrite(kv registry.KV) uint64 {
	return maphash.Bytes(l.seed, kv.Value) ^ uint64(kv.ModRevision)
}

// hasKeys reports whether kvs, a list of the registry, has the same writes as the tree.
func (l *lineage) hasKeys(kvs []registry.KV) bool {
	same := 0
	for _, kv := range kvs {
		if !l.keep(kv.Key) {
			continue
		}
		if l.writes[maphash.String(l.seed, kv.Key)] != l.hashWrite(kv) {
			return false
		}
		same++
	}
	return same == len(l.writes)
}

// resumeAfter returns the revision from which to watch, after hasKeys has held for the given one.
func (l *lineage) resumeAfter(known int64) int64 {
	l.last = registry.Event{}
	l.from = known + 1
	l.known = known
	l.doubtful = false
	return l.from
}

// resume returns the revision from which to watch for a tree at the given one, or 0 if there is no last change.
func (l *lineage) resume(known int64) int64 {
	l.from = l.last.ModRevision
	l.known = known
	l.doubtful = true
	return l.from
}

// precedes reports whether a response is too early to tell anything.
func (l *lineage) precedes(res registry.WatchResponse) bool {
	return l.doubtful && res.Revision < l.from
}

// newChanges returns those events of a response that the tree lacks.
func (l *lineage) newChanges(events []registry.Event) ([]registry.Event, error) {
	old := 0
	for old < len(events) && events[old].ModRevision <= l.known {
		old++
	}
	missing := l.doubtful && !slices.ContainsFunc(events[:old], l.isLast)
	foreign := old > 0 && events[old-1].ModRevision != l.from
	if missing || foreign {
		return nil, otherHistory(l.known)
	}
	l.doubtful = false
	if old < len(events) {
		l.last = events[len(events)-1]
	}
	for _, e := range events[old:] {
		l.noteChange(e)
	}
	return events[old:], nil
}

func (l *lineage) isLast(e registry.Event) bool {
	last := l.last
	return e.Key == last.Key && e.ModRevision == last.ModRevision && e.Deleted == last.Deleted && e.Lease == last.Lease && bytes.Equal(e.Value, last.Value)
}

func otherHistory(revision int64) error {
	return fmt.Errorf("the registry has another history up to revision %d, as after a restore", revision)
}
