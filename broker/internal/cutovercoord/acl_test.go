package cutovercoord_test

import (
	"strings"
	"testing"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/group/cutover"
	groupkeys "github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// wantACL checks the metadata of a node at the ZooKeeper port. An empty id stands for an open node.
func (w *world) wantACL(path, id string) {
	w.t.Helper()
	key, stat := w.get(path), w.get(groupkeys.ZooKeeperStat(root, path))
	if key.Key == "" {
		key = w.get(groupkeys.ZooKeeperNode(root, path))
	}
	isValid := key.Key != "" && stat.ModRevision >= key.CreateRevision
	if hasACL := strings.Contains(string(stat.Value), `"scheme"`); hasACL != (id != "") || hasACL && (!isValid || !strings.Contains(string(stat.Value), id)) {
		w.t.Errorf("%s has the metadata %s (valid: %v), want an ACL for %q", path, stat.Value, isValid, id)
	}
}

func TestTakeKeepsACLs(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		const state, legacy = groupPath + "/state", groupPath + "/legacy"
		closed, offset := zk.DigestACL(zk.PermAll, "app", "secret"), keys.Offset(partition(0))
		w.do(func() {
			for _, path := range []string{offsetPath(0), offsetPath(1), state, legacy, groupPath + "/open"} {
				w.old.put(path, "5", 0)
			}
			w.old.put(groupPath+"/ids", "", 0)
			w.old.acls = map[string][]zk.ACL{state: closed, offsetPath(0): closed, groupPath + "/ids": closed, groupPath + "/offsets/orders": closed,
				legacy: {{Perms: zk.PermAll, Scheme: "sasl", ID: "kerberos"}}}
		})
		w.wantRefusal(cutover.ActionTake, "")
		for _, path := range []string{state, offset, groupPath + "/ids", groupPath + "/offsets/orders"} {
			w.wantACL(path, closed[0].ID)
		}
		w.wantACL(groupPath+"/open", "")
		w.wantACL(legacy, "kerberos")

		// Another take mends an ACL that no client of the port can meet, and opens nothing else.
		w.do(func() {
			w.txn(nil, registry.Put(groupkeys.ZooKeeperStat(root, groupPath+"/open"), []byte(`{"aversion":1,"acl":[{"perms":1,"scheme":"ip","id":"10.0.0.1"}]}`), 0))
			w.old.acls = nil
			w.old.put(state, "6", 0)
			w.old.put(groupPath+"/open", "6", 0)
		})
		w.wantRefusal(cutover.ActionTake, "")
		w.wantACL(legacy, "")
		w.wantACL(state, closed[0].ID)
		w.wantACL(groupPath+"/open", "10.0.0.1")
	})
}

// The old ZooKeeper has only the nodes that Muster has created there, with the ACL of /consumers.
func TestNewGroupGetsNoACL(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.do(func() {
			for path := range w.old.nodes {
				if strings.HasPrefix(path, groupPath) {
					w.old.delete(path)
				}
			}
			w.old.acls = map[string][]zk.ACL{groupPath: zk.DigestACL(zk.PermAll, "admin", "secret")}
		})
		w.wantRefusal(cutover.ActionTake, "")
		w.wantRefusal(cutover.ActionTake, "")
		w.wantACL(groupPath, "")
	})
}
