package offsets

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// A route says where the commits of a Manual must go in order to count.
type route struct {
	phase     string // of the migration record, or empty
	automatic bool   // Kafka clients have written that record
	storage   Storage
	conds     []registry.Cond // under which it stays right
}

// errRerouted makes a commit start again. Callers never see it.
var errRerouted = errors.New("the group has changed its phase, its side or its kind of members")

// routeWait is how long a commit to the topic waits for the registry, which it does not need: while that
// is away, no phase changes.
const routeWait = time.Second

// readRoute adds the store of the group's phase to the program's own.
func (m *Manual) readRoute(ctx context.Context) (*route, error) {
	o, paths := &m.topic.o, m.topic.group
	res, err := o.Store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get(paths.Migration()), registry.Get(paths.Protocol())}})
	if err != nil {
		return nil, fmt.Errorf("read the phase of group %s: %w", o.Group, err)
	}
	g := keys.Parse(o.Root, o.Group, slices.Concat(res.Items[0].KVs, res.Items[1].KVs))
	r := &route{storage: m.storage, conds: []registry.Cond{
		registry.ModifiedAt(paths.Migration(), g.Migration.ModRevision),
		registry.CreatedAt(paths.Protocol(), g.Protocol.CreateRevision),
	}}
	if rec := g.Migration.Valid(); rec != nil {
		r.phase, r.automatic = rec.Phase, rec.Automatic
	}
	switch {
	case g.Protocol.Key != "":
		r.storage = InTopic // the coordinator refuses it beside its members
	case r.phase != "" && r.phase != string(m.storage):
		r.storage = InBoth
	}
	return r, nil
}

// newRoute is readRoute for a reader that starts. It has an idle group taken from the old ZooKeeper.
func (m *Manual) newRoute(ctx context.Context) (*route, error) {
	o := &m.topic.o
	here, err := cutover.Admit(ctx, o.Store, o.Root, o.Group)
	if err != nil {
		return nil, fmt.Errorf("group %s: %w", o.Group, err)
	}
	r, err := m.readRoute(ctx)
	if err == nil {
		r.conds = append(r.conds, here...)
		m.route.Store(r)
	}
	return r, err
}

func (m *Manual) storeOf(storage Storage, r *route) Store {
	inRegistry := NewRegistry(m.topic.o.Store, m.topic.group)
	inRegistry.route = r
	switch storage {
	case InRegistry:
		return inRegistry
	case InTopic:
		return m.topic
	}
	return NewDual(inRegistry, m.topic)
}

// commitByRoute is Store.Commit for all stores that count.
func (m *Manual) commitByRoute(ctx context.Context, list []Commit) (outcomes []Outcome, err error) {
	for r := m.route.Load(); ; r = nil {
		if r == nil {
			if r, err = m.newRoute(ctx); err != nil {
				return nil, err
			}
		}
		outcomes, err = m.storeOf(r.storage, r).Commit(ctx, list)
		rerouted := errors.Is(err, errRerouted) || slices.ContainsFunc(outcomes, func(o Outcome) bool { return errors.Is(o.Err, errRerouted) })
		if !rerouted && (r.storage != InTopic || m.staysInTopic(ctx)) {
			return outcomes, err
		}
	}
}

// staysInTopic follows a commit to the topic alone. A rollback writes its record and then reads the
// topic, so either it sees that commit, or this sees its record.
func (m *Manual) staysInTopic(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, routeWait)
	defer cancel()
	r, err := m.readRoute(ctx)
	return err != nil || r.storage == InTopic
}

// checkRoot precedes the first commit, whose key would make a misspelled root look used.
func (m *Manual) checkRoot(ctx context.Context) error {
	if m.route.Load() != nil {
		return nil
	}
	return m.topic.o.Root.Check(ctx, m.topic.o.Store, m.topic.o.Logger)
}

// checkSide fails if the old ZooKeeper has the group's offsets, which a Manual cannot read there.
func (m *Manual) checkSide(ctx context.Context) error {
	o := &m.topic.o
	side, err := cutover.ReadGroup(ctx, o.Store, o.Root, o.Group)
	side.Inquire(ctx, o.Store, authority.Read)
	if _, objection := side.Facts(o.Group).Decide(authority.Read); objection != nil {
		return fmt.Errorf("fetch offsets of group %s: %w", o.Group, objection)
	}
	return err
}
