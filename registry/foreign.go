package registry

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
)

// ownNames lists the top directories that Muster uses, and Muster's names in each. Other programs like
// the same words, so a key such as /config/app is not Muster's. A name that is missing here is left out of
// the backups at the root "/", also by the earlier release during an upgrade. So a new kind of key
// should go below a name that is listed.
var ownNames = map[string][]string{
	"admin":   {"delete_topics"},
	"brokers": {"ids", "topics"},
	"cluster": {"agents", "audit", "backup_turn", "clients", "closed_logs", "committers", "cutover", "daemons", "group_fence", "groups_origin", "id", "kafka",
		"kept", "laxer", "losses", "opened_logs", "restored", "rotation"},
	"config":       {"groups", "topics"},
	"coordination": {"access", "access-progress"}, // and the internal topics
	"producer_ids": {"next"},
	"zookeeper":    {"nodes", "ports", "refusals", "sessions", "stats"},
}

// KeyBranch returns the beginning of a path that decides whether its key is Muster's own, and that answer. All
// keys below a branch share the answer. The path is relative to the root.
func KeyBranch(path string) (branch string, own bool) {
	rest, absolute := strings.CutPrefix(path, "/")
	if !absolute {
		return path, false
	}
	top, rest, hasMore := strings.Cut(rest, "/")
	names, shared := ownNames[top]
	if !shared || !hasMore {
		return path[:1+len(top)], top == "consumers" || path == "/restoring"
	}
	name, _, _ := strings.Cut(rest, "/")
	isInternalTopic := top == "coordination" && strings.HasPrefix(name, "__")
	return path[:2+len(top)+len(name)], isInternalTopic || slices.Contains(names, name)
}

// MayBeForeign reports whether IsForeign needs more than the key's name. Only the root "/" is shared with other programs.
func MayBeForeign(root Root, key string) bool {
	if root != "" {
		return false
	}
	_, own := KeyBranch(key)
	return !own
}

// EnrollmentsPath is the path of the keys in which the daemons enroll; see package daemons.
const EnrollmentsPath = "/cluster/daemons/"

// MayEmbedEtcd reports whether a daemon's enrollment does not say that its etcd is external. One such daemon
// keeps the foreign keys in the backups: workers may have their state in an embedded etcd, and nothing else backs that up.
func MayEmbedEtcd(enrollment []byte) bool {
	var daemon struct {
		ExternalEtcd bool `json:"external_etcd"`
	}
	return json.Unmarshal(enrollment, &daemon) != nil || !daemon.ExternalEtcd
}

// A ForeignCandidate is what IsForeign needs to know of a key.
type ForeignCandidate struct {
	Key     string
	Value   []byte // needed only if the key HasSpoutName
	Created int64  // the key's create revision
	// Described is the revision of the ZooKeeper port's metadata for the key's path, or 0.
	Described int64
}

// IsForeign reports whether a key belongs to another program: it is not Muster's own, and was not written through
// the ZooKeeper port. The port writes metadata with each node. Metadata that is older than the key is left from an
// earlier node. The offsets that "muster cutover copy-spout" writes have none, so they are known by their form.
func IsForeign(root Root, c ForeignCandidate) bool {
	return MayBeForeign(root, c.Key) && c.Described < c.Created && SpoutTopic(c.Key, c.Value) == ""
}

var spoutName = regexp.MustCompile(`^[\w.-]*partition_\d+$`)

// HasSpoutName reports whether a spout of Storm keeps a partition's offset under a name such as the last one in path.
func HasSpoutName(path string) bool {
	name := path[strings.LastIndexByte(path, '/')+1:]
	return strings.Contains(name, "partition_") && spoutName.MatchString(name)
}

// SpoutTopic returns the topic of a node that holds a spout's offset, and "" for any other node.
func SpoutTopic(path string, value []byte) string {
	if !HasSpoutName(path) {
		return ""
	}
	var record struct {
		Topic             string
		Partition, Offset *int64
	}
	if json.Unmarshal(value, &record) != nil || record.Partition == nil || record.Offset == nil {
		return ""
	}
	return record.Topic
}
