package registry

import (
	"encoding/json"
	"slices"
	"strings"
)

// These paths belong to package access, which cannot be imported here because it imports this
// package. They are matched at any depth, because a root may hold the roots of other clusters.
const accessPath, clusterKeyPath = "/coordination/access/", "/coordination/access/key"

// unconfirmedPath is access.UnconfirmedPath.
const unconfirmedPath = "/coordination/access-progress/unconfirmed"

// markUnconfirmed adds the key that asks an operator to review the backup's users and ACLs, if it has any.
func (b *backup) markUnconfirmed() {
	isUserOrACL := func(key string) bool {
		return strings.HasPrefix(key, accessPath+"users/") || strings.HasPrefix(key, accessPath+"acls/")
	}
	if _, marked := b.values[unconfirmedPath]; !marked && slices.ContainsFunc(b.keys, isUserOrACL) {
		b.keys = slices.Insert(b.keys, 0, unconfirmedPath)
		b.values[unconfirmedPath] = []byte(`{"version":1}`)
	}
}

func isClusterKey(key string) bool { return strings.HasSuffix(key, clusterKeyPath) }

// showsViewer reports whether a record is a user or the cluster key as etcd shows it to a viewer.
func showsViewer(kv KV) bool {
	var rec struct {
		Cluster []byte
		Hidden  bool
	}
	return strings.Contains(kv.Key, accessPath) && json.Unmarshal(kv.Value, &rec) == nil && (rec.Cluster != nil || rec.Hidden)
}

// grantsRights reports whether a record is an ACL that allows, or a super user.
func grantsRights(key string, value []byte) bool {
	var rec struct {
		Version     int
		Deny, Super bool
	}
	if !strings.Contains(key, accessPath) || json.Unmarshal(value, &rec) != nil || rec.Version != 1 {
		return false
	}
	return rec.Super || strings.Contains(key, accessPath+"acls/") && !rec.Deny
}
