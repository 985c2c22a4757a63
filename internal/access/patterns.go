package access

import (
	"bytes"
	"slices"
	"strings"
)

// patterns is a radix tree of the ACLs of one subject. One walk along a name finds all prefixes of it,
// however many lengths they have.
type patterns struct {
	name              string   // from the root to this node
	literal, prefixed []*Entry // by key, so that all Tables name the same ACL for a decision
	next              []byte   // the byte after name, for each child
	children          []*patterns
}

// towards returns the child on the way to name, or nil. name begins with p.name.
func (p *patterns) towards(name string) *patterns {
	if n := len(p.name); n < len(name) {
		if i := bytes.IndexByte(p.next, name[n]); i >= 0 && strings.HasPrefix(name[n:], p.children[i].name[n:]) {
			return p.children[i]
		}
	}
	return nil
}

func (p *patterns) listOf(e *Entry) *[]*Entry {
	if e.Prefixed {
		return &p.prefixed
	}
	return &p.literal
}

func (p *patterns) insert(e *Entry) {
	for p.name != e.Name {
		n := len(p.name)
		i := bytes.IndexByte(p.next, e.Name[n])
		if i < 0 {
			i, p.next, p.children = len(p.next), append(p.next, e.Name[n]), append(p.children, &patterns{name: e.Name})
		}
		child := p.children[i]
		for n < min(len(child.name), len(e.Name)) && child.name[n] == e.Name[n] {
			n++
		}
		if n < len(child.name) {
			p.children[i] = &patterns{name: e.Name[:n], next: []byte{child.name[n]}, children: []*patterns{child}}
		}
		p = p.children[i]
	}
	list := p.listOf(e)
	i, _ := slices.BinarySearchFunc(*list, e, func(a, b *Entry) int { return strings.Compare(a.Key, b.Key) })
	*list = slices.Insert(*list, i, e)
}

// remove removes an entry of the tree, and the nodes that only it has needed.
func (p *patterns) remove(e *Entry) {
	if list := p.listOf(e); p.name == e.Name {
		*list = slices.DeleteFunc(*list, func(other *Entry) bool { return other == e })
		return
	}
	i := bytes.IndexByte(p.next, e.Name[len(p.name)])
	child := p.children[i]
	child.remove(e)
	switch {
	case len(child.literal)+len(child.prefixed) > 0:
	case len(child.children) == 1:
		p.children[i] = child.children[0]
	case len(child.children) == 0:
		p.next, p.children = slices.Delete(p.next, i, i+1), slices.Delete(p.children, i, i+1)
	}
}

// contains reports whether f holds for an entry. p may be nil.
func (p *patterns) contains(f func(*Entry) bool) bool {
	return p != nil && (slices.ContainsFunc(p.literal, f) || slices.ContainsFunc(p.prefixed, f) ||
		slices.ContainsFunc(p.children, func(child *patterns) bool { return child.contains(f) }))
}
