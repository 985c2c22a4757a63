package browse

import (
	"context"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/zkport/zkpath"
	"github.com/muster-io/muster/registry"
)

// groups is the prefix of all groups, from the root.
const groups = "/consumers/"

func inGroups(path string) bool { return strings.HasPrefix(path+"/", groups) }

// clientNode returns where the ZooKeeper port stores a node at path that is no key of the registry's own.
func clientNode(path string) string {
	if inGroups(path) {
		return keys.ZooKeeperNode("", path)
	}
	return path
}

// wireName returns how a ZooKeeper client spells a child of dir.
func wireName(dir, child string) string {
	if name, isParent := strings.CutSuffix(child, "/"); isParent {
		return zkpath.WireName(name) + "/"
	}
	if _, _, ok := zkpath.CutPartition(groups, dir+"/"+child); ok {
		return zkpath.PartitionNumber(child)
	}
	return zkpath.WireName(child)
}

// resolve returns the first reading of path at which something exists. If there is none, it returns
// the reading at which something is likely to appear.
func (r Registry) resolve(ctx context.Context, path string) (_ string, found bool, _ error) {
	t := &lookup{Registry: r, ctx: ctx}
	if path == "/" || t.Has(path) {
		return path, true, nil
	}
	// A client without a chroot begins its paths with the root.
	if rest, ok := strings.CutPrefix(path+"/", r.Root.Prefix()); ok {
		top, _, _ := strings.Cut(rest, "/")
		if top == "" || inGroups("/"+top) || t.Has("/"+top) {
			path = "/" + strings.TrimSuffix(rest, "/")
		}
	}
	ofClient := zkpath.Resolve(t, groups, path)
	escaped := zkpath.ResolvePartition(t, groups, path)
	for _, reading := range slices.Compact([]string{ofClient, escaped}) {
		if t.Has(reading) {
			return reading, true, t.err
		}
	}
	if isEscaped(path) {
		return escaped, false, t.err
	}
	return ofClient, false, t.err
}

// isEscaped reports whether the registry could have spelled each element of path.
func isEscaped(path string) bool {
	for element := range strings.SplitSeq(path[1:], "/") {
		name, err := registry.UnescapeName(element)
		if again, _ := registry.EscapeName(name); err != nil || again != element {
			return false
		}
	}
	return true
}

// A lookup is the zkpath.Tree of one translation. It keeps its first error.
type lookup struct {
	Registry
	ctx context.Context
	err error
}

func (t *lookup) read(req registry.RangeRequest) []registry.KV {
	if t.err != nil {
		return nil
	}
	res, err := t.Store.Range(t.ctx, req)
	t.err = unlessDenied(err)
	return res.KVs
}

func (t *lookup) hasKeys(path string) bool {
	at := registry.RangeRequest{Key: t.Root.Key(path), KeysOnly: true}
	below := registry.RangeRequest{Key: at.Key + "/", Prefix: true, KeysOnly: true, Limit: 1}
	return len(t.read(at)) > 0 || len(t.read(below)) > 0
}

func (t *lookup) Has(path string) bool {
	return slices.ContainsFunc(slices.Compact([]string{path, clientNode(path)}), t.hasKeys)
}

func (t *lookup) PartitionName(topic, number string) string {
	for _, kv := range t.read(registry.RangeRequest{Key: t.Root.Topics() + topic}) {
		_, record, _, _ := t.Root.ParseTopic(kv) // as at the port, an unreadable topic has no partitions
		for _, p := range record.List(topic) {
			if zkpath.PartitionNumber(p.Name()) == number {
				return p.Name()
			}
		}
	}
	return ""
}

// A Scope is what a watch of a path has to follow.
type Scope struct {
	Path string
	// number selects a partition below Path. Its home is unknown before its topic exists.
	number string
}

// Includes reports whether a change at or below s.Path was asked for.
func (s Scope) Includes(path string) bool {
	return s.number == "" || zkpath.PartitionNumber(strings.TrimPrefix(path, s.Path+"/")) == s.number
}

// ScopeOf returns the Scope for a path, which need not exist yet.
func (r Registry) ScopeOf(ctx context.Context, typed string) (Scope, error) {
	path, found, err := r.resolve(ctx, typed)
	if err != nil || !strings.HasPrefix(path, groups) {
		return Scope{Path: path}, err
	}
	isLiteral := found && path == typed
	if _, name, ok := zkpath.CutPartition(groups, path); ok && !isLiteral {
		return Scope{Path: strings.TrimSuffix(path, "/"+name), number: zkpath.PartitionNumber(name)}, nil
	}
	t := &lookup{Registry: r, ctx: ctx}
	if !leadsToOwnKeys(path) && !t.hasKeys(path) {
		path = clientNode(path)
	}
	return Scope{Path: path}, t.err
}

// leadsToOwnKeys reports whether the registry defines keys at or below a path in a group.
func leadsToOwnKeys(path string) bool {
	return slices.ContainsFunc([]string{"", "/0-0", "/topic/0-0", "/offsets/topic/0-0"}, func(rest string) bool {
		return registry.Root("").Locate(path+rest).Kind != registry.KindUnknown
	})
}
