// Package spout finds, reads and copies the offsets of storm-kafka's spouts.
//
// A spout is no group. It registers nowhere, and keeps JSON with the next offset to read at
// <zkRoot>/<id>/partition_N, or at <zkRoot>/<id>/<topic>partition_N if its topic is a wildcard. It
// connects without Kafka's chroot, so all paths here begin at ZooKeeper's root.
package spout

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// A Spout is a directory with offsets.
type Spout struct {
	Path  string // <zkRoot>/<id>
	Nodes []Node // sorted by name
	// Bad has an error for each node with a partition's name but without an offset.
	Bad []error
	// LastCommit is known only in the old ZooKeeper.
	LastCommit time.Time
}

// A Node is the offset of one partition.
type Node struct {
	Name      string
	Topology  string
	Topic     string
	Partition int32
	Offset    int64

	value    []byte
	revision int64 // of its key at Muster
}

// IsNodeName reports whether a spout keeps a partition's offset under such a name.
func IsNodeName(name string) bool { return !strings.Contains(name, "/") && registry.HasSpoutName(name) }

func (s *Spout) add(name string, value []byte, revision int64) {
	var record struct {
		Topology  struct{ Name string }
		Topic     string
		Partition *int32
		Offset    *int64
	}
	err := json.Unmarshal(value, &record)
	complete := err == nil && record.Partition != nil && record.Offset != nil && registry.ValidateTopicName(record.Topic) == nil
	if !complete || *record.Partition < 0 || *record.Offset < 0 {
		s.Bad = append(s.Bad, fmt.Errorf("%s: %.60q is not a spout's offset", safetext.Name(s.Path+"/"+name), value))
		return
	}
	s.Nodes = append(s.Nodes, Node{
		Name:      name,
		Topology:  record.Topology.Name,
		Topic:     record.Topic,
		Partition: *record.Partition,
		Offset:    *record.Offset,
		value:     value,
		revision:  revision,
	})
}

func (s *Spout) node(name string) (Node, bool) {
	i, found := slices.BinarySearchFunc(s.Nodes, name, func(n Node, name string) int { return cmp.Compare(n.Name, name) })
	if !found {
		return Node{}, false
	}
	return s.Nodes[i], true
}

// Topics returns the spout's topics, sorted.
func (s *Spout) Topics() (topics []string) {
	for _, n := range s.Nodes {
		topics = append(topics, n.Topic)
	}
	slices.Sort(topics)
	return slices.Compact(topics)
}

// Covers reports whether s is at least as far as old in each of old's partitions.
func (s *Spout) Covers(old *Spout) bool {
	return len(old.Bad) == 0 && !slices.ContainsFunc(old.Nodes, func(o Node) bool {
		n, found := s.node(o.Name)
		return !found || n.Topic != o.Topic || n.Offset < o.Offset
	})
}

// ParsePath checks a path that a user has typed, and drops a slash at its end.
func ParsePath(text string) (string, error) {
	path := strings.TrimSuffix(text, "/")
	rest, absolute := strings.CutPrefix(path, "/")
	for name := range strings.SplitSeq(rest, "/") {
		if _, err := oldzk.GroupPath(name); err != nil || !absolute { // any node has the rules of a group's
			return "", fmt.Errorf("spout %.200q: want its path in ZooKeeper, /ZKROOT/ID", text)
		}
	}
	return path, nil
}

func readNodes(r oldzk.Reader, path string, names []string) (*Spout, error) {
	names = slices.DeleteFunc(slices.Sorted(slices.Values(names)), func(name string) bool { return !IsNodeName(name) })
	nodes, err := oldzk.ReadAll(r, path, names)
	if err != nil {
		return nil, err
	}
	s := &Spout{Path: path}
	for _, n := range nodes {
		s.add(n.Name(), n.Value, 0)
		if at := time.UnixMilli(n.Stat.Mtime); at.After(s.LastCommit) {
			s.LastCommit = at
		}
	}
	return s, nil
}

// PathAtMuster returns where a spout's nodes belong at Muster's ZooKeeper port. That is their old
// path, unless it is outside the registry's root or among Muster's own keys.
func PathAtMuster(root registry.Root, path string) string {
	inRoot := strings.TrimPrefix(path+"/", root.Prefix())
	inRoot = strings.Trim(inRoot, "/")
	parts := strings.Split(inRoot, "/")
	isController := parts[0] == "controller" || parts[0] == "controller_epoch"
	isOfGroups := parts[0] == "consumers" && (len(parts) == 1 || len(parts) > 2 && slices.Contains(groupDirs(), parts[2]))
	if inRoot == "" || isController || isOfGroups || keys.ReservedPart(root, root.Prefix()+inRoot) != "" {
		return strings.TrimSuffix(root.Prefix()+"spouts/"+inRoot, "/")
	}
	return root.Prefix() + inRoot
}

// FindOld returns the path of the spout in the old ZooKeeper that has an offset for a node of Muster's ZooKeeper port,
// or "" if there is none. That spout has the same path, or one that PathAtMuster turns into it. old has no chroot.
func FindOld(old oldzk.Reader, root registry.Root, node string) (string, error) {
	dir, name, _ := strings.CutLast(node, "/")
	if _, err := ParsePath(dir); err != nil {
		return "", nil // no command copies such a path
	}
	inRoot := strings.TrimPrefix(dir, string(root))
	moved := strings.TrimPrefix(inRoot, "/spouts")
	paths := []string{dir}
	for _, other := range []string{inRoot, moved, string(root) + moved} {
		if strings.HasPrefix(other, "/") && PathAtMuster(root, other) == dir && !slices.Contains(paths, other) {
			paths = append(paths, other)
		}
	}
	for _, oldPath := range paths {
		n, err := oldzk.Read(old, oldPath+"/"+name)
		if err != nil {
			return "", err
		}
		if registry.SpoutTopic(n.Path, n.Value) != "" {
			return oldPath, nil
		}
	}
	return "", nil
}

// groupDirs returns the directories of a group to which no spout is copied. The list must not follow package
// layout, or a spout that an earlier release has copied would be looked for at another path.
func groupDirs() []string {
	return []string{"ids", "owners", "offsets", "history", "storage", "failing", "joining"}
}

// keyPrefix returns what the keys of the nodes at a path of the port begin with.
func keyPrefix(root registry.Root, path string) string {
	rest, inGroups := strings.CutPrefix(path, root.Groups())
	if !inGroups {
		return path + "/"
	}
	key := root.Groups()
	for name := range strings.SplitSeq(rest, "/") {
		element, _ := registry.EscapeName(name) // no name in ZooKeeper has a NUL
		key += element + "/"
	}
	return keys.ZooKeeperNode(root, key)
}

// ReadMuster reads what Muster has of the spout that was at path. It has no nodes if that is nothing.
func ReadMuster(ctx context.Context, st registry.Store, root registry.Root, path string) (*Spout, error) {
	s := &Spout{Path: PathAtMuster(root, path)}
	prefix := keyPrefix(root, s.Path)
	kvs, _, err := registry.List(ctx, st, prefix, 0)
	if err != nil {
		return nil, fmt.Errorf("read spout %s: %w", safetext.Name(s.Path), err)
	}
	for _, kv := range kvs {
		if name := kv.Key[len(prefix):]; IsNodeName(name) {
			s.add(name, kv.Value, kv.ModRevision)
		}
	}
	return s, nil
}

// Copied is the result of Copy, in nodes.
type Copied struct {
	Spout     string `json:"spout"`
	To        string `json:"to"` // its path at Muster
	Written   int    `json:"written"`
	Unchanged int    `json:"unchanged"`
	// Kept counts the nodes at Muster that are ahead, by Ahead records in all.
	Kept  int   `json:"kept"`
	Ahead int64 `json:"ahead"`
}

// CopyOptions say how to copy.
type CopyOptions struct {
	Backwards bool // also replace a node that is ahead, or is of another topic
	DryRun    bool
}

// Copy writes the nodes of old to Muster as they are. It can be repeated after any failure.
func Copy(ctx context.Context, st registry.Store, root registry.Root, old *Spout, o CopyOptions) (Copied, error) {
	here, err := ReadMuster(ctx, st, root, old.Path)
	if err != nil {
		return Copied{}, err
	}
	// A partition without its node would be read from the start, or from the end.
	if bad := slices.Concat(old.Bad, here.Bad); len(bad) > 0 {
		return Copied{}, fmt.Errorf("%w; correct or delete that node", bad[0])
	}
	result := Copied{Spout: old.Path, To: here.Path}
	var writes []Node
	for _, n := range old.Nodes {
		before, exists := here.node(n.Name)
		switch {
		case exists && before.Topic != n.Topic && !o.Backwards:
			return Copied{}, fmt.Errorf("at Muster, %s reads topic %s, and not %s; --backwards replaces its offsets", safetext.Name(here.Path), before.Topic, n.Topic)
		case exists && before.Topic == n.Topic && before.Offset == n.Offset:
			result.Unchanged++
		case exists && before.Offset > n.Offset && !o.Backwards:
			result.Kept++
			result.Ahead += before.Offset - n.Offset
		default:
			n.revision = before.revision
			writes = append(writes, n)
		}
	}
	result.Written = len(writes)
	if o.DryRun {
		return result, nil
	}
	prefix := keyPrefix(root, here.Path)
	for part := range slices.Chunk(writes, registry.MaxTxnOps/2) {
		var txn registry.Txn
		for _, n := range part {
			txn.If = append(txn.If, registry.ModifiedAt(prefix+n.Name, n.revision))
			txn.Then = append(txn.Then, registry.Put(prefix+n.Name, n.value, 0))
		}
		res, err := st.Txn(ctx, txn)
		if err == nil && !res.Succeeded {
			err = errors.New("it commits at Muster; stop it, and repeat the copy")
		}
		if err != nil {
			return Copied{}, fmt.Errorf("write spout %s: %w", safetext.Name(here.Path), err)
		}
	}
	return result, nil
}

// ErrNoAddress means that ReadAllOld does not know the old ZooKeeper.
var ErrNoAddress = errors.New("no daemon has --zookeeper-from; name the ZooKeeper with --zookeeper")

// ReadAllOld fails unless all spouts exist, and their offsets are of the logs that the daemons serve.
func ReadAllOld(ctx context.Context, st registry.Store, root registry.Root, address string, login oldzk.Login, paths []string) (spouts []*Spout, _ error) {
	behind, err := registry.KafkaClusterID(ctx, st, root)
	if err != nil {
		return nil, err
	}
	if behind == "" {
		return nil, errors.New("the daemons have no --kafka, so a spout's old offsets would name other records; without a copy it begins at its startOffsetTime")
	}
	estate, err := cutover.Read(ctx, st, root)
	if err != nil {
		return nil, err
	}
	if address = cmp.Or(address, estate.Source()); address == "" {
		return nil, ErrNoAddress
	}
	conn, err := oldzk.Dial(ctx, address, login)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, conn.Close)() // the library's calls take no context
	// Storm may have a ZooKeeper of its own, without any Kafka.
	if id, err := conn.ClusterID(); err != nil || id != "" && id != behind {
		return nil, fmt.Errorf("ZooKeeper %s: %w", address, cmp.Or(err, conn.CheckKafka(behind)))
	}
	for _, path := range paths {
		names, errList := oldzk.List(conn.Unrooted(), path)
		s, err := readNodes(conn.Unrooted(), path, names)
		if err := cmp.Or(errList, err); err != nil {
			return nil, fmt.Errorf("read ZooKeeper %s: %w", address, err)
		}
		if len(s.Nodes)+len(s.Bad) == 0 {
			return nil, fmt.Errorf("ZooKeeper %s has no offsets of a spout at %s; muster cutover status lists the paths", address, safetext.Name(path))
		}
		spouts = append(spouts, s)
	}
	return spouts, nil
}

// Lines returns the offsets at which a group goes on after the spout at Muster. The partitions that it
// names as unread get their log starts: without an offset, Kafka's consumers would begin at the end.
func Lines(ctx context.Context, st registry.Store, root registry.Root, path, group string, logs transfer.Asker) (lines []transfer.Line, unread []string, _ error) {
	s, err := ReadMuster(ctx, st, root, path)
	switch {
	case err != nil:
		return nil, nil, err
	case len(s.Bad) > 0:
		return nil, nil, fmt.Errorf("%w; correct or delete that node", s.Bad[0])
	case len(s.Nodes) == 0:
		return nil, nil, fmt.Errorf("spout %s has no offsets at Muster; if they are in the old ZooKeeper, run %s first", safetext.Name(s.Path), CopyCommand(path, ""))
	}
	records, _, err := registry.List(ctx, st, root.Topics(), 0)
	if err != nil {
		return nil, nil, err
	}
	topics, committed := keys.IndexTopics(root, records, nil), map[registry.TopicPartition]bool{}
	add := func(p registry.TopicPartition, offset int64) {
		committed[p] = true
		lines = append(lines, transfer.Line{Group: group, Topic: p.Topic, Partition: p.Number, Offset: offset, Store: registry.StorageTopic, Source: "spout " + safetext.Name(s.Path)})
	}
	for _, n := range s.Nodes {
		add(registry.TopicPartition{Topic: n.Topic, Number: n.Partition}, n.Offset)
	}
	var others []registry.TopicPartition
	for _, topic := range s.Topics() {
		for number := range topics.Logs[topic] { // the import refuses or skips a topic without logs
			if p := (registry.TopicPartition{Topic: topic, Number: number}); !committed[p] {
				others = append(others, p)
			}
		}
	}
	if len(others) > 0 {
		for p, start := range logs.Logs(ctx, others, groupapi.Earliest) {
			add(p, start)
			unread = append(unread, safetext.Partition(p.Topic, p.Number))
		}
	}
	if len(unread) < len(others) {
		return nil, nil, errors.New("the spout has no offset for some partitions, and the start of their logs is unknown")
	}
	return lines, unread, nil
}
