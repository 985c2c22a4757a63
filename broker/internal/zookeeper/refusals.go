package zookeeper

import (
	"encoding/json"
	"fmt"
	"maps"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// The consumer of Kafka 0.8 tries a rebalance four times, and then reads nothing until its
// group changes. So a session that was refused an owner key gets a child event on the group's
// ids when that key becomes free. Refusals are stored under the session's lease, because the
// client may be connected to another daemon by then.

// maxRefusals bounds a record. Any one key is enough to wake the consumer, which needs them
// all and is refused the others again.
const maxRefusals = 32

// refusedKeys are the owner keys that a session waits for in one group.
type refusedKeys struct {
	tokens   map[string]int64 // the create revision of each key
	revision int64            // of the record
}

func (t *tree) applyRefusal(group string, id registry.LeaseID, e registry.Event) {
	if r := (refusedKeys{revision: e.ModRevision}); !e.Deleted && json.Unmarshal(e.Value, &r.tokens) == nil {
		setNested(t.refusals, group, id, r)
	} else {
		deleteNested(t.refusals, group, id)
	}
}

func (l layout) ids(group string) string { return l.groups + group + "/ids" }

// awaited returns a session's refusals, unless a change of members has woken it since.
func (t *tree) awaited(group string, id registry.LeaseID) map[string]int64 {
	r := t.refusals[group][id]
	if ids := t.nodes[t.ids(group)]; ids != nil && ids.pzxid > r.revision {
		return nil
	}
	return r.tokens
}

// needsWakeup is false for kafka-node. It retries by itself, and ignores events once it has given
// up. An event would only add a rebalance, in which it can repeat records.
func (t *tree) needsWakeup(group string, id registry.LeaseID) bool {
	_, client := keys.ParseZooKeeperMember(registry.KV{Value: t.registration(group, id)})
	return client != keys.ClientNode
}

// registration returns the data of a session's member in a group.
func (t *tree) registration(group string, id registry.LeaseID) []byte {
	return t.znode(t.ids(group) + "/" + t.member(group, id)).data
}

// wakeRefused adds the events for a deleted key.
func (t *tree) wakeRefused(path string) {
	group := t.inGroup(path).group
	for id := range t.refusals[group] {
		if _, ok := t.awaited(group, id)[path]; ok && t.needsWakeup(group, id) {
			t.events = append(t.events, event{kind: childrenChanged, path: t.ids(group), session: id})
		}
	}
}

// missedWakeup reports whether path is the ids of a group in which a key that the session
// was refused has become free since its last claim.
func (t *tree) missedWakeup(path string, id registry.LeaseID) bool {
	if group := t.inGroup(path).group; path == t.ids(group) {
		for owner, token := range t.awaited(group, id) {
			if t.znode(owner).czxid != token {
				return t.needsWakeup(group, id)
			}
		}
	}
	return false
}

// updateRefusals rewrites a session's record after it has tried to create the node at path.
func (p *plan) updateRefusals(s *session, path string) {
	t := p.tree
	g := t.inGroup(path)
	if g.dir != "owners" || !g.isPartition() {
		return
	}
	old := t.awaited(g.group, s.id)
	tokens := map[string]int64{}
	for owner, token := range old {
		if t.znode(owner).czxid == token {
			tokens[owner] = token
		}
	}
	if owner := p.get(path); owner.exists && owner.lease != s.id && len(tokens) < maxRefusals {
		tokens[path] = owner.czxid
	}
	key := fmt.Sprintf("%s%s/%s/%x", keys.ZooKeeperPrefix(t.root), keys.ZooKeeperRefusalsDir, g.group, int64(s.id))
	if _, stored := t.refusals[g.group][s.id]; stored && len(tokens) == 0 {
		p.ops = append(p.ops, registry.Delete(key))
	} else if !maps.Equal(old, tokens) {
		value, _ := json.Marshal(tokens) // cannot fail
		p.ops = append(p.ops, registry.Put(key, value, s.id))
	}
}
