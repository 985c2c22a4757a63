package access

import (
	"net/netip"
	"slices"
)

// A Decision says whether a client may do something, and why.
type Decision struct {
	Allowed    bool
	Principal  string
	Super      bool
	Unreadable bool   // refused because an ACL cannot be parsed, and might be a deny
	ACL        *Entry // the one that decides, or nil
	Waived     bool   // refused, but an Authorizer serves it because of its mode
}

// Decide decides whether c may apply op to r. It does not allocate.
func (t *Table) Decide(c Client, op Operation, r Resource) Decision {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if c.Agent {
		return Decision{Principal: c.Principal}
	}
	if c.IsViewer() {
		return t.decideForViewer(c, op, r)
	}
	d := t.identify(c)
	if !d.Super && !d.Unreadable {
		d.ACL = t.deciding(d.Principal, c.Address, op, r, false)
		d.Allowed = d.ACL != nil && !d.ACL.Deny
	}
	return d
}

// DecideAny decides whether c may apply op to at least one resource of a type. It names no ACL.
func (t *Table) DecideAny(c Client, op Operation, kind ResourceType) Decision {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if c.Agent {
		return Decision{Principal: c.Principal}
	}
	if c.IsViewer() {
		return t.decideForViewer(c, op, Resource{Type: kind})
	}
	d := t.identify(c)
	if d.Super || d.Unreadable {
		return d
	}
	allows := func(e *Entry) bool {
		names, prefix := e.Resource, e.Prefixed
		if !prefix && names.Name == Wildcard { // all names, which a deny of the prefix "*" does not cover
			names.Name, prefix = "", true
		}
		return !e.Deny && e.concerns(op, c.Address) && !t.deciding(d.Principal, c.Address, op, names, prefix).Deny
	}
	d.Allowed = t.rules[subject{d.Principal, kind}].contains(allows) || t.rules[subject{Everybody, kind}].contains(allows)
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
		root := t.rules[subject{who, r.Type}]
		for p := root; p != nil; p = p.towards(r.Name) {
			if len(p.name) == len(r.Name) && !prefix {
				consider(p.literal)
			}
			consider(p.prefixed)
		}
		for p := root; p != nil; p = p.towards(Wildcard) {
			consider(p.literal)
		}
	}
	return found
}

type subject struct {
	principal string
	kind      ResourceType
}

func (t *Table) addRule(e *Entry) {
	s := subject{e.Principal, e.Type}
	if t.rules[s] == nil {
		t.rules[s] = new(patterns)
	}
	t.rules[s].insert(e)
}

func (t *Table) removeRule(e *Entry) {
	s := subject{e.Principal, e.Type}
	t.rules[s].remove(e)
	if len(t.rules[s].children) == 0 {
		delete(t.rules, s)
	}
}

// lengths counts networks by prefix length, shortest first, so that a lookup tries only lengths in use.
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
