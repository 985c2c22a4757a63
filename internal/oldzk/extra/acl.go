package extra

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/registry"
)

// An ACL is that of a node, as the ZooKeeper port stores it. An empty one is open to all.
type ACL []keys.ZooKeeperACLEntry

// ReadACL reads the ACL of a node in the old ZooKeeper.
func ReadACL(r oldzk.Reader, path string) (acl ACL, _ error) {
	entries, err := r.ACL(path)
	if err != nil || slices.Contains(entries, zk.WorldACL(zk.PermAll)[0]) {
		return nil, err
	}
	for _, e := range entries {
		acl = append(acl, keys.ZooKeeperACLEntry(e))
	}
	return acl, nil
}

// ReadACLs returns the ACLs of those nodes that exist, by path.
func ReadACLs(r oldzk.Reader, paths []string) (map[string]ACL, error) {
	var mu sync.Mutex
	acls := map[string]ACL{}
	err := oldzk.Each(len(paths), func(i int) error {
		acl, err := ReadACL(r, paths[i])
		if errors.Is(err, zk.ErrNoNode) {
			return nil
		}
		mu.Lock()
		defer mu.Unlock()
		acls[paths[i]] = acl
		return err
	})
	return acls, err
}

// LocksOut reports whether the ACL names somebody whom the port cannot recognize.
func (acl ACL) LocksOut() bool {
	return slices.ContainsFunc(acl, func(e keys.ZooKeeperACLEntry) bool {
		return !slices.Contains([]string{"world", "digest", "ip"}, e.Scheme) || oldzk.IsMasked(zk.ACL(e))
	})
}

// Over returns the ACL that counts for a node which has acl in the old ZooKeeper, and here at Muster. What a client
// has set at Muster stays. An ACL that locks users out has come from an earlier take, and the next one must be able to mend it.
func (acl ACL) Over(here ACL, version int32) ACL {
	if version == 0 && (len(here) == 0 || here.LocksOut()) {
		return acl
	}
	return here
}

// protection is the part of a node's metadata that has its ACL.
type protection struct {
	ACL     ACL   `json:"acl,omitempty"`
	Version int32 `json:"aversion,omitempty"`
}

// statOf returns the metadata of the node at a path of the port, which has the given key. Its value is
// empty if it is left from an earlier node.
func (c *Copies) statOf(at string, key registry.KV) (stat registry.KV, p protection) {
	stat = c.stored[keys.ZooKeeperStat(c.root, at)]
	stat.Key = keys.ZooKeeperStat(c.root, at)
	if key.CreateRevision == 0 || stat.ModRevision < key.CreateRevision {
		stat.Value = nil
	}
	_ = json.Unmarshal(stat.Value, &p) // unreadable metadata has no ACL
	return stat, p
}

// KeepACLs returns a transaction for each node whose ACL at Muster must change. offsets has the keys of the
// offset nodes by their old path; one without a key is skipped. Any other node that Muster lacks is created empty.
func (c *Copies) KeepACLs(acls map[string]ACL, offsets map[string]registry.KV, nowMs int64) (txns []registry.Txn) {
	for _, path := range slices.Sorted(maps.Keys(acls)) {
		at := portPath(c.root, path)
		key, isOffset := offsets[path]
		if isOffset {
			at = key.Key
		} else {
			key = c.stored[keys.ZooKeeperNode(c.root, at)]
			key.Key = keys.ZooKeeperNode(c.root, at)
		}
		stat, here := c.statOf(at, key)
		want := acls[path].Over(here.ACL, here.Version)
		// A node outside Kafka's layout that is missing here was deleted here.
		gone := key.CreateRevision == 0 && (isOffset || !isDirectory(path))
		if gone || key.Lease != 0 || slices.Equal(want, here.ACL) {
			continue
		}
		var fields map[string]any
		decoder := json.NewDecoder(strings.NewReader(string(stat.Value)))
		decoder.UseNumber() // a session's id does not fit a float
		if decoder.Decode(&fields) != nil || fields == nil {
			fields = map[string]any{"ctime": nowMs, "mtime": nowMs, "null": key.CreateRevision == 0}
		}
		fields["acl"] = want
		value, _ := json.Marshal(fields) // it has come from JSON
		txn := registry.Txn{If: []registry.Cond{registry.CreatedAt(key.Key, key.CreateRevision), registry.ModifiedAt(stat.Key, stat.ModRevision)}}
		if key.CreateRevision == 0 {
			txn.Then = append(txn.Then, registry.Put(key.Key, nil, 0))
		}
		txn.Then = append(txn.Then, registry.Put(stat.Key, value, 0))
		txns = append(txns, txn)
	}
	return txns
}

// isDirectory reports whether a path is a group's, or that of a directory of Kafka's layout in it.
func isDirectory(wirePath string) bool {
	names := below(wirePath)
	return len(names) == 0 || isClaims(names) || names[0] == "offsets"
}
