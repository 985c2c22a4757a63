package keys

import (
	"strconv"
	"strings"

	"github.com/muster-io/muster/registry"
)

// The keys below /zookeeper/ hold what ZooKeeper's protocol needs beyond the registry's own keys.
// These are their directories. In the first two, a node's path in the registry follows.
const (
	ZooKeeperNodesDir    = "nodes"    // nodes below /consumers that the registry has no key for, such as directories
	ZooKeeperStatsDir    = "stats"    // times, counters and ACLs
	ZooKeeperSessionsDir = "sessions" // a ZooKeeperSessionRecord for each lease
	ZooKeeperRefusalsDir = "refusals" // the owner keys that a session waits for, by group and lease
)

// ZooKeeperPrefix returns what all these keys begin with.
func ZooKeeperPrefix(root registry.Root) string { return root.Key("/zookeeper/") }

// ZooKeeperNode returns the key that stands in for key, which the registry does not define.
func ZooKeeperNode(root registry.Root, key string) string {
	return string(root) + "/zookeeper/" + ZooKeeperNodesDir + strings.TrimPrefix(key, string(root))
}

// ZooKeeperStat returns the key of the metadata of the node at key.
func ZooKeeperStat(root registry.Root, key string) string {
	return string(root) + "/zookeeper/" + ZooKeeperStatsDir + strings.TrimPrefix(key, string(root))
}

// A ZooKeeperACLEntry is an entry of the list "acl" in a node's metadata. A node without that list is open to all.
type ZooKeeperACLEntry struct {
	Perms  int32  `json:"perms"`
	Scheme string `json:"scheme"`
	ID     string `json:"id"`
}

// ZooKeeperSession returns the key of a session's record. A lease belongs to a ZooKeeper client
// exactly if this key exists. Its last revision fences the session's writes.
func ZooKeeperSession(root registry.Root, lease registry.LeaseID) string {
	return ZooKeeperPrefix(root) + ZooKeeperSessionsDir + "/" + strconv.FormatInt(int64(lease), 16)
}

// ZooKeeperSessionRecord is the value of a session key.
type ZooKeeperSessionRecord struct {
	Version   int32  `json:"version"`
	TimeoutMs int32  `json:"timeout_ms"`
	Password  string `json:"password_sha256"`
	Broker    int32  `json:"broker"` // the daemon that the client last connected to
	Host      string `json:"host"`   // the client's IP address
	// Closed is set just before the lease is revoked at the client's request.
	Closed bool `json:"closed,omitempty"`
}
