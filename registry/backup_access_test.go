package registry_test

import (
	"crypto/sha256"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestRestoreGrantsLast(t *testing.T) {
	const root = registry.Root("/a")
	from, to, grants := memory.New(), memory.New(), map[string]bool{}
	editor := access.Editor{Store: from, Table: access.NewTable(root)}
	for i := range 200 {
		name, grant := fmt.Sprint(i), i%2 == 0
		acl := access.ACL{Principal: access.Everybody, Host: "*", Operation: access.Read, Resource: access.Topic(name), Deny: !grant}
		if err := editor.CreateACLs(t.Context(), []access.ACL{acl}); err != nil {
			t.Fatal(err)
		}
		if err := editor.ChangeUser(t.Context(), name, func(u *access.User, _ bool) (bool, error) { u.Super = grant; return true, nil }); err != nil {
			t.Fatal(err)
		}
		grants[acl.Path(root)], grants[access.UsersPrefix(root)+name] = grant, grant
	}
	txn(t, from, registry.Put(access.ACLsPrefix(root)+"newer", []byte(`{"version":2}`), 0))
	if _, err := registry.Restore(t.Context(), to, root, strings.NewReader(backUp(t, from, root))); err != nil {
		t.Fatal(err)
	}
	kvs, _, err := registry.List(t.Context(), to, root.Prefix(), 0)
	if err != nil || len(kvs) != 401 {
		t.Fatalf("restored %d keys: %v", len(kvs), err)
	}
	lastOther, firstGrant := int64(0), int64(math.MaxInt64)
	for _, kv := range kvs {
		if grants[kv.Key] {
			firstGrant = min(firstGrant, kv.ModRevision)
		} else {
			lastOther = max(lastOther, kv.ModRevision)
		}
	}
	if firstGrant < lastOther {
		t.Errorf("rights were granted at revision %d, and still limited at %d", firstGrant, lastOther)
	}
}

func TestRestoreIgnoresTheKeyOfAnOlderBackup(t *testing.T) {
	text := `{"muster_backup":1,"root":"/","keys":2}` + "\n" + `{"key":"/a"}` + "\n" + `{"key":"` + access.KeyPath("") + `","value":"old"}` + "\n"
	text += fmt.Sprintf(`{"end":2,"sha256":"%x"}`, sha256.Sum256([]byte(text)))
	st := memory.New()
	if _, err := registry.Restore(t.Context(), st, "", strings.NewReader(text)); err != nil || len(listed(t, st, "")) != 1 {
		t.Errorf("restored %v: %v", listed(t, st, ""), err)
	}
	if _, kvs, err := registry.ReadBackup("", strings.NewReader(text)); err != nil || len(kvs) != 1 {
		t.Errorf("read %v: %v", kvs, err)
	}
}
