package zookeeper

import (
	"bytes"
	"cmp"
	"encoding/json"
	"strconv"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// metadata is the value of a keys.Stat key: what a node has and an etcd key lacks.
type metadata struct {
	Ctime int64 `json:"ctime"`
	Mtime int64 `json:"mtime"`
	Null  bool  `json:"null,omitempty"` // the data is null, not empty
	// MergedWrites counts the writes that shared a put with another: a transaction can put
	// a key only once.
	MergedWrites int64      `json:"merged_writes,omitempty"`
	Creations    int64      `json:"creations,omitempty"` // of children
	ACLVersion   int32      `json:"aversion,omitempty"`
	ACL          []aclEntry `json:"acl,omitempty"`
	Container    bool       `json:"container,omitempty"`
	TTLMs        int64      `json:"ttl_ms,omitempty"`
	Name         string     `json:"name,omitempty"`       // of a partition that was written as <broker>-<number>
	Position     *string    `json:"position,omitempty"`   // of an offset node; see positions.go
	Serialized   bool       `json:"serialized,omitempty"` // likewise; see deserialize
	keys.Mark               // likewise
}

// Most nodes have only their times. Every commit writes and reads those, so they bypass package json.
const ctimeField, mtimeField = `{"ctime":`, `,"mtime":`

func (m metadata) encode() []byte {
	if m.Null || m.Container || m.MergedWrites|m.Creations|m.TTLMs != 0 || m.ACLVersion != 0 || len(m.ACL) > 0 || m.Name != "" || m.Position != nil ||
		m.Writer != 0 || m.Serialized {
		b, _ := json.Marshal(m) // cannot fail
		return b
	}
	b := strconv.AppendInt(append(make([]byte, 0, 48), ctimeField...), m.Ctime, 10)
	return append(strconv.AppendInt(append(b, mtimeField...), m.Mtime, 10), '}')
}

// decodeMetadata gives what is unreadable its default.
func decodeMetadata(b []byte) metadata {
	if times, ok := bytes.CutPrefix(b, []byte(ctimeField)); ok && b[len(b)-1] == '}' {
		first, second, _ := bytes.Cut(times[:len(times)-1], []byte(mtimeField))
		ctime, err1 := strconv.ParseInt(string(first), 10, 64)
		mtime, err2 := strconv.ParseInt(string(second), 10, 64)
		if err1 == nil && err2 == nil {
			return metadata{Ctime: ctime, Mtime: mtime}
		}
	}
	var m metadata
	_ = json.Unmarshal(b, &m)
	return m
}

// A znode is a copy of a node, as clients see it.
type znode struct {
	path       string
	exists     bool
	fixed      bool
	data       []byte
	lease      registry.LeaseID
	puts       int64 // 0 if the node has no key
	children   int
	inert      bool // see inert.go
	positioned bool // data is the Position

	czxid, mzxid, pzxid int64
	metadata
}

// version wraps around, as ZooKeeper's does.
func (z znode) version() int32 { return int32(max(z.puts-1, 0) + z.MergedWrites) }

func (z znode) hasVersion(v int32) bool { return v == anyVersion || v == z.version() }

// childVersion counts creations and deletions. It derives the latter, because the expiry
// of a lease cannot update a counter.
func (z znode) childVersion() int32 { return int32(2*z.Creations - int64(z.children)) }

// implied reports whether the node would vanish with its last child.
func (z znode) implied() bool { return z.exists && !z.fixed && z.puts == 0 }

// expired reports whether a container or a node with a TTL is due for deletion.
func (z znode) expired(nowMs int64) bool {
	return z.children == 0 && (z.Container && z.Creations > 0 || z.TTLMs > 0 && nowMs-z.Mtime > z.TTLMs)
}

func (t *tree) znode(path string) znode {
	n := t.nodes[path]
	if n == nil || !n.linked {
		return znode{path: path}
	}
	z := znode{path: path, exists: true, fixed: n.fixed, lease: n.kv.Lease, puts: n.kv.Version, children: len(n.children),
		czxid: n.czxid, mzxid: cmp.Or(n.kv.ModRevision, n.czxid), pzxid: max(n.pzxid, n.czxid),
		metadata: metadata{Ctime: n.firstSeenMs, Mtime: n.lastSeenMs, Null: !n.stored()}}
	z.inert = n.inert
	value := n.kv.Value
	if n.fixed && !n.stored() {
		value = t.showController(&z)
	}
	// Other writers ignore the metadata, so it may describe an earlier key or value.
	if s, ok := t.stats[path]; ok && (n.fixed || n.stored() && s.revision >= n.kv.CreateRevision) {
		z.metadata = s.metadata
		if s.revision < n.kv.ModRevision {
			z.Mtime, z.Null = n.lastSeenMs, false
		}
		z.positioned = s.Position != nil && t.showsPositions(path)
		if z.positioned {
			value = []byte(*s.Position)
			z.mzxid, z.Mtime, z.Null = max(z.mzxid, s.revision), s.Mtime, s.Null
		}
	}
	z.Creations = max(z.Creations, int64(z.children))
	if len(value) > 0 {
		z.data = value
	} else if !z.Null {
		z.data = []byte{}
	}
	return z
}
