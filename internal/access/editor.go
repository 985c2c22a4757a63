package access

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/muster-io/muster/registry"
)

// ErrLimit is wrapped by the error of a change that would exceed MaxUsers or MaxACLs.
var ErrLimit = errors.New("limit reached")

// An Editor changes users and ACLs in the registry. It checks limits against its Table, so
// concurrent changes may exceed them slightly.
type Editor struct {
	Store registry.Store
	Table *Table
	// CatchUp, if set, waits until the Table has reached a revision. Every change calls it.
	CatchUp func(ctx context.Context, revision int64) error
	// KeepsGrants leaves the grants of a deleted user to whoever has its name.
	KeepsGrants bool
}

// Sync waits until the Table has the changes that others have completed.
func (e *Editor) Sync(ctx context.Context) error {
	_, err := e.commit(ctx, registry.Txn{Then: []registry.Op{registry.Get(Prefix(e.Table.root))}})
	return err
}

// CreateACLs stores ACLs; it is no error if they exist. More than registry.MaxTxnOps take several
// transactions, the denies first.
func (e *Editor) CreateACLs(ctx context.Context, acls []ACL) error {
	entries := make([]Entry, len(acls))
	for i, a := range acls {
		if err := a.Validate(); err != nil {
			return err
		}
		entries[i] = Entry{Key: a.Path(e.Table.root), ACL: a}
	}
	entries = inSafeOrder(entries, true)
	if err := e.Table.checkRoom(entries); err != nil {
		return err
	}
	ops := make([]registry.Op, len(entries))
	for i, entry := range entries {
		value, err := registry.Encode(aclRecord{recordVersion, entry.ACL})
		if err != nil {
			return err
		}
		ops[i] = registry.Put(entry.Key, value, 0)
	}
	return e.commitAll(ctx, ops)
}

// DeleteACLs deletes ACLs, the denies last.
func (e *Editor) DeleteACLs(ctx context.Context, entries []Entry) error {
	var ops []registry.Op
	for _, entry := range inSafeOrder(entries, false) {
		ops = append(ops, registry.Delete(entry.Key))
	}
	return e.commitAll(ctx, ops)
}

// inSafeOrder drops repeated entries, and orders the rest so that a change that fails halfway
// allows nothing that was refused both before and after it.
func inSafeOrder(entries []Entry, deniesFirst bool) (ordered []Entry) {
	seen := map[string]bool{}
	for _, deny := range []bool{deniesFirst, !deniesFirst} {
		for _, entry := range entries {
			if entry.Deny == deny && !seen[entry.Key] {
				seen[entry.Key] = true
				ordered = append(ordered, entry)
			}
		}
	}
	return ordered
}

// ChangeUser creates, alters or deletes a user. change edits the stored user, or a new one that has
// only its name, and returns whether to keep it. It runs again if another writer was faster.
// An unreadable record counts as a user that exists and has only its name.
//
// A user is deleted with its grants. The end of a profile that could read the cluster key is recorded at KeyExposedPath.
func (e *Editor) ChangeUser(ctx context.Context, name string, change func(u *User, exists bool) (keep bool, err error)) error {
	key, err := UserPath(e.Table.root, name)
	if err != nil {
		return err
	}
	for {
		kv, _, err := registry.GetKey(ctx, e.Store, key)
		if err != nil {
			return fmt.Errorf("read user %q: %w", name, err)
		}
		u, unchanged := User{Name: name}, registry.Absent(key)
		if kv != nil {
			unchanged = registry.ModifiedAt(key, kv.ModRevision)
			if stored, err := ParseUser(e.Table.root, *kv); err == nil {
				u = stored
			}
		}
		couldReadKey := u.Administers()
		keep, err := change(&u, kv != nil)
		op := registry.Delete(key)
		if keep && err == nil {
			op, err = e.putUser(key, u)
		}
		if err != nil {
			return err
		}
		var ops []registry.Op
		if !keep && kv != nil && !e.KeepsGrants {
			for _, grant := range e.Table.Grants(name) {
				ops = append(ops, registry.Delete(grant.Key))
			}
		}
		if couldReadKey && !(keep && u.Administers()) {
			ops = append(ops, registry.Put(KeyExposedPath(e.Table.root), []byte(markValue), 0))
		}
		done, err := e.commitLast(ctx, unchanged, append(ops, op))
		if done || err != nil {
			return err
		}
	}
}

// commitLast runs ops while cond holds. If they need several transactions, the last one is full. So a
// change that fails halfway leaves a user with fewer grants, and never grants without their user.
func (e *Editor) commitLast(ctx context.Context, cond registry.Cond, ops []registry.Op) (done bool, err error) {
	for len(ops) > 0 {
		n := (len(ops)-1)%registry.MaxTxnOps + 1
		done, err = e.commit(ctx, registry.Txn{If: []registry.Cond{cond}, Then: ops[:n]})
		if !done {
			return false, err
		}
		ops = ops[n:]
	}
	return true, nil
}

func (e *Editor) putUser(key string, u User) (registry.Op, error) {
	if err := e.Table.checkUser(u); err != nil {
		return registry.Op{}, err
	}
	value, err := registry.Encode(recordOf(u))
	return registry.Put(key, value, 0), err
}

func (e *Editor) commitAll(ctx context.Context, ops []registry.Op) error {
	for chunk := range slices.Chunk(ops, registry.MaxTxnOps) {
		if _, err := e.commit(ctx, registry.Txn{Then: chunk}); err != nil {
			return err
		}
	}
	return nil
}

func (e *Editor) commit(ctx context.Context, txn registry.Txn) (succeeded bool, err error) {
	res, err := e.Store.Txn(ctx, txn)
	if err == nil && e.CatchUp != nil {
		err = e.CatchUp(ctx, res.Revision)
	}
	if err != nil {
		return false, fmt.Errorf("update users and ACLs: %w", err)
	}
	return res.Succeeded, nil
}

func (t *Table) checkRoom(entries []Entry) error {
	t.mu.RLock()
	defer t.mu.RUnlock()
	total := len(t.acls)
	for _, e := range entries {
		if t.acls[e.Key] == nil {
			total++
		}
	}
	if total > max(MaxACLs, len(t.acls)) {
		return fmt.Errorf("%w: a cluster has at most %d ACLs", ErrLimit, MaxACLs)
	}
	return nil
}

func (t *Table) checkUser(u User) error {
	t.mu.RLock()
	defer t.mu.RUnlock()
	principal := UserPrefix + u.Name
	if _, exists := t.users[principal]; !exists && len(t.users) >= MaxUsers {
		return fmt.Errorf("%w: a cluster has at most %d users", ErrLimit, MaxUsers)
	}
	for _, n := range u.Networks {
		if others := t.networks[n]; len(others) > 0 && !slices.Contains(others, principal) {
			return fmt.Errorf("network %s already belongs to %q", n, others[0])
		}
	}
	return u.Validate()
}
