package groups

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// An Observer follows at most so many groups, and takes no more once they have so many
// partitions. It prefers groups with members.
const (
	MaxObserved           = 5000
	MaxObservedPartitions = 50_000
)

// restart takes in the groups of the registry after a time in which changes were missed.
func (c *census) restart(names map[string]bool) {
	c.polling = false
	maps.Copy(c.changed, c.groups)
	c.choose(names)
}

// touch notes that a key of a group has changed.
func (c *census) touch(name string, hasMembers bool) {
	if g := c.groups[name]; g != nil {
		c.changed[name] = g
	} else if hasMembers = hasMembers || c.omitted[name]; c.full() {
		c.omitted[name] = hasMembers
	} else {
		c.follow(name, hasMembers)
	}
}

func (c *census) full() bool {
	return len(c.groups) >= MaxObserved || c.partitions >= MaxObservedPartitions
}

func (c *census) follow(name string, hasMembers bool) {
	g := &observed{name: name, hadMembers: hasMembers}
	c.groups[name], c.changed[name] = g, g
	delete(c.omitted, name)
	c.onFollow(name, true)
}

func (c *census) drop(g *observed) {
	delete(c.groups, g.name)
	delete(c.changed, g.name)
	c.resize(g, 0)
	c.shown = nil
	c.onFollow(g.name, false)
}

func (c *census) resize(g *observed, partitions int) {
	c.partitions, g.partitions = c.partitions+partitions-g.partitions, partitions
}

// admit reports whether there is room for g, and omits it if not. The size of a group is
// unknown until it has been read and polled, so following it promises nothing.
func (c *census) admit(g *observed) bool {
	if g.partitions > 0 || g.facts != nil || c.partitions < MaxObservedPartitions {
		return true
	}
	c.drop(g)
	c.omitted[g.name] = g.hadMembers
	return false
}

// choose follows as many of the groups as fit. One with members displaces one without.
func (c *census) choose(names map[string]bool) {
	maps.DeleteFunc(names, func(name string, _ bool) bool { return c.groups[name] != nil })
	if c.omitted = names; len(names) == 0 {
		return
	}
	var empty []*observed
	for _, g := range c.groups {
		if g.facts != nil && g.facts.State == StateEmpty {
			empty = append(empty, g)
		}
	}
	slices.SortFunc(empty, func(a, b *observed) int { // those that were active last stay longest
		return cmp.Or(a.troubles.active.Compare(b.troubles.active), strings.Compare(a.name, b.name))
	})
	sorted, taken := slices.Sorted(maps.Keys(names)), false
	for _, name := range sorted {
		for names[name] && c.full() && len(empty) > 0 {
			c.drop(empty[0])
			c.omitted[empty[0].name], empty = false, empty[1:]
		}
		if names[name] && !c.full() {
			c.follow(name, true)
			taken = true
		}
	}
	if taken && c.partitions > MaxObservedPartitions/2 { // those just taken may need the room
		return
	}
	for _, name := range sorted {
		if _, omitted := names[name]; omitted && !c.full() {
			c.follow(name, false)
		}
	}
}
