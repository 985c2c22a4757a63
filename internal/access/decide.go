package access

import (
	"net/netip"
	"slices"
	"strings"
)

// A Decision says whether a client may do something, and why.
type Decision struct {
	Allowed    bool
	Principal  string
	Super      bool
	Unreadable bool   // refused because an ACL cannot be parsed, and might be a deny
	ACL        *Entry // the one that decides, or nil
}

// Decide decides whether c may apply op to r. It does not allocate.
func (t *Table) Decide(c Client, op Operation, r Resource) Decision {
	t.mu.RLock()
	defer t.mu.RUnlock()
	d := t.identify(c)
	if !d.Super && !d.Unreadable {
		d.ACL = t.deciding(d.Principal, c.Address, op, r, false)
		d.Allowed = d.ACL != nil && !d.ACL.Deny
	}
	return d
}

// DecideAny decides whether c may apply op to at least one resource of a type.
func (t *Table) DecideAny(c Client, op Operation, kind ResourceType) Decision {
	t.mu.RLock()
	defer t.mu.RUnlock()
	d := t.identify(c)
	for _, principal := range [...]string{d.Principal, Everybody} {
		p := t.rules[subject{principal, kind}]
		if p == nil || d.Super || d.Unreadable {
			continue
		}
		for pattern := range p.entries {
			if e := t.deciding(d.Principal, c.Address, op, Resource{kind, pattern.name}, pattern.prefixed); e != nil && !e.Deny {
				d.ACL, d.Allowed = e, true
				return d
			}
		}
	}
	return d
}

// identify returns as much of a decision as does not depend on the request.
func (t *Table) identify(c Client) Decision {
	principal := c.Principal
	if principal == "" {
		principal = t.networkUser(c.Address)
	}
	super := principal == ClusterPrincipal || t.users[principal].Super
	return Decision{Allowed: super, Principal: principal, Super: super, Unreadable: !super && t.brokenACLs > 0}
}

func (t *Table) networkUser(address netip.Addr) string {
	for i := len(t.bits) - 1; i >= 0; i-- {
		if bits := t.bits[i].length; bits <= address.BitLen() {
			network, _ := address.Prefix(bits)
			if principals := t.networks[network]; len(principals) > 0 {
				return principals[0]
			}
		}
	}
	return Anonymous
}

// deciding returns a deny that applies to r, or else an allow, or nil. If r's name is a prefix,
// only ACLs that cover all names with that prefix count.
func (t *Table) deciding(principal string, from netip.Addr, op Operation, r Resource, prefix bool) (found *Entry) {
	consider := func(entries []*Entry) {
		for _, e := range entries {
			if (found == nil || e.Deny && !found.Deny) && e.concerns(op, from) {
				found = e
			}
		}
	}
	for _, who := range [...]string{principal, Everybody} {
		p := t.rules[subject{who, r.Type}]
		if p == nil {
			continue
		}
		if !prefix {
			consider(p.entries[pattern{r.Name, false}])
		}
		for _, l := range p.prefixes {
			if l.length <= len(r.Name) {
				consider(p.entries[pattern{r.Name[:l.length], true}])
			}
		}
		consider(p.entries[pattern{Wildcard, false}])
	}
	return found
}

type subject struct {
	principal string
	kind      ResourceType
}

type pattern struct {
	name     string
	prefixed bool
}

// patterns indexes the ACLs of one subject.
type patterns struct {
	entries  map[pattern][]*Entry // by key, so that all Tables name the same ACL for a decision
	prefixes lengths
}

func (t *Table) addRule(e *Entry) {
	s, at := subject{e.Principal, e.Type}, pattern{e.Name, e.Prefixed}
	if t.rules[s] == nil {
		t.rules[s] = &patterns{entries: map[pattern][]*Entry{}}
	}
	p := t.rules[s]
	i, _ := slices.BinarySearchFunc(p.entries[at], e, func(a, b *Entry) int { return strings.Compare(a.Key, b.Key) })
	p.entries[at] = slices.Insert(p.entries[at], i, e)
	if e.Prefixed {
		p.prefixes.add(len(e.Name), 1)
	}
}

func (t *Table) removeRule(e *Entry) {
	s := subject{e.Principal, e.Type}
	p := t.rules[s]
	removeFrom(p.entries, pattern{e.Name, e.Prefixed}, e)
	if e.Prefixed {
		p.prefixes.add(len(e.Name), -1)
	}
	if len(p.entries) == 0 {
		delete(t.rules, s)
	}
}

// removeFrom removes value from m[key], and the key with its last value.
func removeFrom[K, V comparable](m map[K][]V, key K, value V) {
	m[key] = slices.DeleteFunc(m[key], func(v V) bool { return v == value })
	if len(m[key]) == 0 {
		delete(m, key)
	}
}

// lengths counts prefixes by length, shortest first, so that a lookup tries only lengths in use.
type lengths []lengthCount

type lengthCount struct{ length, count int }

func (l *lengths) add(length, count int) {
	i, found := slices.BinarySearchFunc(*l, length, func(c lengthCount, n int) int { return c.length - n })
	if !found {
		*l = slices.Insert(*l, i, lengthCount{length: length})
	}
	(*l)[i].count += count
	if (*l)[i].count == 0 {
		*l = slices.Delete(*l, i, i+1)
	}
}
