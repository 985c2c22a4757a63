package api

import (
	"iter"
	"strings"

	"github.com/google/uuid"
	"github.com/tidwall/btree"
)

// TopicSet is topics by name, immutable. Another that differs in a few topics costs
// what those cost, however many there are. The zero value is empty.
type TopicSet struct {
	// trees is nil or a *topicTrees. Its type is hidden, and the methods that use it are not inlined,
	// because each importing package would compile the generic trees again.
	trees any
}

type topicTrees struct {
	m *btree.Map[string, Topic]
	// ids has each topic's id followed by its name. Records that were copied by hand can share an id.
	ids *btree.Set[string]
}

func treesOf(s TopicSet) *topicTrees { return s.trees.(*topicTrees) }

// Get returns a topic.
//
//go:noinline
func (s TopicSet) Get(name string) (Topic, bool) {
	if s.trees == nil {
		return Topic{}, false
	}
	return treesOf(s).m.Get(name)
}

// ByID returns the topic with an id. It finds none for the zero id.
func (s TopicSet) ByID(id uuid.UUID) (t Topic, ok bool) {
	if s.trees == nil || id == uuid.Nil {
		return Topic{}, false
	}
	prefix := string(id[:])
	treesOf(s).ids.Ascend(prefix, func(key string) bool {
		name, matches := strings.CutPrefix(key, prefix)
		if matches {
			t, ok = treesOf(s).m.Get(name)
		}
		return matches
	})
	return t, ok
}

// Len is how many topics there are.
//
//go:noinline
func (s TopicSet) Len() int {
	if s.trees == nil {
		return 0
	}
	return treesOf(s).m.Len()
}

// All goes through the topics in the order of their names.
func (s TopicSet) All() iter.Seq[Topic] { return s.scan }

//go:noinline
func (s TopicSet) scan(yield func(Topic) bool) {
	if s.trees != nil {
		treesOf(s).m.Scan(func(_ string, t Topic) bool { return yield(t) })
	}
}

// Change returns a set with other topics put in place, and some left out.
func (s TopicSet) Change(put []Topic, leaveOut []string) TopicSet {
	m, ids := &btree.Map[string, Topic]{}, &btree.Set[string]{}
	if s.trees != nil {
		m, ids = treesOf(s).m.Copy(), treesOf(s).ids.Copy()
	}
	idKey := func(t Topic) string { return string(t.ID[:]) + t.Name }
	for _, name := range leaveOut {
		if old, existed := m.Delete(name); existed {
			ids.Delete(idKey(old))
		}
	}
	for _, t := range put {
		if old, existed := m.Set(t.Name, t); existed {
			ids.Delete(idKey(old))
		}
		ids.Insert(idKey(t))
	}
	return TopicSet{&topicTrees{m, ids}}
}
