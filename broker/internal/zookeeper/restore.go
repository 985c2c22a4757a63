package zookeeper

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/muster-io/muster/registry"
)

// A lineage tells whether a resumed watch continues the tree's history. A registry that was restored from
// a backup uses the same revisions for other writes. So the watch starts with the last change that the tree
// has, and must find it and no other.
//
// A registry.View counts its keys instead, because its last change has often been compacted. That does not
// fit the tree, which omits keys, and for which etcd would have to read the whole registry.
type lineage struct {
	last     registry.Event
	from     int64 // the first revision of the resumed watch
	known    int64 // the tree's revision at that time
	doubtful bool  // the watch has not repeated last yet
}

// resume returns the revision from which to watch for a tree at the given one, or 0 if there was no change.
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
		return nil, fmt.Errorf("the registry has another history up to revision %d, as after a restore", l.known)
	}
	l.doubtful = false
	if old < len(events) {
		l.last = events[len(events)-1]
	}
	return events[old:], nil
}

func (l *lineage) isLast(e registry.Event) bool {
	last := l.last
	return e.Key == last.Key && e.ModRevision == last.ModRevision && e.Deleted == last.Deleted && e.Lease == last.Lease && bytes.Equal(e.Value, last.Value)
}
