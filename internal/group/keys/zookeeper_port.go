package keys

import (
	"fmt"
	"strings"

	"github.com/muster-io/muster/registry"
)

// The keys below /zookeeper/ hold what ZooKeeper's protocol needs beyond the registry's own keys.
// These are their kinds, as the next path element. Nodes and Stats are followed by a node's path
// in the registry.
const (
	Nodes    = "nodes"    // nodes below /consumers that the registry has no key for, such as directories
	Stats    = "stats"    // times, counters and ACLs
	Sessions = "sessions" // a SessionRecord for each lease
	Refusals = "refusals" // the owner keys that a session waits for, by group and lease
)

// Prefix is what all these keys begin with.
func Prefix(root registry.Root) string { return root.Key("/zookeeper/") }

// Node returns the key that stands in for key, which the registry does not define.
func Node(root registry.Root, key string) string {
	return string(root) + "/zookeeper/" + Nodes + strings.TrimPrefix(key, string(root))
}

// Stat returns the key of the metadata of the node at key.
func Stat(root registry.Root, key string) string {
	return string(root) + "/zookeeper/" + Stats + strings.TrimPrefix(key, string(root))
}

// Session returns the key of a session's record. A lease belongs to a ZooKeeper client
// exactly if this key exists. Its last revision fences the session's writes.
func Session(root registry.Root, lease registry.LeaseID) string {
	return fmt.Sprintf("%s%s/%x", Prefix(root), Sessions, int64(lease))
}

// SessionRecord is the value of a Session key.
type SessionRecord struct {
	Version   int32  `json:"version"`
	TimeoutMs int32  `json:"timeout_ms"`
	Password  string `json:"password_sha256"`
	Broker    int32  `json:"broker"` // the daemon that the client last connected to
	Host      string `json:"host"`   // the client's IP address
	// Closed is set just before the lease is revoked at the client's request.
	Closed bool `json:"closed,omitempty"`
}
