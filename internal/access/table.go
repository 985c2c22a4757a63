package access

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"hash/maphash"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/muster-io/muster/registry"
)

// A Table is a copy of the users, the ACLs and the cluster key. It is safe for concurrent use.
// A change costs the same however many records there are.
type Table struct {
	root    registry.Root
	secret  []byte
	version atomic.Uint64
	recent  recent

	mu         sync.RWMutex
	key        *Key
	users      map[string]User           // by principal
	networks   map[netip.Prefix][]string // principals in order; only edits that race give a network two
	bits       lengths                   // of the networks
	acls       map[string]*Entry         // by key
	rules      map[subject]*patterns
	unreadable map[string]error // by key
	brokenACLs int              // among those

	usersChanged chan struct{} // closed and replaced at each change of a user
}

// NewTable returns an empty Table for the registry at root.
func NewTable(root registry.Root) *Table {
	return &Table{root: root, secret: []byte(rand.Text()), recent: recent{seed: maphash.MakeSeed()},
		users: map[string]User{}, networks: map[netip.Prefix][]string{},
		acls: map[string]*Entry{}, rules: map[subject]*patterns{}, unreadable: map[string]error{},
		usersChanged: make(chan struct{})}
}

// Load reads a Table from the registry.
func Load(ctx context.Context, st registry.Store, root registry.Root) (*Table, error) {
	kvs, _, err := registry.List(ctx, st, Prefix(root), 0)
	if err != nil {
		return nil, fmt.Errorf("read users and ACLs: %w", err)
	}
	t := NewTable(root)
	for _, kv := range kvs {
		t.Apply(registry.Event{KV: kv})
	}
	return t, nil
}

// Apply applies changes of the registry in one step.
func (t *Table) Apply(events ...registry.Event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.version.Add(1)
	if slices.ContainsFunc(events, func(e registry.Event) bool { return strings.HasPrefix(e.Key, UsersPrefix(t.root)) }) {
		close(t.usersChanged)
		t.usersChanged = make(chan struct{})
	}
	for _, e := range events {
		var err error
		switch {
		case strings.HasPrefix(e.Key, ACLsPrefix(t.root)):
			err = t.applyACL(e)
		case strings.HasPrefix(e.Key, UsersPrefix(t.root)):
			err = t.applyUser(e)
		case e.Key == KeyPath(t.root) && e.Deleted:
			t.key = nil
		case e.Key == KeyPath(t.root):
			t.key, err = ParseKey(e.KV)
		}
		delete(t.unreadable, e.Key)
		if err != nil {
			t.unreadable[e.Key] = err
		}
	}
}

func (t *Table) applyACL(e registry.Event) error {
	if old := t.acls[e.Key]; old != nil {
		t.removeRule(old)
		delete(t.acls, e.Key)
	}
	if t.unreadable[e.Key] != nil {
		t.brokenACLs--
	}
	if e.Deleted {
		return nil
	}
	entry, err := ParseACL(e.KV)
	if err != nil {
		t.brokenACLs++
		return err
	}
	t.acls[e.Key] = &entry
	t.addRule(&entry)
	return nil
}

func (t *Table) applyUser(e registry.Event) error {
	principal := UserPrefix + userAt(t.root, e.Key)
	old := t.users[principal]
	for _, n := range old.Networks {
		t.networks[n] = slices.DeleteFunc(t.networks[n], func(p string) bool { return p == principal })
		if len(t.networks[n]) == 0 {
			delete(t.networks, n)
		}
		t.bits.add(n.Bits(), -1)
	}
	delete(t.users, principal)
	if e.Deleted {
		return nil
	}
	u, err := ParseUser(t.root, e.KV)
	if err != nil {
		return err
	}
	t.users[principal] = u
	for _, n := range u.Networks {
		t.networks[n] = append(t.networks[n], principal)
		slices.Sort(t.networks[n])
		t.bits.add(n.Bits(), 1)
	}
	return nil
}

// Version rises with every change. A caller that keeps decisions reads it before it asks for them.
func (t *Table) Version() uint64 { return t.version.Load() }

// UsersChanged returns a channel that is closed at the next change of any user.
func (t *Table) UsersChanged() <-chan struct{} {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.usersChanged
}

// Key returns the cluster key, or nil.
func (t *Table) Key() *Key {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.key
}

// decoySecret returns a secret for made-up salts. With a cluster key it is the same on all daemons.
func (t *Table) decoySecret() []byte {
	if k := t.Key(); k != nil {
		return k.private.Seed()
	}
	return t.secret
}

// User returns a user. The caller must not change its networks or credentials.
func (t *Table) User(name string) (User, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	u, ok := t.users[UserPrefix+name]
	return u, ok
}

// Users returns all users by name.
func (t *Table) Users() []User {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.SortedFunc(maps.Values(t.users), func(a, b User) int { return cmp.Compare(a.Name, b.Name) })
}

// ACLs returns the ACLs that match, by resource and principal. A nil function matches all.
func (t *Table) ACLs(match func(ACL) bool) []Entry {
	t.mu.RLock()
	all := slices.Collect(maps.Values(t.acls))
	t.mu.RUnlock()
	var found []Entry
	for _, e := range all {
		if match == nil || match(e.ACL) {
			found = append(found, *e)
		}
	}
	slices.SortFunc(found, func(a, b Entry) int {
		return cmp.Or(cmp.Compare(a.Type, b.Type), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Principal, b.Principal),
			cmp.Compare(a.Operation, b.Operation), cmp.Compare(a.Key, b.Key))
	})
	return found
}

// Grants returns the ACLs that allow something to a user by its name.
func (t *Table) Grants(user string) []Entry {
	principal := UserPrefix + user
	return t.ACLs(func(a ACL) bool { return a.Principal == principal && !a.Deny })
}

// Len returns the numbers of users and of ACLs.
func (t *Table) Len() (users, acls int) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return len(t.users), len(t.acls)
}

// Unreadable returns the error of each record that cannot be parsed, by its key.
func (t *Table) Unreadable() map[string]error {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return maps.Clone(t.unreadable)
}
