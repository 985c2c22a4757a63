package keys

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/zkport/zkpath"
	"github.com/muster-io/muster/registry"
)

// Some readers, such as Flink's and Spark's, commit to a group's offset nodes and never register.
// Nothing can fence them, so the ZooKeeper port marks their commits, and the tools look here.

// LongestCommitGap is the longest pause of a reader that opens a session for each commit.
const LongestCommitGap = 10 * time.Minute

// A Mark is the part of an offset node's metadata that says which unregistered session wrote it last.
type Mark struct {
	Writer registry.LeaseID `json:"writer,omitempty"`
	// Repeated says that the same session made the write before it, other than the node's creation.
	Repeated bool `json:"repeated,omitempty"`
	// GapMs is the time since the write before it, if another unregistered session made that.
	GapMs int64 `json:"gap_ms,omitempty"`
}

// Next returns the mark for a write by an unregistered session, some time after the one that m is of.
func (m Mark) Next(writer registry.LeaseID, after time.Duration) Mark {
	next := Mark{Writer: writer, Repeated: m.Writer == writer}
	if m.Writer != 0 && !next.Repeated && after <= LongestCommitGap {
		next.GapMs = after.Milliseconds()
	}
	return next
}

// Unregistered is what the ZooKeeper port has seen of a group's readers that do not register.
type Unregistered struct {
	// LastCommit is the latest by a reader that is at work. It is zero if none is.
	LastCommit time.Time
	// Hosts are those of the readers at work that keep a session open, sorted.
	Hosts []string
	// Until is when the readers cease to count, unless one commits again. It is zero while one keeps a session open.
	Until time.Time
	// Steady says that one of them has committed twice in a row, as a tool does not.
	Steady bool
	// Nodes has the offset nodes with metadata. It is nil unless one has a mark or a position.
	Nodes map[registry.Partition]OffsetNode

	committers []registry.KV   // see ReadReaders
	unchanged  []registry.Cond // hold until such a reader commits
}

// AtWork reports whether a reader that does not register is using the group.
func (u Unregistered) AtWork() bool { return !u.LastCommit.IsZero() }

// Text names the readers at work.
func (u Unregistered) Text() string {
	where := ""
	if len(u.Hosts) > 0 {
		where = " on " + safetext.List(u.Hosts, 5)
	}
	return "a ZooKeeper client" + where + " commits to the group without registering, as Flink and Spark do; its last commit was at " +
		u.LastCommit.UTC().Format(time.RFC3339)
}

// TextBesideMembers is Text for a group that has members.
func (u Unregistered) TextBesideMembers() string {
	return u.Text() + "; unless it is one of the members, both read all records"
}

// Position returns the offset that ZooKeeper clients get in place of the group's, or nil. A node gets a
// position when it is written while the group has Kafka members.
func (u Unregistered) Position(p registry.Partition) *int64 { return u.Nodes[p].Position }

// HasPositions reports whether any node has a position.
func (u Unregistered) HasPositions() bool {
	for _, n := range u.Nodes {
		if n.Position != nil {
			return true
		}
	}
	return false
}

// PositionsText describes the positions of some partitions, which differ from the group's offsets.
func PositionsText(group string, partitions []registry.Partition) string {
	names := make([]string, len(partitions))
	for i, p := range partitions {
		names[i] = safetext.Partition(p.Topic, p.Number)
	}
	return fmt.Sprintf("a ZooKeeper client has its own position in %s, which differs from the group's offset; "+
		"to make it the group's offset, run muster offsets reset %s --to-position", safetext.List(names, 5), safetext.ShellWord(group))
}

// An OffsetNode is the metadata of a partition's offset node.
type OffsetNode struct {
	Stat      registry.KV
	Position  *int64
	WrittenMs int64 // when the port wrote the offset; 0 if another writer has come since
}

// WithPosition returns the write that gives the node a position, or none for nil. It keeps the other
// metadata, so it is right only while Stat is unchanged.
func (n OffsetNode) WithPosition(position *int64) registry.Op {
	fields := map[string]json.RawMessage{}
	_ = json.Unmarshal(n.Stat.Value, &fields) // FindUnregistered has read it
	delete(fields, "position")
	if position != nil {
		fields["position"] = fmt.Appendf(nil, `"%d"`, *position)
	}
	value, _ := json.Marshal(fields) // they are valid JSON
	return registry.Put(n.Stat.Key, value, 0)
}

// IsSerialized reports whether the port shows an offset as a string of Java's serialization, given the
// node's metadata. The offset key itself always has digits.
func IsSerialized(stat registry.KV) bool {
	return bytes.Contains(stat.Value, []byte(`"serialized":true`))
}

// SetSerialized returns the write that changes that, unless a client has written the node since stat
// was read. stat needs its Key, and the offset key must exist.
func SetSerialized(stat registry.KV, serialized bool, now time.Time) registry.Op {
	var fields map[string]json.RawMessage
	if json.Unmarshal(stat.Value, &fields) != nil || fields == nil {
		ms := strconv.AppendInt(nil, now.UnixMilli(), 10)
		fields = map[string]json.RawMessage{"ctime": ms, "mtime": ms}
	}
	fields["serialized"] = strconv.AppendBool(nil, serialized)
	value, _ := json.Marshal(fields) // they are valid JSON
	return registry.Nested(registry.Txn{If: []registry.Cond{registry.ModifiedAt(stat.Key, stat.ModRevision)}, Then: []registry.Op{registry.Put(stat.Key, value, 0)}})
}

// OffsetStats returns what the metadata keys of a group's offset nodes begin with.
func OffsetStats(root registry.Root, group string) string {
	return ZooKeeperStat(root, root.Group(group).Offsets())
}

// FindUnregistered judges a group, given the keys below [OffsetStats]. g needs its registrations, its
// offset keys and the sessions.
//
// A reader is at work while the session that has last written an offset node is open. One that opens a
// session for each commit is at work until twice its last pause has passed. Beside registered members
// nobody counts, because some of those commit through a second session.
func FindUnregistered(root registry.Root, g *Group, stats []registry.KV, now time.Time) (u Unregistered) {
	if !slices.ContainsFunc(stats, isMarked) {
		return u
	}
	offsets := map[string]Key[int64]{}
	for _, k := range slices.Concat(g.Offsets, g.Empty) {
		offsets[ZooKeeperStat(root, k.Key)] = k
	}
	u.Nodes = map[registry.Partition]OffsetNode{}
	hosts, anyOpen := map[string]bool{}, false
	for _, kv := range stats {
		k, isOffset := offsets[kv.Key]
		stat, ok := parseOffsetStat(kv)
		_, _, ofPartition := zkpath.CutPartition(ZooKeeperStat(root, root.Groups()), kv.Key)
		if ofPartition != isOffset || !ok || kv.ModRevision < k.CreateRevision { // the port ignores such metadata too
			continue
		}
		node := OffsetNode{Stat: kv, Position: stat.position()}
		if kv.ModRevision == k.ModRevision {
			node.WrittenMs = stat.Mtime
		}
		if isOffset { // and not a node in a layout of the reader's own
			u.Nodes[k.Partition] = node
		}
		host, open := g.sessionHost(stat.Writer)
		written := time.UnixMilli(stat.Mtime)
		until := written.Add(2 * time.Duration(stat.GapMs) * time.Millisecond)
		due := stat.GapMs > 0 && now.Before(until)
		if len(g.IDs) > 0 || !open && !due {
			continue
		}
		anyOpen = anyOpen || open
		if until.After(u.Until) {
			u.Until = until
		}
		if host != "" {
			hosts[host] = true
		}
		if written.After(u.LastCommit) {
			u.LastCommit = written
		}
		if isOffset && stat.Repeated {
			u.Steady = true
		}
	}
	if anyOpen {
		u.Until = time.Time{}
	}
	u.Hosts = slices.Sorted(maps.Keys(hosts))
	return u
}

// isMarked spares most groups the parsing of their metadata.
func isMarked(stat registry.KV) bool {
	return bytes.Contains(stat.Value, []byte(`"writer"`)) || bytes.Contains(stat.Value, []byte(`"position"`))
}

// offsetStat is the part of a node's metadata that the tools read.
type offsetStat struct {
	Mark
	Mtime    int64  `json:"mtime"`
	Position string `json:"position"`
}

func parseOffsetStat(kv registry.KV) (offsetStat, bool) {
	var stat *offsetStat
	if json.Unmarshal(kv.Value, &stat) != nil || stat == nil {
		return offsetStat{}, false
	}
	return *stat, true
}

func (s offsetStat) position() *int64 {
	offset, err := registry.ParseOffset(registry.KV{Value: []byte(s.Position)})
	if err != nil {
		return nil
	}
	return &offset
}

func (g *Group) sessionHost(lease registry.LeaseID) (host string, open bool) {
	kv, exists := g.Sessions[lease]
	var session ZooKeeperSessionRecord
	_ = json.Unmarshal(kv.Value, &session) // its existence is what counts
	if !exists || session.Closed {
		return "", false
	}
	return session.Host, true
}

// ReadUnregistered is FindUnregistered for a group in a store. It finds nothing for a user whose role
// is limited to the group's own keys.
func ReadUnregistered(ctx context.Context, st registry.Store, root registry.Root, group string, now time.Time) (Unregistered, error) {
	stats, revision, err := registry.List(ctx, st, ZooKeeperStat(root, root.Group(group).Prefix()), 0)
	var kvs []registry.KV
	if err == nil && slices.ContainsFunc(stats, isMarked) {
		kvs, err = listWithWriters(ctx, st, root, group, stats, revision)
	}
	if errors.Is(err, registry.ErrPermission) {
		return Unregistered{}, nil
	}
	if err != nil {
		return Unregistered{}, fmt.Errorf("look for unregistered readers of group %s: %w", group, err)
	}
	u := FindUnregistered(root, Parse(root, group, kvs), stats, now)
	u.unchanged = []registry.Cond{registry.UnmodifiedSince(OffsetStats(root, group), revision)}
	return u, nil
}

// listWithWriters returns a group's registrations and offsets, and the sessions that stats name.
func listWithWriters(ctx context.Context, st registry.Store, root registry.Root, group string, stats []registry.KV, revision int64) (kvs []registry.KV, _ error) {
	for _, prefix := range []string{root.Group(group).IDs(), root.Group(group).Offsets()} {
		found, _, err := registry.List(ctx, st, prefix, revision)
		if err != nil {
			return nil, err
		}
		kvs = append(kvs, found...)
	}
	asked := map[registry.LeaseID]bool{0: true}
	for _, kv := range stats {
		stat, _ := parseOffsetStat(kv)
		if asked[stat.Writer] {
			continue
		}
		asked[stat.Writer] = true
		res, err := st.Range(ctx, registry.RangeRequest{Key: ZooKeeperSession(root, stat.Writer), Revision: revision})
		if err != nil {
			return nil, err
		}
		kvs = append(kvs, res.KVs...)
	}
	return kvs, nil
}
