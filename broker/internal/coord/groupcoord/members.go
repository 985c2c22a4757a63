package groupcoord

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/group/groupkind"
)

// connection is the Manager for the requests of one connection.
type connection struct {
	*Manager
	opened  time.Time
	viewer  group.Viewer
	request *wire.Request
}

// JoinGroup submits a join, and returns a function that waits for the response. An error
// means that this daemon does not coordinate the group now, or that the context has ended.
func (m connection) JoinGroup(req *kmsg.JoinGroupRequest, clientID, host string) func(context.Context) (kmsg.Response, error) {
	if req.ProtocolType == group.ConsumerType {
		if refuse := m.backend.admitJoin(req.Group, clientID, host); refuse != nil {
			return refuse
		}
	}
	library := group.LibraryOf(m.request.Software)
	return m.submit(req.Group, func(g *group.Machine, call *group.Call, now time.Time) group.Output {
		call.Connected, call.Library = m.opened, library
		return g.Join(call, req, clientID, host, now)
	}).wait
}

// SyncGroup is like JoinGroup.
func (m *Manager) SyncGroup(req *kmsg.SyncGroupRequest) func(context.Context) (kmsg.Response, error) {
	return m.submit(req.Group, func(g *group.Machine, call *group.Call, now time.Time) group.Output { return g.Sync(call, req, now) }).wait
}

// LeaveGroup is like JoinGroup.
func (m *Manager) LeaveGroup(req *kmsg.LeaveGroupRequest) func(context.Context) (kmsg.Response, error) {
	return m.submit(req.Group, func(g *group.Machine, call *group.Call, now time.Time) group.Output { return g.Leave(call, req, now) }).wait
}

// Members implements offsetroute.TopicStore.
func (m *Manager) Members(ctx context.Context, name string) (offsetstore.Members, error) {
	var found offsetstore.Members
	errs := m.readGroups(ctx, []string{name}, func(t *shard, _ int) {
		found = offsetstore.Members{Active: t.active(name)}
	})
	if errs[0] != nil {
		return offsetstore.Members{}, errs[0]
	}
	return found, nil
}

// deleteRecords deletes the records of a group whose offsets are deleted.
func (m *Manager) deleteRecords(ctx context.Context, name string) error {
	_, err := m.submit(name, func(g *group.Machine, call *group.Call, now time.Time) group.Output { return g.Delete(call, name, now) }).wait(ctx)
	return err
}

// groupCall is a request that its group may answer after a later event.
type groupCall struct {
	group.Call
	m         *Manager
	name      string
	partition int32
	held      *coordinator.Call // nil after err
	err       error
}

func (m *Manager) submit(name string, request func(*group.Machine, *group.Call, time.Time) group.Output) *groupCall {
	c := &groupCall{m: m, name: name}
	c.partition, c.err = m.localPartition(name)
	if c.err == nil {
		c.held = m.runtime.Hold(c.partition, func(t *shard, held *coordinator.Call, now time.Time) coordinator.Result {
			c.Handle = held
			return m.carryOut(t, request(t.groups, &c.Call, now))
		})
	}
	return c
}

func (c *groupCall) wait(ctx context.Context) (kmsg.Response, error) {
	if c.err != nil {
		return nil, c.err
	}
	switch err := c.held.Wait(ctx); {
	case err != nil:
		return nil, err
	case c.Response == nil:
		return nil, c.Err
	case c.Err != nil:
		c.m.reportRefusal(c.name, c.Err)
	}
	return c.Response, nil
}

// post passes an event to the groups of t, unless the partition has another shard by then.
func (m *Manager) post(t *shard, event func(now time.Time) group.Output) {
	m.runtime.Post(t.partition, func(current *shard, now time.Time) coordinator.Result {
		if current != t {
			return coordinator.Result{}
		}
		return m.carryOut(t, event(now))
	})
}

// carryOut starts the registry's part of an output, and returns the runtime's.
func (m *Manager) carryOut(t *shard, out group.Output) coordinator.Result {
	name, r := out.Group, coordinator.Result{Once: true}
	for _, call := range out.Answered {
		r.Release = append(r.Release, call.Handle.(*coordinator.Call))
	}
	for _, beat := range out.Woken {
		close(beat.Handle.(chan struct{}))
	}
	if out.SetTimer {
		r.Timers = []coordinator.Timer{{Key: name, At: out.Timer}}
	}
	if out.Write != nil {
		id, size := out.Write.ID, 0
		for _, record := range out.Write.Records {
			r.Records, size = append(r.Records, coordinator.Record(record)), size+len(record.Value)
		}
		r.Written = func(err error, now time.Time) coordinator.Result {
			if err != nil && m.groupWarnings.Allow() {
				m.opts.Logger.Warn("cannot write the record of a group", "group", name, "bytes", size, "error", err)
			}
			return m.carryOut(t, t.groups.Written(name, id, err, now))
		}
	}
	for _, entry := range out.History {
		m.names.Record(*entry)
		if entry.Restart && !entry.Again {
			m.opts.Logger.Info("static member restarted without a rebalance", "group", name, "reason", entry.Reason)
		}
	}
	for _, target := range out.Targets {
		m.opts.GroupMetrics.Targeted(target)
	}
	if out.Problem != nil && m.groupWarnings.Allow() {
		m.opts.Logger.Warn("a group keeps its old target assignment or matches", "group", name, "error", out.Problem)
	}
	if a := out.Assign; a != nil {
		m.workers.Go(func() {
			a.Run()
			m.post(t, func(now time.Time) group.Output { return t.groups.Assigned(name, a, now) })
		})
	}
	if out.States != nil {
		m.shares.changeStates(t, name, out.States)
	}
	if out.StandIns {
		m.standIns.Wake(name)
	}
	if out.Resolve != nil {
		m.resolve(t, name, out.Resolve)
	}
	for _, rebalance := range out.Rebalances {
		m.reportRebalance(rebalance)
	}
	switch {
	case out.Claim:
		m.claimName(t, name)
	case out.Release:
		m.names.Release(name, t.formed(name) && m.backend.mayHaveOffsets(t, name), func(err error) {
			m.post(t, func(now time.Time) group.Output { return t.groups.Released(name, err, now) })
		})
	case out.Forget:
		m.names.Forget(name)
	}
	return r
}

func (m *Manager) claimName(t *shard, name string) {
	done := func(err error) {
		m.post(t, func(now time.Time) group.Output { return t.groups.Claimed(name, err, now) })
	}
	if g, exists := t.groups.Summary(name); g.Kind == groupkind.Share {
		m.names.ClaimShare(name, !exists, done)
	} else {
		m.names.Claim(name, done)
	}
}

func (m *Manager) onTimer(t *shard, name string, now time.Time) coordinator.Result {
	if txn.IsTimer(name) {
		return t.transactions.Tick(name, now)
	}
	return m.carryOut(t, t.groups.Tick(name, now))
}

func (m *Manager) onLoaded(t *shard, now time.Time) coordinator.Result {
	r := coordinator.Result{Once: true, Timers: t.transactions.Loaded()}
	t.pending.Loaded(now)
	t.chargeOffsets()
	if m.backend.isEmpty(t) {
		t.taken = time.Time{}
	}
	if m.host.Term(t.partition).InEtcd {
		m.loaded.Store(t.partition, true)
	}
	t.groups.Loaded(now, func(name string, at time.Time) { r.Timers = append(r.Timers, coordinator.Timer{Key: name, At: at}) })
	m.requestAudit()
	return r
}

func (m *Manager) reportRebalance(r group.Rebalance) {
	m.opts.GroupMetrics.Rebalanced(r)
	m.opts.Logger.Info("group rebalanced", "group", r.Group, "generation", r.Generation, "members", r.Members, "reason", r.Reason)
}

func (m *Manager) reportRefusal(name string, err error) {
	m.opts.GroupMetrics.Refused(err)
	if m.groupWarnings.Allow() {
		m.opts.Logger.Warn("join refused", "group", fmt.Sprintf("%.*s", group.MaxName, name), "error", err)
	}
}
