package groups

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// To check an assignment, daemons and tools expand a registry group's filters and divide its partitions, as
// its members do. Package rebalance limits that work; see its CheckFilters and AssignWithinLimits. Members have
// no such limit.

// Picture is a group as it stood at one revision: who is in it, who owns what, and
// who is to own it.
type Picture struct {
	Group    string
	Revision int64
	Snapshot rebalance.Snapshot
	Members  map[string]Registration // by consumer id
	Owners   map[registry.Partition]Owner
	// Due is what the strategy says; nil without members, if Refusal or TooCostly is set, or if
	// ZooKeeper members divide by their own rule.
	Due     *rebalance.Assignment
	Refusal error // why the group cannot be divided
	// TooCostly is a rebalance.ErrTooCostly if the group is beyond a limit. Any registered owner
	// then counts as right, and filters may be shown without their topics.
	TooCostly error

	clients  map[string]string // of ZooKeeper members
	inferred string            // their strategy, unless it is what the registrations say
	rule     jvmRule

	orders   placement.Record
	reserved []string           // the members whose registration only keeps their place
	drained  rebalance.Snapshot // the drained members alone, with their former subscriptions
}

// Registration is a member's key.
type Registration struct {
	registry.ConsumerRecord
	Lease registry.LeaseID
}

// Owner is an owner key.
type Owner struct {
	Value  string // verbatim
	Token  int64  // create-revision
	Lease  registry.LeaseID
	Member string // the registered consumer that Value names; empty if it names none
	Stream int32  // of Member; -1 if Value names none
}

// Painter makes the Pictures of one group. It remembers what it has parsed, but nothing of the
// topics that the group does not read. It must not be used concurrently.
type Painter struct {
	group  string
	root   registry.Root
	reader *rebalance.Reader
	topics *keys.Selection // nil in a plain Painter

	painted bool
	rule    jvmRule // by which JVM consumers last divided the group
}

// NewPainter returns the Painter of a group.
func NewPainter(root registry.Root, group string) *Painter {
	pr := newPlainPainter(root, group)
	pr.topics = &keys.Selection{}
	return pr
}

// newPlainPainter returns a Painter that remembers all topics that it is given. That is quicker for
// one group, or for one look.
func newPlainPainter(root registry.Root, group string) *Painter {
	return &Painter{group: group, root: root, reader: rebalance.NewReader(root, root.Group(group), "")}
}

// Paint makes the Picture at a revision from the group's keys, of which it looks at
// registrations, owners, the target and the pauses, and from those of topics. Both are in byte order, as
// a list or a View has them. It recognizes ZooKeeper members if keys also has their session
// records. Errors name keys that cannot be read, which are left out.
func (pr *Painter) Paint(revision int64, kvs, topics []registry.KV) (*Picture, []error) {
	return pr.paint(revision, keys.Parse(pr.root, pr.group, kvs), topics)
}

func (pr *Painter) paint(revision int64, g *keys.Group, topics []registry.KV) (*Picture, []error) {
	p := &Picture{Group: pr.group, Revision: revision, Members: map[string]Registration{}, Owners: map[registry.Partition]Owner{}}
	p.clients = g.Clients
	for id, k := range g.Members {
		if k.Err == nil && k.Lease != 0 && !g.Registering(id) { // the reader reports the others
			p.Members[id] = Registration{k.Record, k.Lease}
		}
	}
	for _, k := range g.Owners {
		o := Owner{Value: k.Record, Token: k.CreateRevision, Lease: k.Lease, Stream: -1}
		if id, stream, ok := rebalance.ParseThread(o.Value, p.registered); ok {
			o.Member, o.Stream = id, stream
		}
		p.Owners[k.Partition] = o
	}
	selected := pr.selectTopics(p, g, topics)
	bad := pr.readSnapshot(p, g, selected)
	pr.readPlacement(p, g, topics)
	if len(p.Snapshot.Members) > 0 && p.TooCostly == nil {
		p.Due, p.Refusal = rebalance.AssignWithinLimits(p.Snapshot)
		if errors.Is(p.Refusal, rebalance.ErrTooCostly) {
			p.TooCostly, p.Refusal = p.Refusal, nil
		}
	}
	pr.inferStrategy(p, g, selected)
	pr.painted = true
	return p, slices.Concat(bad, g.Errors(g.Paths.Owners()), g.Errors(g.Paths.Paused()))
}

// selectTopics returns the records of the topics that the group reads. It sets p.TooCostly if the
// filters are.
func (pr *Painter) selectTopics(p *Picture, g *keys.Group, topics []registry.KV) []registry.KV {
	var filtered []registry.ConsumerRecord
	for _, m := range p.Members {
		if m.Pattern != registry.PatternStatic {
			filtered = append(filtered, m.ConsumerRecord)
		}
	}
	if len(filtered) > 0 {
		p.TooCostly = rebalance.CheckFilters(filtered, countTopics(pr.root, topics))
	}
	if pr.topics == nil {
		return topics
	}
	var ids []registry.KV // whose filters are matched
	if len(filtered) > 0 && p.TooCostly == nil {
		ids = registrations(g)
	}
	selected, err := pr.topics.Select(pr.root, g, p.Revision, ids, topics)
	p.TooCostly = cmp.Or(p.TooCostly, err)
	return selected
}

// readSnapshot sets the Snapshot of p. If the filters are too costly, they subscribe to nothing in it.
func (pr *Painter) readSnapshot(p *Picture, g *keys.Group, topics []registry.KV) (bad []error) {
	ids := slices.Clone(registrations(g))
	if p.TooCostly == nil {
		p.Snapshot, bad, p.TooCostly = pr.reader.ReadInTime(p.Revision, ids, topics, g.Target)
		if p.TooCostly == nil {
			addPauses(pr.reader, &p.Snapshot, g)
			return bad
		}
	}
	for i, kv := range ids {
		id, _ := g.Paths.ParseID(kv.Key)
		if m, ok := p.Members[id]; ok && m.Pattern != registry.PatternStatic {
			m.Pattern, m.Subscription = registry.PatternStatic, map[string]int32{}
			ids[i] = keys.WithRecord(kv, m.ConsumerRecord)
		}
	}
	pr.reader = rebalance.NewReader(pr.root, g.Paths, "")
	reader := rebalance.NewReader(pr.root, g.Paths, "")
	p.Snapshot, bad = reader.Read(p.Revision, ids, topics, g.Target)
	addPauses(reader, &p.Snapshot, g)
	return bad
}

// countTopics leaves out the keys below topics.
func countTopics(root registry.Root, kvs []registry.KV) (n int) {
	prefix := root.Topics()
	for i := range kvs {
		if !strings.Contains(strings.TrimPrefix(kvs[i].Key, prefix), "/") {
			n++
		}
	}
	return n
}

// anyOwner reports whether it is unknown who is due what, so that any registered owner is right.
func (p *Picture) anyOwner() bool { return p.inferred == strategyOfClient || p.TooCostly != nil }

func (p *Picture) registered(id string) bool { _, ok := p.Members[id]; return ok }

// Strategy is what the members agree on; empty without members.
func (p *Picture) Strategy() string {
	if len(p.Snapshot.Members) == 0 {
		return ""
	}
	return cmp.Or(p.inferred, rebalance.Agree(p.Snapshot.Members))
}
