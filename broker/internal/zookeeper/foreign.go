package zookeeper

import (
	"github.com/muster-io/muster/registry"
)

// At the root "/", other programs may have keys too. The tree sets those aside, so no request finds them. It keeps
// their values, because a node looks like such a key until its metadata arrives, which a restore writes much later.

// foreignKeys are the keys that are set aside.
type foreignKeys struct {
	byKey map[string]registry.KV
	below map[string]int // how many there are below each path
}

func (f foreignKeys) has(path string) bool {
	_, ok := f.byKey[path]
	return ok
}

// touches reports whether there is a foreign key at path or below it.
func (f foreignKeys) touches(path string) bool { return f.has(path) || f.below[path] > 0 }

func (f foreignKeys) add(kv registry.KV) {
	if !f.has(kv.Key) {
		f.count(kv.Key, +1)
	}
	f.byKey[kv.Key] = kv
}

func (f foreignKeys) remove(key string) {
	if f.has(key) {
		f.count(key, -1)
		delete(f.byKey, key)
	}
}

func (f foreignKeys) count(key string, change int) {
	for path, _ := split(key); path != ""; path, _ = split(path) {
		f.below[path] += change
		if f.below[path] == 0 {
			delete(f.below, path)
		}
	}
}

func (t *tree) isForeign(kv registry.KV) bool {
	return registry.IsForeign(t.root, registry.ForeignCandidate{Key: kv.Key, Value: kv.Value, Created: kv.CreateRevision, Described: t.stats[kv.Key].revision})
}

// setAside takes a change of a key, and returns what it means for the node of that name.
func (t *tree) setAside(e registry.Event) registry.Event {
	if e.Deleted || !t.isForeign(e.KV) {
		t.foreign.remove(e.Key)
		return e
	}
	t.foreign.add(e.KV)
	return registry.Event{KV: registry.KV{Key: e.Key, ModRevision: e.ModRevision}, Deleted: true}
}

// judgeAgain follows a change of the metadata of path, which may turn its key into a node, or the reverse.
func (t *tree) judgeAgain(path string, revision, nowMs int64) {
	if kv, ok := t.foreign.byKey[path]; ok && !t.isForeign(kv) {
		t.foreign.remove(path)
		t.applyNode(path, registry.Event{KV: kv}, nowMs)
	} else if n := t.nodes[path]; n != nil && n.kv.Key == path && t.isForeign(n.kv) {
		t.foreign.add(n.kv)
		t.applyNode(path, registry.Event{KV: registry.KV{Key: path, ModRevision: revision}, Deleted: true}, nowMs)
	}
}

// spareForeign refuses a write that would change a foreign key, or would let clients put keys among another program's.
func (t *tree) spareForeign(o operation, path string) error {
	above, _ := split(path)
	if t.foreign.has(path) || o.op.creates() && (t.foreign.touches(path) || t.foreign.has(above)) {
		return errNoAuth.because("another program has keys there in etcd; choose another path")
	}
	return nil
}
