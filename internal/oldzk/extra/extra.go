// Package extra moves the nodes of a group that Kafka's layout does not have. Many jobs keep their offsets
// in such nodes, and a group named team/app is such a subtree of the group team. Muster does not interpret
// them. It copies their values unchanged, but not their deletion. It also copies the ACLs of all of a group's nodes.
package extra

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/registry"
)

// Limits for the extra nodes of one group.
const (
	MaxNodes = 20_000
	MaxBytes = 16 << 20
)

// Advice is what to do about a node that cannot move. It must not break the node's writer.
const Advice = "let its program keep it outside /consumers or commit to Kafka, and delete it once no program uses it"

// A Node is one in the old ZooKeeper.
type Node = oldzk.Node

// Found has the extra nodes of one group.
type Found struct {
	Nodes []Node  // that can move, sorted by path
	Live  []Node  // that end with a session
	Stuck []error // one for each other node
}

// Paths names the first few nodes, leaving out mere directories.
func Paths(nodes []Node) string {
	var paths []string
	for _, n := range nodes {
		if len(n.Value) > 0 || n.Stat.NumChildren == 0 || n.Path == nodes[len(nodes)-1].Path {
			paths = append(paths, safetext.Name(n.Path))
		}
	}
	return safetext.List(paths, 3)
}

// Registrations returns the consumers of groups that have a slash in their name.
func (f Found) Registrations() []Node {
	return slices.DeleteFunc(slices.Clone(f.Live), func(n Node) bool { return path.Base(path.Dir(n.Path)) != "ids" })
}

// below returns the elements of a path after /consumers/GROUP.
func below(wirePath string) []string { return strings.Split(wirePath, "/")[3:] }

func isClaims(names []string) bool {
	return len(names) > 0 && (names[0] == "ids" || names[0] == "owners")
}

// isExtra takes a node that is no partition's.
func isExtra(wirePath string, value []byte) bool {
	switch names := below(wirePath); {
	case len(names) == 0 || names[0] == "offsets":
		return len(value) > 0
	default:
		return !isClaims(names)
	}
}

// Read takes the path of a group, and its offset nodes.
func Read(r oldzk.Reader, group string, offsets []oldzk.PartitionNode) (f Found, _ error) {
	for _, n := range offsets {
		if n.Stat.NumChildren > 0 {
			f.Stuck = append(f.Stuck, fmt.Errorf("%s: an offset cannot have children", safetext.Name(n.Path)))
		}
	}
	var size int
	for queue := []string{group}; len(queue) > 0; {
		if len(f.Nodes)+len(f.Live)+len(f.Stuck)+len(queue) > MaxNodes || size > MaxBytes {
			return Found{Stuck: []error{fmt.Errorf("%s: it has more than %d nodes or %d bytes outside Kafka's layout", safetext.Name(group), MaxNodes, MaxBytes)}}, nil
		}
		visits := make([]visit, min(len(queue), oldzk.Readers/4))
		if err := oldzk.Each(len(visits), func(i int) error { return visits[i].read(r, queue[i]) }); err != nil {
			return Found{}, err
		}
		queue = queue[len(visits):]
		for _, v := range visits {
			queue = append(queue, v.children...)
			size += len(v.Value)
			switch {
			case v.stuck != nil:
				f.Stuck = append(f.Stuck, v.stuck)
			case v.Path == "" || !isExtra(v.Path, v.Value):
			case v.Stat.EphemeralOwner != 0:
				f.Live = append(f.Live, v.Node)
			default:
				f.Nodes = append(f.Nodes, v.Node)
			}
		}
	}
	slices.SortFunc(f.Nodes, func(a, b Node) int { return cmp.Compare(a.Path, b.Path) })
	return f, nil
}

// A visit is zero for a node that has gone.
type visit struct {
	Node
	children []string // the paths to visit next
	stuck    error
}

func (v *visit) read(r oldzk.Reader, wirePath string) error {
	names := below(wirePath)
	if len(names) > 0 && (names[0] == "history" || names[0] == "epochs" || registry.Root("").Locate(portPath("", wirePath)).Kind != registry.KindUnknown) {
		v.stuck = fmt.Errorf("%s: Muster's registry uses that name", safetext.Name(wirePath))
		return nil
	}
	var children []string
	var errChildren error
	var listing sync.WaitGroup
	if isTopic := len(names) == 2 && names[0] == "offsets"; !isTopic {
		listing.Go(func() { children, errChildren = oldzk.List(r, wirePath) })
	}
	n, err := oldzk.Read(r, wirePath)
	listing.Wait()
	if err = cmp.Or(err, errChildren); errors.Is(err, zk.ErrNoAuth) {
		v.stuck, err = err, nil
	}
	v.Node = n
	for _, name := range children {
		if child := wirePath + "/" + name; !isClaims(below(child)) {
			v.children = append(v.children, child)
		}
	}
	return err
}

// portPath spells a path as the ZooKeeper port does.
func portPath(root registry.Root, wirePath string) string {
	names := strings.Split(wirePath, "/")
	for i := 1; i < len(names); i++ {
		names[i], _ = registry.EscapeName(names[i]) // ZooKeeper allows no name that fails
	}
	return root.Key(strings.Join(names, "/"))
}

// Bytes returns what nodes count towards --zookeeper-max-bytes.
func Bytes(root registry.Root, nodes []Node) (sum int64) {
	for _, n := range nodes {
		sum += zkport.NodeBytes(portPath(root, n.Path)) + int64(len(n.Value))
	}
	return sum
}
