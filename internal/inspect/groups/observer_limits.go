package groups

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/keys"
)

// An Observer follows at most so many groups, and takes no more once they have so many
// partitions. It prefers groups with members.
const (
	MaxObserved           = 5000
	MaxObservedPartitions = 50_000
)

// restart takes in the groups of the registry after a time in which changes were missed.
func (s *observerState) restart(names map[string]bool) {
	s.polling = false
	maps.Copy(s.changed, s.groups)
	for _, g := range s.groups {
		g.selection = keys.Selection{} // the registry may have been restored
	}
	s.choose(names)
}

// touch notes that a key of a group has changed.
func (s *observerState) touch(name string, hasMembers bool) {
	if g := s.groups[name]; g != nil {
		s.changed[name] = g
		return
	}
	hasMembers = hasMembers || s.omitted[name]
	if s.full() {
		s.omitted[name] = hasMembers
	} else {
		s.follow(name, hasMembers)
	}
}

func (s *observerState) full() bool {
	return len(s.groups) >= MaxObserved || s.partitions >= MaxObservedPartitions
}

func (s *observerState) follow(name string, hasMembers bool) {
	g := &observed{name: name, hadMembers: hasMembers}
	s.groups[name], s.changed[name] = g, g
	delete(s.omitted, name)
}

func (s *observerState) drop(g *observed) {
	delete(s.groups, g.name)
	delete(s.changed, g.name)
	s.resize(g, 0)
	s.shown = nil
	s.mute(g.name, false)
}

func (s *observerState) resize(g *observed, partitions int) {
	s.partitions, g.partitions = s.partitions+partitions-g.partitions, partitions
}

// admit reports whether there is room for g, and omits it if not. The size of a group is
// unknown until it has been read and polled, so following it promises nothing.
func (s *observerState) admit(g *observed) bool {
	if g.partitions > 0 || g.facts != nil || s.partitions < MaxObservedPartitions {
		return true
	}
	s.drop(g)
	s.omitted[g.name] = g.hadMembers
	return false
}

// choose follows as many of the groups as fit. One with members displaces one without.
func (s *observerState) choose(names map[string]bool) {
	maps.DeleteFunc(names, func(name string, _ bool) bool { return s.groups[name] != nil })
	s.omitted = names
	if len(names) == 0 {
		return
	}
	var empty []*observed
	for _, g := range s.groups {
		if g.facts != nil && g.facts.State == StateEmpty {
			empty = append(empty, g)
		}
	}
	slices.SortFunc(empty, func(a, b *observed) int { // those that were active last stay longest
		return cmp.Or(a.troubles.active.Compare(b.troubles.active), strings.Compare(a.name, b.name))
	})
	sorted, taken := slices.Sorted(maps.Keys(names)), false
	for _, name := range sorted {
		for names[name] && s.full() && len(empty) > 0 {
			s.drop(empty[0])
			s.omitted[empty[0].name], empty = false, empty[1:]
		}
		if names[name] && !s.full() {
			s.follow(name, true)
			taken = true
		}
	}
	if taken && s.partitions > MaxObservedPartitions/2 { // those just taken may need the room
		return
	}
	for _, name := range sorted {
		if _, omitted := names[name]; omitted && !s.full() {
			s.follow(name, false)
		}
	}
}
