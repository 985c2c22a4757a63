package oldzk

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/contain"
)

// A Reader reads nodes, as a Conn does.
type Reader interface {
	Children(path string) ([]string, error)
	Get(path string) ([]byte, *zk.Stat, error)
	ACL(path string) ([]zk.ACL, error)
}

// A Node is what a read has found. It is zero if there was none.
type Node struct {
	Path  string
	Value []byte
	Stat  zk.Stat
}

// Exists reports whether the node was found.
func (n Node) Exists() bool { return n.Path != "" }

// Name returns the last element of the path. That of a partition is "3", or "1-3" before Kafka 0.8.
func (n Node) Name() string { return path.Base(n.Path) }

// Read reads a node that may be missing.
func Read(r Reader, path string) (Node, error) {
	value, stat, err := r.Get(path)
	if err != nil {
		return Node{}, unlessMissing(err)
	}
	return Node{path, value, *stat}, nil
}

// List returns the children of a node, sorted. A missing node has none.
func List(r Reader, path string) ([]string, error) {
	names, err := r.Children(path)
	slices.Sort(names)
	return names, unlessMissing(err)
}

// ReadAll returns those of the named nodes below dir that exist.
func ReadAll(r Reader, dir string, names []string) ([]Node, error) {
	nodes := make([]Node, len(names))
	err := Each(len(names), func(i int) (err error) {
		nodes[i], err = Read(r, dir+"/"+names[i])
		return err
	})
	return slices.DeleteFunc(nodes, func(n Node) bool { return !n.Exists() }), err
}

// A PartitionNode is an offset or owner node of a group.
type PartitionNode struct {
	Node
	Topic      string
	Serialized bool // its Value has had Java's header
}

// Number returns that of the partition. It reports false for a name that no consumer of 0.8 reads.
func (n PartitionNode) Number() (int32, bool) {
	number, err := strconv.ParseUint(n.Name(), 10, 31)
	return int32(number), err == nil
}

// ReadPartitionNodes returns the nodes dir/TOPIC/NAME, sorted. A missing dir has none.
func ReadPartitionNodes(r Reader, dir string) (nodes []PartitionNode, _ error) {
	topics, errTopics := List(r, dir)
	byTopic := make([][]string, len(topics))
	errNames := Each(len(topics), func(i int) error {
		names, err := List(r, dir+"/"+topics[i])
		for _, name := range names {
			byTopic[i] = append(byTopic[i], topics[i]+"/"+name)
		}
		return err
	})
	found, err := ReadAll(r, dir, slices.Concat(byTopic...))
	if err := cmp.Or(errTopics, errNames, err); err != nil {
		return nil, err
	}
	for _, n := range found {
		text, serialized := Deserialize(n.Value)
		nodes = append(nodes, PartitionNode{Node{n.Path, text, n.Stat}, path.Base(path.Dir(n.Path)), serialized})
	}
	return nodes, nil
}

// WithSession returns the values of those children of dir that end with a session, and whether there are
// others. Only such a registration is a running consumer. One that cannot be read may be one.
func WithSession(r Reader, dir string, names []string) (live map[string][]byte, others bool, err error) {
	var mu sync.Mutex
	live = map[string][]byte{}
	err = Each(len(names), func(i int) error {
		n, err := Read(r, dir+"/"+names[i])
		mu.Lock()
		defer mu.Unlock()
		if n.Stat.EphemeralOwner != 0 || errors.Is(err, zk.ErrNoAuth) {
			live[names[i]] = n.Value
			return nil
		}
		others = others || n.Exists()
		return err
	})
	return live, others, err
}

// MayRun reports whether a group has consumers, or its registrations cannot be read.
func MayRun(r Reader, group string) bool {
	ids, errList := List(r, "/consumers/"+group+"/ids")
	live, _, err := WithSession(r, "/consumers/"+group+"/ids", ids)
	return len(live) > 0 || cmp.Or(errList, err) != nil
}

// IsUnset reports whether the value of an offset node stands for no offset.
func IsUnset(value []byte) bool {
	value, _ = Deserialize(value)
	text := strings.TrimSpace(string(value))
	offset, _ := strconv.ParseInt(text, 10, 64)
	return text == "" || offset < 0
}

// ReadTopic returns the number of a topic's partitions. That is 0 if its node cannot be parsed.
func ReadTopic(r Reader, topic string) (partitions int32, exists bool, err error) {
	n, err := Read(r, "/brokers/topics/"+topic)
	var rec struct {
		Partitions map[string][]int32 `json:"partitions"`
	}
	_ = json.Unmarshal(n.Value, &rec)
	return int32(len(rec.Partitions)), n.Exists(), err
}

func unlessMissing(err error) error {
	if errors.Is(err, zk.ErrNoNode) {
		return nil
	}
	return err
}

// Each calls f for 0 to n-1, up to Readers at a time. It begins no call after an error, and returns
// the first one.
func Each(n int, f func(i int) error) error {
	var first atomic.Pointer[error]
	contain.Each(n, Readers, func(i int) {
		if first.Load() != nil {
			return
		}
		if err := f(i); err != nil {
			first.CompareAndSwap(nil, &err)
		}
	})
	return *cmp.Or(first.Load(), new(error))
}

// GroupPath returns the path of a group's node. ZooKeeper escapes nothing, so it fails for a name
// that no consumer there can have.
func GroupPath(group string) (string, error) {
	forbidden := func(r rune) bool {
		return r == '/' || r <= 0x1f || r >= 0x7f && r <= 0x9f || r >= 0xd800 && r <= 0xf8ff || r >= 0xfff0
	}
	if group == "" || group == "." || group == ".." || slices.ContainsFunc([]rune(group), forbidden) {
		return "", fmt.Errorf("ZooKeeper cannot have a group named %.200q", group)
	}
	return "/consumers/" + group, nil
}
