package groupcoord

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/group/watch"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/registry"
)

const (
	// surveyInterval is the time between two searches for members. A release waits for the next.
	surveyInterval = 500 * time.Millisecond
	// namedMembers is how many members the refusal of a release names.
	namedMembers = 10
)

// ConfirmLead implements holds.Options.Confirm.
func (m *Manager) ConfirmLead(ctx context.Context, p int32) error {
	return m.runtime.Submit(p, func(*shard, time.Time) coordinator.Result { return coordinator.Result{} }).Wait(ctx)
}

// surveyLoop tells the holder which groups have members, until ctx ends. While the registry cannot
// be read it tells nothing, and every hold stays.
func (m *Manager) surveyLoop(ctx context.Context) {
	stopped := map[string]bool{}
	for pause.Sleep(ctx, surveyInterval) {
		s, err := m.survey(ctx)
		if err != nil {
			continue
		}
		before := stopped
		stopped = map[string]bool{}
		for _, name := range m.opts.Holds.Surveyed(s) {
			stopped[name] = before[name] || m.stopOwners(ctx, name) == nil // once: a member may claim, and then wait
		}
	}
}

// stopOwners ends the sessions of the registry's members that own partitions of a group which clients
// of Kafka have got. Nothing else stops a consumer of Kafka 0.8, or one that commits nothing. They
// register again, and wait for their offsets.
func (m *Manager) stopOwners(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	keys, err := m.opts.Roster.Keys(ctx, false)
	if err != nil {
		return err
	}
	ended := map[registry.LeaseID]bool{0: true}
	for _, kv := range keys.WithPrefix(m.opts.Root.Group(name).IDs()) {
		if rec, _ := registry.ParseConsumer(kv); rec.StandIn != nil {
			ended[kv.Lease] = true // its member stops at its next heartbeat
		}
	}
	for _, kv := range keys.WithPrefix(m.opts.Root.Group(name).Owners()) {
		if ended[kv.Lease] {
			continue
		}
		if err := m.opts.Store.Revoke(ctx, kv.Lease); err != nil && !errors.Is(err, registry.ErrLeaseNotFound) {
			return err
		}
		ended[kv.Lease] = true
		m.opts.Logger.Warn("session of a member ended, because its group is not held in Kafka", "group", name, "owner", fmt.Sprintf("%.256s", kv.Value))
	}
	return nil
}

func (m *Manager) survey(ctx context.Context) (holds.Survey, error) {
	s := holds.Survey{Began: time.Now(), Shards: map[int32]bool{}, Groups: map[string]holds.Members{}}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	keys, err := m.opts.Roster.Keys(ctx, true)
	if err != nil {
		return s, err
	}
	led := m.host.Led()
	calls, consumers := make([]*coordinator.Call, len(led)), make([][]string, len(led))
	for i, p := range led {
		calls[i] = m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
			for g := range t.groups.All() {
				if g.Members > 0 && g.ProtocolType == group.ConsumerType {
					consumers[i] = append(consumers[i], g.Name)
				}
			}
			return coordinator.Result{Once: true}
		})
	}
	for i, p := range led {
		if calls[i].Wait(ctx) != nil {
			continue
		}
		s.Shards[p] = true
		for _, name := range consumers[i] {
			s.Groups[name] = holds.Members{Shard: p, InKafka: true}
		}
	}
	snap := m.opts.Cluster.Snapshot()
	for kv := range keys.All(watch.RosterGroups) {
		if !strings.Contains(kv.Key, "/ids/") { // most keys are owners, and parsing them is costly
			continue
		}
		at := m.opts.Root.Locate(kv.Key)
		if _, found := s.Groups[at.Group]; found || at.Kind != registry.KindMember || len(at.Group) > maxString {
			continue
		}
		if p, exists := m.host.PartitionOf(&snap, at.Group); exists && s.Shards[p] {
			s.Groups[at.Group] = holds.Members{Shard: p, InKafka: m.router.MembersUseTopic(ctx, at.Group)}
		}
	}
	return s, nil
}

// holdFirst returns nil if a consumer may join a group. Otherwise it asks for the hold, and returns
// a function that waits for the outcome and has the client try again. The join itself does not
// wait, because later requests of its connection would overtake it.
func (m *Manager) holdFirst(name, clientID, host string) func(context.Context) (kmsg.Response, error) {
	if m.opts.Holds == nil || name == "" || len(name) > group.MaxName {
		return nil
	}
	p, err := m.localPartition(name)
	if held, _ := m.opts.Holds.State(name); held || err != nil {
		return nil
	}
	who := fmt.Sprintf("%.256s on %s", clientID, strings.TrimPrefix(host, "/"))
	hold := m.opts.Holds.Submit(&holds.Request{Kind: holds.Acquire, Group: name, Shard: p, Sender: holds.Member, Client: who})
	return func(ctx context.Context) (kmsg.Response, error) {
		if err := hold.Wait(ctx); err != nil {
			return nil, askAgain(err)
		}
		return nil, kerr.CoordinatorLoadInProgress
	}
}

// taken reports whether clients of Kafka have a group. Its members here must then stop reading.
func (m *Manager) taken(name string) bool {
	if m.opts.Holds == nil {
		return false
	}
	_, taken := m.opts.Holds.State(name)
	return taken
}

// DescribeHolds implements api.KafkaHolds.
func (m *Manager) DescribeHolds(ctx context.Context, names []string) ([]kmsg.DescribeGroupsResponseGroup, []error) {
	list, errs := make([]kmsg.DescribeGroupsResponseGroup, len(names)), make([]error, len(names))
	for i, hold := range m.opts.Holds.Describe(ctx, names) {
		list[i].State = group.Empty.String()
		client.SetHold(&list[i].UnknownTags, hold)
	}
	return list, errs
}

// ReleaseGroup implements api.KafkaHolds.
func (m *Manager) ReleaseGroup(ctx context.Context, name string) (kmsg.Response, error) {
	began := time.Now()
	p, err := m.localPartition(name)
	if err != nil {
		return nil, err
	}
	members, err := m.memberIDs(ctx, name)
	if err != nil {
		return nil, err
	}
	named := min(len(members), namedMembers)
	answer := client.Release{Members: members[:named], More: len(members) - named}
	if len(members) == 0 {
		r := m.opts.Holds.Submit(&holds.Request{Kind: holds.Release, Group: name, Shard: p, Sender: holds.Tool, AsOf: began})
		switch err := r.Wait(ctx); {
		case err == nil:
			answer.WasHeld = r.WasHeld
		case errors.Is(err, kerr.CoordinatorLoadInProgress) || errors.Is(err, kerr.NotCoordinator):
			return nil, err
		default:
			answer.Problem = err.Error()
		}
	}
	resp := kmsg.NewPtrLeaveGroupResponse()
	client.SetHold(&resp.UnknownTags, answer)
	return resp, nil
}

// memberIDs returns the members of a group, of either kind.
func (m *Manager) memberIDs(ctx context.Context, name string) (ids []string, err error) {
	var d group.Description
	if err := m.readGroups(ctx, []string{name}, func(t *shard, _ int) { d = t.describe(name, true) })[0]; err != nil {
		return nil, err
	}
	for _, member := range d.Members {
		ids = append(ids, member.MemberID)
	}
	keys, err := m.opts.Roster.Keys(ctx, true)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", kerr.CoordinatorLoadInProgress, err)
	}
	for _, kv := range keys.WithPrefix(m.opts.Root.Group(name).IDs()) {
		ids = append(ids, m.opts.Root.Locate(kv.Key).Member)
	}
	return ids, nil
}

// addKafkaGroups adds the groups that exist only in Kafka, if they are this daemon's to list.
func (m *Manager) addKafkaGroups(ctx context.Context, list []kmsg.ListGroupsResponseGroup, own func(name string) bool) ([]kmsg.ListGroupsResponseGroup, error) {
	names, err := m.opts.Holds.List(ctx)
	known := make(map[string]bool, len(list))
	for _, g := range list {
		known[g.Group] = true
	}
	for _, name := range names {
		if !known[name] && own(name) {
			known[name], list = true, append(list, listed(name, group.Empty, ""))
		}
	}
	return list, err
}

// markAwaited shows the groups without members as rebalancing while clients wait for their holds.
// Muster's tools then ask why.
func (m *Manager) markAwaited(list []kmsg.ListGroupsResponseGroup) {
	for i := range list {
		if g := &list[i]; g.GroupState == group.Empty.String() && m.opts.Holds.Awaited(g.Group) {
			g.GroupState = group.PreparingRebalance.String()
		}
	}
}

// describeKafkaGroups marks as Empty the unknown groups that Kafka has. Muster's tools get no error
// if Kafka does not answer: they need the members here, and ask about Kafka separately.
func (m *Manager) describeKafkaGroups(ctx context.Context, names []string, list []kmsg.DescribeGroupsResponseGroup, errs []error, ownView bool) {
	var unknown []string
	var at []int
	for i, name := range names {
		if errs[i] == nil && list[i].State == "" {
			unknown, at = append(unknown, name), append(at, i)
		}
	}
	for n, hold := range m.opts.Holds.Describe(ctx, unknown) {
		if hold.Known {
			list[at[n]].State = group.Empty.String()
		} else if hold.Problem != "" && !ownView {
			errs[at[n]] = fmt.Errorf("%s: %w", hold.Problem, kerr.CoordinatorLoadInProgress)
		}
	}
}

// expireKafkaGroups is expireGroups for groups whose offsets are in Kafka, which expires those.
func (m *Manager) expireKafkaGroups(ctx context.Context, p int32) error {
	var groups []kmsg.ListGroupsResponseGroup
	if err := m.submitList(p, &groups).Wait(ctx); err != nil {
		return err
	}
	for _, g := range slices.DeleteFunc(groups, func(g kmsg.ListGroupsResponseGroup) bool { return g.GroupState != group.Empty.String() }) {
		found, err := m.opts.Holds.Read(ctx, g.Group, nil, false)
		if err != nil && !errors.Is(err, kerr.GroupAuthorizationFailed) {
			return err
		}
		if held, _ := m.opts.Holds.State(g.Group); err == nil && len(found) == 0 && !held {
			m.runtime.Post(p, func(t *shard, now time.Time) coordinator.Result { return m.carryOut(t, t.groups.Expire(g.Group, now)) })
		}
	}
	return nil
}
