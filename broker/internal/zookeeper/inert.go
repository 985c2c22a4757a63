package zookeeper

import "github.com/muster-io/muster/registry"

// Some jobs, such as those of kafka-spark-consumer, write persistent registrations and owner nodes. Nothing
// ends those with the job, so they are inert: they make no member, and fence nobody. They are stored
// beside the directories, where only this port looks. A real key of the same path hides one.

// isClaim reports whether the path is a registration or an owner key.
func (g groupPath) isClaim() bool {
	if g.dir == "ids" {
		return g.name != "" && g.rest == ""
	}
	return g.dir == "owners" && g.isPartition()
}

// hasMembers takes an escaped group.
func (t *tree) hasMembers(group string) bool {
	if ids := t.nodes[t.ids(group)]; ids != nil {
		for _, n := range ids.children {
			if !n.inert {
				return true
			}
		}
	}
	return false
}

// hasMembers also sees the registrations that the plan creates and deletes.
func (p *plan) hasMembers(group string) bool {
	ids := p.get(p.tree.ids(group))
	return ids.children > 0 && (ids.pzxid == pending || p.tree.hasMembers(group))
}

// isOwned reports whether the partition of an offset node has an owner.
func (t *tree) isOwned(g groupPath) bool {
	owner := t.znode(t.groups + g.group + "/owners/" + g.name + "/" + g.rest)
	return owner.exists && !owner.inert
}

// applyInert takes a change of an inert node's key.
func (t *tree) applyInert(path string, e registry.Event, nowMs int64) {
	t.inert[path] = e.KV
	if e.Deleted {
		delete(t.inert, path)
	}
	if n := t.nodes[path]; n == nil || n.kv.Key != path {
		t.applyNode(path, e, nowMs)
	}
}
