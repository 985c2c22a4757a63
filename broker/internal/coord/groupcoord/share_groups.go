package groupcoord

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// shareGroups implements api.ShareGroups. Share groups are in the same shards as the other kinds.
type shareGroups struct{ *Manager }

// errNoShareStates also concerns the share groups that a daemon had before it got --kafka.
var errNoShareStates = &group.Refusal{Code: kerr.InvalidRequest, Message: "a daemon with --kafka has no state of share groups"}

// admitShare returns why this daemon cannot begin to write the records of a share group.
func (m shareGroups) admitShare() error {
	if m.opts.ShareStates == nil {
		return errNoShareStates
	}
	return m.opts.ShareStates.Admit()
}

// ShareGroupHeartbeat implements api.MemberConnection.
func (m connection) ShareGroupHeartbeat(req *kmsg.ShareGroupHeartbeatRequest, clientID, host, software string) func(context.Context) (kmsg.Response, error) {
	h, err := group.ParseShareHeartbeat(req, group.Client{ID: clientID, Host: host, Software: software})
	if err == nil && req.MemberEpoch == 0 {
		err = m.shares.admitShare()
	}
	if err != nil {
		if req.MemberEpoch == 0 {
			m.reportRefusal(req.GroupID, err)
		}
		return func(context.Context) (kmsg.Response, error) { return group.ShareHeartbeatError(err), nil }
	}
	conn := m.watch(m.request, req.GroupID)
	return m.submit(req.GroupID, func(g *group.Machine, call *group.Call, now time.Time) group.Output {
		call.Conn = conn
		return g.ShareHeartbeat(call, h, now)
	}).wait
}

// DescribeShareGroups implements api.ShareGroups.
func (m shareGroups) DescribeShareGroups(ctx context.Context, names []string) ([]kmsg.ShareGroupDescribeResponseGroup, []error) {
	found, problems := make([]kmsg.ShareGroupDescribeResponseGroup, len(names)), make([]error, len(names))
	errs := m.readGroups(ctx, names, func(t *shard, i int) { found[i], problems[i] = t.groups.DescribeShareGroup(names[i]) })
	list := make([]kmsg.ShareGroupDescribeResponseGroup, len(names))
	for i := range names {
		if errs[i] == nil {
			list[i], errs[i] = found[i], problems[i]
		}
	}
	return list, errs
}

// SharePartitions implements api.ShareGroups.
func (m shareGroups) SharePartitions(ctx context.Context, name string) (list []*api.ShareOffset, err error) {
	var known map[string][]share.Partition
	if err := m.readGroups(ctx, []string{name}, func(t *shard, _ int) { known = t.groups.SharePartitions(name) })[0]; err != nil {
		return nil, err
	}
	for _, topic := range slices.Sorted(maps.Keys(known)) {
		for _, p := range known[topic] {
			list = append(list, &api.ShareOffset{Topic: topic, TopicID: p.Topic, Partition: p.Number})
		}
	}
	return list, nil
}

// ReadShareOffsets implements api.ShareGroups.
func (m shareGroups) ReadShareOffsets(ctx context.Context, name string, list []*api.ShareOffset, deadLetters int) {
	partitions := make([]share.Partition, len(list))
	for i, o := range list {
		partitions[i] = share.Partition{Topic: o.TopicID, Number: o.Partition}
	}
	for i, s := range m.opts.ShareStates.Summaries(ctx, name, partitions, deadLetters) {
		list[i].Offset, list[i].LeaderEpoch, list[i].Details, list[i].Err = s.Start, s.LeaderEpoch, &s.SharePartition, s.Err
	}
}

// AlterShareOffsets implements api.ShareGroups.
func (m shareGroups) AlterShareOffsets(ctx context.Context, name string, list []*api.ShareOffset) error {
	if err := m.admitShare(); err != nil {
		return err
	}
	r := &group.OffsetsChange{}
	for _, o := range list {
		r.Reset = append(r.Reset, &group.StateChange{Name: o.Topic, Start: share.Start{Partition: share.Partition{Number: o.Partition}, Offset: o.Offset}})
	}
	if err := m.changeShareOffsets(ctx, name, r); err != nil {
		return err
	}
	isReset := map[registry.TopicPartition]bool{}
	for i, o := range list {
		o.Err = r.Reset[i].Err
		isReset[registry.TopicPartition{Topic: o.Topic, Number: o.Partition}] = o.Err == nil
	}
	m.clearLostLogs(ctx, name, func(p registry.Partition) bool {
		return isReset[p.TopicPartition()]
	})
	return nil
}

// DeleteShareOffsets implements api.ShareGroups.
func (m shareGroups) DeleteShareOffsets(ctx context.Context, name string, topics []string) (map[string]error, error) {
	r := &group.OffsetsChange{Delete: map[string]error{}}
	for _, topic := range topics {
		r.Delete[topic] = nil
	}
	if err := m.changeShareOffsets(ctx, name, r); err != nil {
		return nil, err
	}
	m.clearLostLogs(ctx, name, func(p registry.Partition) bool {
		failure, asked := r.Delete[p.Topic]
		return asked && failure == nil
	})
	return r.Delete, nil
}

// clearLostLogs follows a change of start offsets, which has happened even if the registry is away.
func (m shareGroups) clearLostLogs(ctx context.Context, name string, changed func(registry.Partition) bool) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	if err := keys.ClearLostLogs(ctx, m.opts.Store, m.opts.Root, name, changed); err != nil {
		m.opts.Logger.Warn("a group that was reset may still be reported for a lost log", "group", name, "error", err)
	}
}

func (m shareGroups) deleteShareGroup(ctx context.Context, name string) error {
	return m.changeShareOffsets(ctx, name, &group.OffsetsChange{DeleteGroup: true})
}

// shareChangeWait is below the 30 s after which clients give a request up.
const shareChangeWait = 20 * time.Second

// changeShareOffsets returns the error of the whole request. After one, the group may still be using r.
func (m shareGroups) changeShareOffsets(ctx context.Context, name string, r *group.OffsetsChange) error {
	ctx, cancel := context.WithTimeout(ctx, shareChangeWait)
	defer cancel()
	_, err := m.submit(name, func(g *group.Machine, call *group.Call, now time.Time) group.Output {
		return g.ChangeShareOffsets(call, name, r, now)
	}).wait(ctx)
	return err
}
