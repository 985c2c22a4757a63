package zookeeper

import (
	"slices"
	"strconv"
	"strings"

	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// Keep returns a filter for the keys that the server needs. The state of coordinators and
// the history of groups are large, and of no use to ZooKeeper clients.
func Keep(root registry.Root) func(key string) bool {
	l, coordination := newLayout(root), root.Coordination()
	return func(key string) bool {
		return !strings.HasPrefix(key, coordination) && l.inGroup(key).dir != "history"
	}
}

// A layout knows the parts of a registry.
type layout struct {
	root   registry.Root
	groups string // the prefix of all groups

	cutover        cutover.Paths
	cutoverSources string // the path of that directory
}

func newLayout(root registry.Root) layout {
	paths := cutover.In(root)
	return layout{root, root.Groups(), paths, strings.TrimSuffix(paths.Sources(), "/")}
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

// isPartition reports whether the path is an owner key or an offset.
func (g groupPath) isPartition() bool {
	return (g.dir == "owners" || g.dir == "offsets") && g.rest != "" && !strings.Contains(g.rest, "/")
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
		return strings.TrimSuffix(path, g.rest) + partitionNumber(g.rest)
	}
	return path
}

// partitionNumber returns "3" for both "3" and "1-3".
func partitionNumber(name string) string {
	if broker, number, ok := strings.Cut(name, "-"); ok {
		if _, err := strconv.ParseUint(broker, 10, 31); err == nil {
			return number
		}
	}
	return name
}

func split(path string) (parent, name string) {
	i := strings.LastIndexByte(path, '/')
	return path[:max(i, 0)], path[i+1:]
}

func validName(name string) bool {
	return name != "" && name != "." && name != ".." && !strings.ContainsFunc(name, func(r rune) bool {
		return r < 0x20 || r == '/' || r >= 0x7f && r <= 0x9f || r >= 0xd800 && r <= 0xf8ff || r >= 0xfff0
	})
}

func validPath(wirePath string) bool {
	rest, absolute := strings.CutPrefix(wirePath, "/")
	for name := range strings.SplitSeq(rest, "/") {
		if !validName(name) {
			return wirePath == "/"
		}
	}
	return absolute
}

// wireName unescapes an element, unless the result is no name in ZooKeeper.
func wireName(element string) string {
	if strings.Contains(element, "%") {
		if name, err := registry.UnescapeName(element); err == nil && validName(name) {
			return name
		}
	}
	return element
}

// resolve returns the path of the node that a wire path names, whether or not it exists.
func (t *tree) resolve(wirePath string) string {
	if wirePath == "/" {
		return ""
	}
	rest, ok := strings.CutPrefix(wirePath, t.groups)
	if !ok || !validPath(wirePath) {
		return wirePath
	}
	b := append(make([]byte, 0, 128), t.groups[:len(t.groups)-1]...)
	for name := range strings.SplitSeq(rest, "/") {
		b = append(b, '/')
		// pykafka on Python 3 spells a topic as a bytes literal. No topic has a quote.
		if topic, ok := strings.CutPrefix(name, "b'"); ok {
			if g := t.inGroup(string(b)); g.dir == "owners" && g.name == "" {
				name = strings.TrimSuffix(topic, "'")
			}
		}
		element, _ := registry.EscapeName(name) // a valid path has no NUL
		if element != name && wireName(name) == name && t.nodes[string(b)+element] == nil && t.nodes[string(b)+name] != nil {
			element = name
		}
		b = append(b, element...)
	}
	path := string(b)
	if g := t.inGroup(path); g.isPartition() {
		number := partitionNumber(g.rest)
		if name, ok := t.partitions[g.name][number]; ok && (number == g.rest || t.nodes[path] == nil) {
			return strings.TrimSuffix(path, g.rest) + name
		}
	}
	return path
}

// hasPartition reports whether the partition of an owner key or offset exists.
func (t *tree) hasPartition(g groupPath) bool {
	return t.partitions[g.name][partitionNumber(g.rest)] == g.rest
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
				name = partitionNumber(g.rest)
			}
		case escaped:
			name = wireName(name)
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
