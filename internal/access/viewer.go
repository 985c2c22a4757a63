package access

import (
	"regexp"
	"strings"

	"github.com/muster-io/muster/registry"
)

// A viewer is a process that may read the registry, but not change it. etcd gives it the records as
// ForViewer returns them. In place of the cluster key it so gets the viewers' key, with which it logs in
// to the daemons as ViewerPrincipal. It needs no password, and a rotation replaces both keys.

// ViewerUser is the principal whose denies keep the records of a topic from viewers.
const ViewerUser = UserPrefix + "viewer"

// zooKeeperStats has the ACLs of ZooKeeper nodes. Package keys cannot be imported here.
const zooKeeperStats = "/zookeeper/stats/"

var zooKeeperDigest = regexp.MustCompile(`("scheme":"digest","id":"(?:[^:"\\]|\\.)*:)(?:[^"\\]|\\.)*`)

// MayHaveSecret reports whether ForViewer may change the value of a key, below any root.
func MayHaveSecret(key string) bool {
	return strings.Contains(key, Prefix("")) || strings.Contains(key, zooKeeperStats)
}

// ForViewer returns the value of a key without secrets. Unlike that of Redact, the result can be
// parsed like the original.
func ForViewer(kv registry.KV) []byte {
	before, _, found := strings.Cut(kv.Key, Prefix(""))
	switch {
	case !MayHaveSecret(kv.Key) || len(kv.Value) == 0:
		return kv.Value
	case !found:
		return zooKeeperDigest.ReplaceAll(kv.Value, []byte("${1}x"))
	}
	value, _ := registry.Encode(viewersPart(registry.Root(before), kv)) // after an error, the viewer gets nothing
	return value
}

func viewersPart(root registry.Root, kv registry.KV) any {
	switch {
	case kv.Key == KeyPath(root):
		if k, err := ParseKey(kv); err == nil {
			return keyRecord{Version: recordVersion, Seed: k.viewerSeed(), Cluster: k.cluster}
		}
	case strings.HasPrefix(kv.Key, UsersPrefix(root)):
		if u, err := ParseUser(root, kv); err == nil {
			for m, c := range u.Credentials {
				blank := make([]byte, len(c.StoredKey)) // no password has this hash
				u.Credentials[m] = Credential{Salt: blank, Iterations: c.Iterations, StoredKey: blank, ServerKey: blank}
			}
			return struct {
				userRecord
				Hidden bool `json:"hidden"` // keeps the record out of a backup
			}{recordOf(u), true}
		}
	}
	return publicPart(root, kv)
}

// decideForViewer allows what changes nothing. No ACL can grant a viewer more. The caller holds t.mu.
func (t *Table) decideForViewer(c Client, op Operation, r Resource) Decision {
	d := Decision{Principal: c.Principal, Allowed: op == Describe || op == DescribeConfigs}
	if op == Read && r.Type == TypeTopic {
		d.Unreadable = t.brokenACLs > 0
		for _, who := range [...]string{ViewerUser, c.Principal} {
			if e := t.deciding(who, c.Address, op, r, false); e != nil && e.Deny {
				d.ACL = e
			}
		}
		d.Allowed = !d.Unreadable && d.ACL == nil
	}
	return d
}
