package registry_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

var foreignKeys = []string{"/admin/password", "/brokers/mqtt", "/cluster/nodes/1", "/config/app/password", "/coordination/leader",
	"/jobs/partition_0", "/registry/secrets/db", "/zookeeper/address"}

// sharedStore returns a store with a cluster at root, and with other programs' keys below that root.
func sharedStore(t *testing.T, root registry.Root) (st *memory.Store, own []string) {
	st = memory.New()
	put := func(key, value string) { txn(t, st, registry.Put(root.Key(key), []byte(value), 0)) }
	put("/zookeeper/stats/replaced", "{}") // of a node that was deleted
	put("/replaced", "secret")
	for _, key := range foreignKeys {
		put(key, "secret")
	}
	own = []string{"/app", "/app/a", "/app-b", "/cluster/id", "/consumers/g/offsets/t/1-0", "/zookeeper/stats/app", "/zookeeper/stats/app/a", "/zookeeper/stats/app-b"}
	for _, key := range own {
		put(key, "1")
	}
	put("/storm/clicks/partition_0", `{"offset":7,"partition":0,"topic":"t"}`)
	return st, slices.Sorted(slices.Values(append(own, "/storm/clicks/partition_0")))
}

func backUpKeys(t *testing.T, st registry.Store, root registry.Root) (file []byte, keys []string) {
	t.Helper()
	var b bytes.Buffer
	if _, err := registry.Backup(t.Context(), st, root, &b); err != nil {
		t.Fatal(err)
	}
	_, kvs, err := registry.ReadBackup("", bytes.NewReader(b.Bytes()))
	if err != nil {
		t.Fatal(err)
	}
	for _, kv := range kvs {
		keys = append(keys, kv.Key)
	}
	slices.Sort(keys)
	return b.Bytes(), keys
}

func TestBackupLeavesOutOtherProgramsKeys(t *testing.T) {
	st, own := sharedStore(t, "")
	if _, got := backUpKeys(t, st, ""); !slices.Equal(got, own) {
		t.Errorf("the backup has %q, want %q", got, own)
	}
	st, own = sharedStore(t, "/muster")
	if _, got := backUpKeys(t, st, "/muster"); len(got) != len(own)+len(foreignKeys)+1 {
		t.Errorf("the backup of a root of its own has only %q", got)
	}
}

func TestRestoreLeavesOtherProgramsKeysAlone(t *testing.T) {
	source, own := sharedStore(t, "")
	file, _ := backUpKeys(t, source, "")
	restore := func(foreign ...string) (*memory.Store, error) {
		st := memory.New()
		for _, key := range foreign {
			txn(t, st, registry.Put(key, []byte("secret"), 0))
		}
		_, err := registry.RestoreOptions{AllowLowerTokens: true, Wait: registry.RecoveryWait{For: registry.NoWait}}.Restore(t.Context(), st, "", bytes.NewReader(file))
		for _, key := range foreign {
			if kv, _, _ := registry.GetKey(t.Context(), st, key); kv == nil || string(kv.Value) != "secret" {
				t.Errorf("the restore has changed %s to %v", key, kv)
			}
		}
		return st, err
	}
	st, err := restore(foreignKeys...)
	if err != nil {
		t.Fatal(err)
	}
	if _, got := backUpKeys(t, st, ""); !slices.Equal(got, own) {
		t.Errorf("after the restore, a backup has %q, want %q", got, own)
	}
	// The node's metadata would hand that key to the clients of the ZooKeeper port.
	if _, err := restore("/app/a"); !errors.Is(err, registry.ErrNotEmpty) {
		t.Errorf("with another program's key in place of a node: %v", err)
	}
}
