package zookeeper

import (
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/zkport/zkpath"
	"github.com/muster-io/muster/registry"
)

// Keep returns a filter for the keys that the server needs. The state of coordinators and
// the hidden directories of groups are large, and of no use to ZooKeeper clients.
func Keep(root registry.Root) func(key string) bool {
	l, coordination := newLayout(root), root.Coordination()
	return func(key string) bool {
		return !strings.HasPrefix(key, coordination) && !l.cutover.IsDetail(key) && !l.inGroup(key).isHidden()
	}
}

// A layout knows the parts of a registry.
type layout struct {
	root   registry.Root
	groups string // the prefix of all groups

	cutover                        cutover.Paths
	cutoverSources, cutoverPending string // the paths of those directories
}

func newLayout(root registry.Root) layout {
	paths := cutover.In(root)
	return layout{root, root.Groups(), paths, strings.TrimSuffix(paths.Sources(), "/"), paths.Prefix() + cutover.DirPending}
}

// A groupPath holds the escaped elements of /consumers/<group>/<dir>/<name>/<rest>.
// Missing ones are empty.
type groupPath struct{ group, dir, name, rest string }

func (l layout) inGroup(path string) (g groupPath) {
	if rest, ok := strings.CutPrefix(path, l.groups); ok {
		g.group, rest, _ = strings.Cut(rest, "/")
		g.dir, rest, _ = strings.Cut(rest, "/")
		g.name, g.rest, _ = strings.Cut(rest, "/")
	}
	return g
}

// isHidden reports whether the path is in a directory of a group that clients neither see nor write.
func (g groupPath) isHidden() bool { return g.dir == "history" || g.dir == "epochs" }

// isPartition reports whether the path is an owner key or an offset.
func (g groupPath) isPartition() bool {
	return zkpath.IsPartition(g.dir, g.rest)
}

// key returns where a node is stored. Other readers of /consumers expect only the documented
// keys there.
func (l layout) key(path string) string {
	if g := l.inGroup(path); g.group != "" && !g.isPartition() && l.root.Locate(path).Kind == registry.KindUnknown {
		return keys.ZooKeeperNode(l.root, path)
	}
	return path
}

// watchName returns what watches on path are filed under. It omits a partition's home, which
// is unknown before the topic exists.
func (l layout) watchName(path string) string {
	if g := l.inGroup(path); g.isPartition() {
		return strings.TrimSuffix(path, g.rest) + zkpath.PartitionNumber(g.rest)
	}
	return path
}

func split(path string) (parent, name string) {
	i := strings.LastIndexByte(path, '/')
	return path[:max(i, 0)], path[i+1:]
}

// resolve returns the path of the node that a wire path names, whether or not it exists.
func (t *tree) resolve(wirePath string) string {
	if wirePath == "/" {
		return ""
	}
	return zkpath.Resolve(t, t.groups, wirePath)
}

// Has implements zkpath.Tree.
func (t *tree) Has(path string) bool { return t.nodes[path] != nil }

// PartitionName implements zkpath.Tree.
func (t *tree) PartitionName(topic, number string) string { return t.partitions[topic][number] }

// hasPartition reports whether the partition of an owner key or offset exists.
func (t *tree) hasPartition(g groupPath) bool {
	return t.partitions[g.name][zkpath.PartitionNumber(g.rest)] == g.rest
}

// list returns the sorted wire names of the children of an existing node.
func (t *tree) list(path string) []string {
	children := t.nodes[path].children
	names := make([]string, 0, len(children))
	g, escaped := t.inGroup(path), strings.HasPrefix(path+"/", t.groups)
	deep := g.rest != ""
	for name := range children {
		g.rest = name
		switch {
		case !deep && g.name != "" && g.isPartition() && t.hasPartition(g):
			name = t.znode(path + "/" + name).Name
			if name == "" {
				name = zkpath.PartitionNumber(g.rest)
			}
		case escaped:
			name = zkpath.WireName(name)
		}
		names = append(names, name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// listMissing lists a group's ids, owners or offsets if that directory does not exist. The old tools
// expect them to outlast their keys, and take a group's topics from its owners.
func (t *tree) listMissing(path string) (names []string, ok bool) {
	group, dir := split(path)
	expected := dir == "ids" || dir == "owners" || dir == "offsets"
	if g := t.inGroup(path); g.name != "" || g.dir != dir || !expected || !t.znode(group).exists {
		return nil, false
	}
	if offsets := t.znode(group + "/offsets"); dir == "owners" && offsets.exists && len(offsets.ACL) == 0 {
		names = t.list(offsets.path)
	}
	return names, true
}
