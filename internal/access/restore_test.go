package access

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/restoretest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestRestoreGrantsLast(t *testing.T) {
	const root = registry.Root("/a")
	from, to, grants := memory.New(), memory.New(), map[string]bool{}
	editor := Editor{Store: from, Table: NewTable(root)}
	for i := range 200 {
		name, grant := fmt.Sprint(i), i%2 == 0
		acl := ACL{Principal: Everybody, Host: "*", Operation: Read, Resource: Topic(name), Deny: !grant}
		if err := editor.CreateACLs(t.Context(), []ACL{acl}); err != nil {
			t.Fatal(err)
		}
		if err := editor.ChangeUser(t.Context(), name, func(u *User, _ bool) (bool, error) { u.Super = grant; return true, nil }); err != nil {
			t.Fatal(err)
		}
		grants[acl.Path(root)], grants[UsersPrefix(root)+name] = grant, grant
	}
	_, err := from.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(ACLsPrefix(root)+"newer", []byte(`{"version":2}`), 0)}})
	must(t, err)
	var backup bytes.Buffer
	_, err = registry.Backup(t.Context(), from, root, &backup)
	must(t, err)
	if _, err := restoretest.Unguarded(t.Context(), to, root, &backup); err != nil {
		t.Fatal(err)
	}
	kvs, _, err := registry.List(t.Context(), to, root.Prefix(), 0)
	if err != nil || len(kvs) != 402 {
		t.Fatalf("restored %d keys: %v", len(kvs), err)
	}
	if kv, _, err := registry.GetKey(t.Context(), to, UnconfirmedPath(root)); err != nil || kv == nil {
		t.Errorf("the restored users need no confirmation: %v", err)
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
	text := `{"muster_backup":1,"root":"/","keys":2}` + "\n" + `{"key":"/a"}` + "\n" + `{"key":"` + KeyPath("") + `","value":"old"}` + "\n"
	text += fmt.Sprintf(`{"end":2,"sha256":"%x"}`, sha256.Sum256([]byte(text)))
	st := memory.New()
	_, err := restoretest.Unguarded(t.Context(), st, "", strings.NewReader(text))
	must(t, err)
	if kvs, _, err := registry.List(t.Context(), st, "/", 0); err != nil || len(kvs) != 1 {
		t.Errorf("restored %v: %v", kvs, err)
	}
	if _, kvs, err := registry.ReadBackup("", strings.NewReader(text)); err != nil || len(kvs) != 1 {
		t.Errorf("read %v: %v", kvs, err)
	}
}
