package access

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// breakingStore fails the writes after the first few.
type breakingStore struct {
	registry.Store
	writes int
}

func (s *breakingStore) Txn(ctx context.Context, txn registry.Txn) (registry.TxnResult, error) {
	if slices.ContainsFunc(txn.Then, func(op registry.Op) bool { return op.Kind == registry.OpDelete }) {
		if s.writes == 0 {
			return registry.TxnResult{}, errors.New("broken")
		}
		s.writes--
	}
	return s.Store.Txn(ctx, txn)
}

func TestNoGrantOutlastsItsUser(t *testing.T) {
	st := memory.New()
	load := func() *Table {
		table, err := Load(t.Context(), st, "")
		must(t, err)
		return table
	}
	acls := []ACL{{Principal: "User:ex", Host: "*", Operation: Read, Resource: Topic("secret"), Deny: true}, {Principal: Everybody, Host: "*", Operation: Read, Resource: Topic("news")}}
	for i := range 2 * registry.MaxTxnOps {
		acls = append(acls, ACL{Principal: "User:ex", Host: "*", Operation: Read, Resource: Topic(fmt.Sprint(i))})
	}
	editor := Editor{Store: st, Table: load()}
	must(t, editor.CreateACLs(t.Context(), acls))
	must(t, editor.ChangeUser(t.Context(), "ex", func(*User, bool) (bool, error) { return true, nil }))
	for failures := 0; ; failures++ {
		editor := Editor{Store: &breakingStore{st, 1}, Table: load()}
		err := editor.ChangeUser(t.Context(), "ex", func(*User, bool) (bool, error) { return false, nil })
		users, acls := load().Len()
		if err == nil && (users != 0 || acls != 2 || failures == 0) || err != nil && (users != 1 || failures > 2) {
			t.Fatalf("after %d failures: %d users, %d ACLs, %v", failures, users, acls, err)
		}
		if err == nil {
			return
		}
	}
}

func TestOnlyTheLatestRevocationsAreRemembered(t *testing.T) {
	editor := Editor{Store: memory.New(), Table: NewTable("")}
	for i := range MaxRevocations + 1 {
		must(t, editor.Remember(t.Context(), DeletionOf(fmt.Sprint(i))))
	}
	for name, want := range map[string]bool{"0": false, "1": true, fmt.Sprint(MaxRevocations): true} {
		if got, err := editor.Remembers(t.Context(), DeletionOf(name)); got != want || err != nil {
			t.Errorf("user %s: %t, %v", name, got, err)
		}
	}
}

func TestNewKeyDoesNotSettleALaterExposure(t *testing.T) {
	st := memory.New()
	editor := Editor{Store: st, Table: NewTable("")}
	readExposure := func() *registry.KV {
		kv, _, err := registry.GetKey(t.Context(), st, KeyExposedPath(""))
		must(t, err)
		return kv
	}
	expose := func() *registry.KV {
		for _, profile := range []*Profile{{ID: "A"}, nil} {
			must(t, editor.ChangeUser(t.Context(), "ann", func(u *User, _ bool) (bool, error) {
				u.Super, u.Profile = true, profile
				return true, nil
			}))
		}
		return readExposure()
	}
	first, second := expose(), expose()
	for _, exposed := range []*registry.KV{first, second} {
		_, err := ReplaceKey(t.Context(), st, "", exposed)
		if left := readExposure() != nil; err != nil || left != (exposed == first) {
			t.Errorf("the exposure at revision %d is left: %t, %v", exposed.ModRevision, left, err)
		}
	}
}

func TestRestorePrefersANewerCopyOfItsCluster(t *testing.T) {
	const root = registry.Root("/a")
	id := registry.KV{Key: root.ClusterID(), Value: []byte("ours")}
	records := []registry.KV{{Key: KeyPath(root), Value: []byte("seed")}, {Key: Prefix(root) + "mode"}, {Key: UsersPrefix(root) + "new"}}
	file := func(cluster string, revision int64) string {
		data, err := NewCopy(root, registry.KV{Value: []byte(cluster)}, revision, slices.Values(records)).Encode()
		if err != nil || strings.Contains(string(data), `"key"`) {
			t.Fatalf("the copy is %s: %v", data, err)
		}
		return string(data)
	}
	for _, c := range []struct{ file, want, says string }{
		{file("ours", 11), "mode users/new", "revision 11 is newer"},
		{file("ours", 10), "users/old", "is not newer"},
		{file("theirs", 11), "users/old", "another cluster"},
		{"", "users/old", "there is no"},
		{file("ours", 11)[:40], "", "invalid JSON"},
		{`{"version":2}`, "", "unknown version 2"},
		{`{"version":1,"cluster_id":"ours","revision":11}`, "", "lacks"},
	} {
		dir := t.TempDir()
		if c.file != "" {
			must(t, os.WriteFile(filepath.Join(dir, CopyFile), []byte(c.file), 0o600))
		}
		kvs, text, err := PreferCopy(dir, root, registry.BackupHeader{Revision: 10}, []registry.KV{id, {Key: UsersPrefix(root) + "old"}})
		var names []string
		for _, kv := range kvs {
			if name, ok := strings.CutPrefix(kv.Key, Prefix(root)); ok {
				names = append(names, name)
			}
		}
		if got := strings.Join(names, " "); got != c.want || !strings.Contains(fmt.Sprint(text, err), c.says) {
			t.Errorf("with the copy %s: %q, %q, %v", c.file, got, text, err)
		}
	}
}
