package registry

import (
	"bytes"
	"cmp"
	"iter"
	"slices"
	"strings"
)

// A Snapshot holds the keys under a View's prefixes at one revision. It is immutable.
// The cost of taking one does not depend on the number of keys.
type Snapshot struct {
	Revision int64
	// Restores counts how often the View has found that the store was restored to an earlier
	// state. Revisions are comparable only between snapshots with the same count.
	Restores int
	keys     []*keyMap // by prefix, in the order of the View
}

// Under returns the keys under the i-th prefix of the View, in byte order.
func (s Snapshot) Under(i int) []KV {
	kvs := make([]KV, 0, s.Len(i))
	return slices.AppendSeq(kvs, s.All(i))
}

// All iterates over the keys under the i-th prefix of the View, in byte order,
// without copying them.
func (s Snapshot) All(i int) iter.Seq[KV] {
	return func(yield func(KV) bool) {
		if i < len(s.keys) {
			s.keys[i].Scan(func(_ string, kv KV) bool { return yield(kv) })
		}
	}
}

// WithPrefix returns the keys that begin with the first prefix, then those that begin with
// the second, and so on. It does not scan the other keys.
func (s Snapshot) WithPrefix(prefixes ...string) []KV {
	var kvs []KV
	for _, prefix := range prefixes {
		for _, keys := range s.keys {
			keys.Ascend(prefix, func(key string, kv KV) bool {
				match := strings.HasPrefix(key, prefix)
				if match {
					kvs = append(kvs, kv)
				}
				return match
			})
		}
	}
	return kvs
}

// Get returns one key under the i-th prefix of the View.
func (s Snapshot) Get(i int, key string) (KV, bool) {
	if i >= len(s.keys) {
		return KV{}, false
	}
	return s.keys[i].Get(key)
}

// Len returns the number of keys under the i-th prefix of the View.
func (s Snapshot) Len(i int) int {
	if i >= len(s.keys) {
		return 0
	}
	return s.keys[i].Len()
}

// viewMachine keeps several prefixes at the same revision. Each prefix has its own watches, and
// the watches advance independently. A viewMachine shows only a revision that all of them have
// reached, and holds later events back, because a decision must not mix an old state of one
// prefix with a new state of another. It has no clock and does no I/O.
type viewMachine struct {
	keys     []*keyMap  // by prefix
	parts    []viewPart // by watch
	revision int64      // of the state in keys: the lowest that a watch has reached
	restores int
	copies   []*keyMap // shared by the snapshots since the last change; may be nil
}

type viewPart struct {
	keys    *keyMap // of the watch's prefix
	reached int64
	ahead   []WatchResponse // events held back because they are after viewMachine.revision
}

// load replaces all keys with lists, which were read at one revision and are in byte order.
// It returns the difference as events, which stand in for those that a broken watch has missed.
func (m *viewMachine) load(revision int64, lists [][]KV) []Event {
	var events []Event
	m.parts = nil
	for i, list := range lists {
		if i == len(m.keys) {
			m.keys = append(m.keys, newKeyMap())
		}
		events = append(events, m.replace(i, revision, list)...)
		m.parts = append(m.parts, viewPart{keys: m.keys[i], reached: revision})
	}
	// The view has already seen every write up to m.revision. If the new lists show a write at
	// or before that revision that the view did not have, the store's history has changed, so
	// the store was restored from a backup.
	rewritten := func(e Event) bool { return !e.Deleted && e.ModRevision <= m.revision }
	if revision < m.revision || slices.ContainsFunc(events, rewritten) {
		m.restores++
	}
	m.revision = revision
	inOrder(events)
	return events
}

// replace makes list the keys of the i-th prefix, and returns the difference. The caller must
// restart the watches.
func (m *viewMachine) replace(i int, revision int64, list []KV) []Event {
	events := appendDifference(nil, revision, m.keys[i], list)
	m.keys[i], m.copies = newKeyMap(), nil
	for _, kv := range list {
		treeOf(m.keys[i]).Load(kv.Key, kv)
	}
	return events
}

// restart replaces the watches by one for each span, which begin after m.revision. They send
// the events that were held back again.
func (m *viewMachine) restart(spans []span) {
	m.parts = nil
	for _, s := range spans {
		m.parts = append(m.parts, viewPart{keys: m.keys[s.prefix], reached: m.revision})
	}
}

// inOrder sorts events by revision. The sort is stable, so events of one revision stay in order.
func inOrder(events []Event) {
	slices.SortStableFunc(events, func(a, b Event) int { return cmp.Compare(a.ModRevision, b.ModRevision) })
}

// appendDifference appends the events that turn old into now.
func appendDifference(events []Event, revision int64, old *keyMap, now []KV) []Event {
	events = slices.Grow(events, max(len(now)-old.Len(), 0))
	gone := func(was KV) {
		events = append(events, Event{KV: KV{Key: was.Key, ModRevision: revision}, Deleted: true, Previous: &was})
	}
	before := treeOf(old).Iter()
	more := before.First()
	for _, is := range now {
		for more && before.Key() < is.Key {
			gone(before.Value())
			more = before.Next()
		}
		if more && before.Key() == is.Key {
			if was := before.Value(); was.ModRevision != is.ModRevision || was.CreateRevision != is.CreateRevision || !bytes.Equal(was.Value, is.Value) {
				events = append(events, Event{KV: is, Previous: &was})
			}
			more = before.Next()
			continue
		}
		events = append(events, Event{KV: is})
	}
	for ; more; more = before.Next() {
		gone(before.Value())
	}
	return events
}

// step records a response of the i-th watch. It applies the events up to the
// revision that all watches have now reached, and returns them in order of revision.
func (m *viewMachine) step(i int, r WatchResponse) (events []Event) {
	p := &m.parts[i]
	if r.Revision > p.reached {
		p.reached = r.Revision
	}
	if len(r.Events) > 0 {
		p.ahead = append(p.ahead, r)
	}
	least := m.parts[0].reached
	for _, q := range m.parts[1:] {
		least = min(least, q.reached)
	}
	if least > m.revision {
		m.revision = least
		events = m.apply()
	}
	return events
}

// wanted returns the newest revision of the events that are held back until the other watches
// catch up, or 0 if there are none. The View asks the store for progress reports until all
// watches have reached that revision.
func (m *viewMachine) wanted() (revision int64) {
	for _, p := range m.parts {
		if n := len(p.ahead); n > 0 {
			revision = max(revision, p.ahead[n-1].Revision)
		}
	}
	return revision
}

// apply updates the keys with the held-back events up to m.revision, which all watches have
// reached, and returns those events.
func (m *viewMachine) apply() []Event {
	var events []Event
	for i := range m.parts {
		p := &m.parts[i]
		for len(p.ahead) > 0 {
			// A response may hold several revisions. Events after m.revision stay in p.ahead
			// until all watches have reached them.
			r := &p.ahead[0]
			n := slices.IndexFunc(r.Events, func(e Event) bool { return e.ModRevision > m.revision })
			if n < 0 {
				n = len(r.Events)
			}
			for _, e := range r.Events[:n] {
				events, m.copies = append(events, p.put(e)), nil
			}
			if n < len(r.Events) {
				r.Events = r.Events[n:]
				break
			}
			p.ahead = p.ahead[1:]
		}
	}
	inOrder(events)
	return events
}

func (p *viewPart) put(e Event) Event {
	var was KV
	var there bool
	if e.Deleted {
		was, there = treeOf(p.keys).Delete(e.Key)
	} else {
		was, there = treeOf(p.keys).Set(e.Key, e.KV)
	}
	e.Previous = nil
	if there {
		e.Previous = &was
	}
	return e
}

// snapshot returns the current state.
func (m *viewMachine) snapshot() Snapshot {
	if m.copies == nil {
		m.copies = make([]*keyMap, len(m.keys))
		for i, keys := range m.keys {
			m.copies[i] = keys.Copy()
		}
	}
	return Snapshot{Revision: m.revision, Restores: m.restores, keys: m.copies}
}
