package extra

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/zkport/zkpath"
	"github.com/muster-io/muster/registry"
)

// A mark says what the last copy to Muster has seen.
type mark struct {
	Version int32 `json:"version"`
	Zxid    int64 `json:"zxid,string"`
	// Sum is that of the value of the group's own node, whose zxid the daemons raise themselves.
	Sum string `json:"sum,omitempty"`
}

func sumOf(value []byte) string { return fmt.Sprintf("%x", sha256.Sum256(value)) }

// times is the part of a node's metadata at the port that a copy keeps.
type times struct {
	Ctime int64 `json:"ctime"`
	Mtime int64 `json:"mtime"`
	Null  bool  `json:"null,omitempty"`
}

// Copies is what Muster has of a group's extra nodes.
type Copies struct {
	root    registry.Root
	markKey string
	mark    mark
	stored  map[string]registry.KV // the mark, the nodes and their metadata
}

// ReadCopies reads them from the registry.
func ReadCopies(ctx context.Context, st registry.Store, root registry.Root, group string) (*Copies, error) {
	dir := strings.TrimSuffix(root.Group(group).Prefix(), "/")
	c := &Copies{root: root, markKey: cutover.In(root).Extra(group), stored: map[string]registry.KV{}}
	node, stat := keys.ZooKeeperNode(root, dir), keys.ZooKeeperStat(root, dir)
	res, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get(c.markKey), registry.Get(node), registry.Get(stat),
		{Kind: registry.OpGet, Key: node + "/", Prefix: true}, {Kind: registry.OpGet, Key: stat + "/", Prefix: true}}})
	if err != nil {
		return nil, fmt.Errorf("read the nodes of group %s: %w", safetext.Name(group), err)
	}
	for _, item := range res.Items {
		for _, kv := range item.KVs {
			c.stored[kv.Key] = kv
		}
	}
	_ = json.Unmarshal(c.stored[c.markKey].Value, &c.mark) // without it, nothing has been copied
	return c, nil
}

func (c *Copies) hasSeen(n Node) bool {
	if len(below(n.Path)) == 0 {
		return sumOf(n.Value) == c.mark.Sum
	}
	return n.Stat.Mzxid <= c.mark.Zxid
}

// Unseen returns the nodes that were written since the last copy. c may be nil.
func (c *Copies) Unseen(nodes []Node) []Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool { return c != nil && c.hasSeen(n) })
}

// isNewer reports whether a node counts in place of Muster's. Clocks decide only if both sides have written it.
func (c *Copies) isNewer(n Node) bool {
	at := portPath(c.root, n.Path)
	here := c.stored[keys.ZooKeeperNode(c.root, at)]
	var written times
	_ = json.Unmarshal(c.stored[keys.ZooKeeperStat(c.root, at)].Value, &written) // a tool's write has no time
	untouched := len(here.Value) == 0 || here.ModRevision <= c.stored[c.markKey].ModRevision
	return !c.hasSeen(n) && (untouched || written.Mtime < n.Stat.Mtime)
}

func (c *Copies) putMark(m mark) registry.Txn {
	m.Version = 1
	return registry.Txn{Then: []registry.Op{cutover.Put(c.markKey, m, 0)}}
}

// Take returns the transactions that copy nodes to Muster, in their order. acls has the ACLs of the Unseen ones, by path.
func (c *Copies) Take(nodes []Node, acls map[string]ACL) (txns []registry.Txn) {
	const txnBytes = 256 << 10
	seen, size := c.mark, 0
	for _, n := range nodes {
		if len(below(n.Path)) == 0 {
			seen.Sum = sumOf(n.Value)
		} else {
			seen.Zxid = max(seen.Zxid, n.Stat.Mzxid)
		}
		if !c.isNewer(n) {
			continue
		}
		if len(txns) == 0 || size > txnBytes || len(txns[len(txns)-1].Then) >= registry.MaxNested {
			txns, size = append(txns, registry.Txn{}), 0
		}
		txn, at := &txns[len(txns)-1], portPath(c.root, n.Path)
		key := keys.ZooKeeperNode(c.root, at)
		stat, kept := c.statOf(at, c.stored[key])
		kept.ACL = acls[n.Path].Over(kept.ACL, kept.Version)
		metadata, _ := json.Marshal(struct { // cannot fail
			times
			protection
		}{times{n.Stat.Ctime, n.Stat.Mtime, n.Value == nil}, kept})
		txn.If = append(txn.If, registry.ModifiedAt(key, c.stored[key].ModRevision), registry.ModifiedAt(stat.Key, stat.ModRevision))
		txn.Then = append(txn.Then, registry.Put(key, n.Value, 0), registry.Put(stat.Key, metadata, 0))
		size += 4*len(key) + len(n.Value) + len(metadata)
	}
	if seen != c.mark {
		txns = append(txns, c.putMark(seen))
	}
	return txns
}

// Nodes returns Muster's persistent extra nodes, sorted by path. They have no Stat.
func (c *Copies) Nodes() (nodes []Node) {
	for _, key := range slices.Sorted(maps.Keys(c.stored)) {
		rest, isNode := strings.CutPrefix(key, keys.ZooKeeperNode(c.root, c.root.Groups()))
		wirePath := "/consumers"
		for element := range strings.SplitSeq(rest, "/") {
			wirePath += "/" + zkpath.WireName(element)
		}
		if kv := c.stored[key]; isNode && kv.Lease == 0 && isExtra(wirePath, kv.Value) {
			nodes = append(nodes, Node{Path: wirePath, Value: kv.Value})
		}
	}
	return nodes
}

// Return copies Muster's nodes to the old ZooKeeper, by one write each. The transaction that it returns
// makes the next take copy all of them again.
func (c *Copies) Return(old oldzk.Reader, write func(oldzk.Op) error) (registry.Txn, error) {
	var create func(wirePath string, value []byte) error
	create = func(wirePath string, value []byte) error {
		parent := wirePath[:strings.LastIndexByte(wirePath, '/')]
		_, _, err := old.Get(parent)
		if errors.Is(err, zk.ErrNoNode) && parent != "" {
			err = create(parent, nil)
		}
		if err != nil {
			return err
		}
		return write(oldzk.Op{Kind: oldzk.Create, Path: wirePath, Value: value})
	}
	for _, n := range c.Nodes() {
		there, err := oldzk.Read(old, n.Path)
		switch {
		case err == nil && !there.Exists():
			err = create(n.Path, n.Value)
		case err != nil || bytes.Equal(there.Value, n.Value):
		case len(there.Value) == 0 || !c.isNewer(there):
			err = write(oldzk.Op{Kind: oldzk.Set, Path: n.Path, Value: n.Value})
		}
		if err != nil {
			return registry.Txn{}, err
		}
	}
	return c.putMark(mark{}), nil
}
