package oldzk

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/go-zookeeper/zk"
)

// A Reader reads nodes, as a Conn does.
type Reader interface {
	Children(path string) ([]string, error)
	Get(path string) ([]byte, *zk.Stat, error)
}

// A PartitionNode is an offset or owner node of a group.
type PartitionNode struct {
	Path       string
	Topic      string
	Name       string // of the partition: "3", or "1-3" before Kafka 0.8
	Value      []byte // without the header, if it is Serialized
	Serialized bool
	Stat       zk.Stat
}

// ReadPartitionNodes returns the nodes dir/TOPIC/NAME, sorted by path. A missing dir has none.
func ReadPartitionNodes(r Reader, dir string) ([]PartitionNode, error) {
	topics, err := r.Children(dir)
	if err != nil {
		return nil, unlessMissing(err)
	}
	byTopic := make([][]PartitionNode, len(topics))
	if err := Each(len(topics), func(i int) error {
		names, err := r.Children(dir + "/" + topics[i])
		for _, name := range names {
			byTopic[i] = append(byTopic[i], PartitionNode{Path: dir + "/" + topics[i] + "/" + name, Topic: topics[i], Name: name})
		}
		return unlessMissing(err)
	}); err != nil {
		return nil, err
	}
	nodes := slices.Concat(byTopic...)
	if err := Each(len(nodes), func(i int) error {
		value, stat, err := r.Get(nodes[i].Path)
		if err != nil {
			nodes[i].Path = ""
			return unlessMissing(err)
		}
		nodes[i].Value, nodes[i].Serialized = Deserialize(value)
		nodes[i].Stat = *stat
		return nil
	}); err != nil {
		return nil, err
	}
	nodes = slices.DeleteFunc(nodes, func(n PartitionNode) bool { return n.Path == "" })
	slices.SortFunc(nodes, func(a, b PartitionNode) int { return cmp.Compare(a.Path, b.Path) })
	return nodes, nil
}

// WithSession returns those children of dir that end with a session. Only such a registration is a running
// consumer. One that cannot be read may be one.
func WithSession(r Reader, dir string, names []string) ([]string, error) {
	live := make([]string, len(names))
	err := Each(len(names), func(i int) error {
		_, stat, err := r.Get(dir + "/" + names[i])
		if ephemeral := err == nil && stat.EphemeralOwner != 0; ephemeral || errors.Is(err, zk.ErrNoAuth) {
			live[i] = names[i]
			return nil
		}
		return unlessMissing(err)
	})
	return slices.DeleteFunc(live, func(name string) bool { return name == "" }), err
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
	value, _, err := r.Get("/brokers/topics/" + topic)
	if err != nil {
		return 0, false, unlessMissing(err)
	}
	var rec struct {
		Partitions map[string][]int32 `json:"partitions"`
	}
	_ = json.Unmarshal(value, &rec)
	return int32(len(rec.Partitions)), true, nil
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
	var (
		work  sync.WaitGroup
		next  atomic.Int64
		first atomic.Pointer[error]
	)
	for range min(n, Readers) {
		work.Go(func() {
			for i := int(next.Add(1)) - 1; i < n && first.Load() == nil; i = int(next.Add(1)) - 1 {
				if err := f(i); err != nil {
					first.CompareAndSwap(nil, &err)
				}
			}
		})
	}
	work.Wait()
	if err := first.Load(); err != nil {
		return *err
	}
	return nil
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
