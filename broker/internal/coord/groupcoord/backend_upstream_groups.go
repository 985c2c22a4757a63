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

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

const (
	// surveyInterval is the time between two searches for members.
	surveyInterval = 500 * time.Millisecond
	// wantedInterval is the time between two checks of a group for which a client of Kafka waits.
	wantedInterval = 50 * time.Millisecond
	// namedMembers is how many members the refusal of a release names.
	namedMembers = 10
)

// run tells the holder which groups have members, until ctx ends. While the registry cannot
// be read it tells nothing, and every hold stays.
func (b upstreamBackend) run(ctx context.Context) {
	stopped, covered := map[string]bool{}, map[string]time.Time{}
	for b.awaitSurvey(ctx) {
		s, err := b.survey(ctx)
		b.opts.Failures.Note(retrylog.Work("searching for the members of groups"), err, time.Now())
		if err != nil {
			continue
		}
		stopped = b.stopLostGroups(ctx, b.holds.Surveyed(s), stopped)
		covered = b.coverUnreadTopics(s, covered)
	}
}

// stopLostGroups stops the owners in groups that lack their hold. It does so once for each loss, because
// a member may claim, and then wait. It takes and returns whether that has succeeded for each group.
func (b upstreamBackend) stopLostGroups(ctx context.Context, lost []string, before map[string]bool) map[string]bool {
	stopping := func(name string) retrylog.Subject { return retrylog.Group("stopping the members of", name) }
	stopped := map[string]bool{}
	for _, name := range lost {
		var err error
		if !before[name] {
			err = b.stopOwners(ctx, name)
			b.opts.Failures.Note(stopping(name), err, time.Now())
		}
		stopped[name] = err == nil
	}
	for name := range before {
		if _, stillLost := stopped[name]; !stillLost {
			b.opts.Failures.Forget(stopping(name))
		}
	}
	return stopped
}

// awaitSurvey returns when a survey is due, or early when a group that a client of Kafka waits for has
// lost its last member. Nobody reads that group until the survey. It returns false when ctx has ended.
func (b upstreamBackend) awaitSurvey(ctx context.Context) bool {
	for due := time.Now().Add(surveyInterval); pause.Sleep(ctx, wantedInterval); {
		if !time.Now().Before(due) || slices.ContainsFunc(b.holds.Wanted(), func(name string) bool { return b.seemsEmpty(ctx, name) }) {
			return true
		}
	}
	return false
}

// seemsEmpty looks for the members of a group without asking etcd.
func (b upstreamBackend) seemsEmpty(ctx context.Context, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, surveyInterval)
	defer cancel()
	keys, err := b.opts.Roster.Keys(ctx, false)
	if err != nil || len(keys.WithPrefix(b.opts.Root.Group(name).IDs())) > 0 {
		return false
	}
	var g group.Summary
	err = b.readGroups(ctx, []string{name}, func(t *shard, _ int) { g, _ = t.groups.Summary(name) })[0]
	return err == nil && g.Members == 0
}

// stopOwners ends the sessions of the registry's members that own partitions of a group which clients
// of Kafka have got, or could get. Nothing else stops a consumer of Kafka 0.8, or one that commits nothing. They
// register again, and wait for their offsets.
func (b upstreamBackend) stopOwners(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	keys, err := b.opts.Roster.Keys(ctx, false)
	if err != nil {
		return err
	}
	ended := map[registry.LeaseID]bool{0: true}
	for _, kv := range keys.WithPrefix(b.opts.Root.Group(name).IDs()) {
		if rec, _ := registry.ParseConsumer(kv); rec.StandIn != nil {
			ended[kv.Lease] = true // its member stops at its next heartbeat
		}
	}
	for _, kv := range keys.WithPrefix(b.opts.Root.Group(name).Owners()) {
		if ended[kv.Lease] {
			continue
		}
		if err := b.opts.Store.Revoke(ctx, kv.Lease); err != nil && !errors.Is(err, registry.ErrLeaseNotFound) {
			return fmt.Errorf("end the session of an owner: %w", err)
		}
		ended[kv.Lease] = true
		b.opts.Logger.Warn("session of a member ended, because its group is not held in Kafka", "group", name, "owner", fmt.Sprintf("%.256s", kv.Value))
	}
	return nil
}

func (b upstreamBackend) survey(ctx context.Context) (holds.Survey, error) {
	s := holds.Survey{Began: time.Now(), Shards: map[int32]bool{}, Groups: map[string]holds.Members{}, Sightings: map[string]holds.Sighting{}}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	keys, err := b.opts.Roster.Keys(ctx, true)
	if err != nil {
		return s, err
	}
	led := b.host.Led()
	calls, consumers := make([]*coordinator.Call, len(led)), make([][]group.Summary, len(led))
	for i, p := range led {
		calls[i] = b.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
			for g := range t.groups.All() {
				if (g.Members > 0 || s.Began.Sub(g.Since) < holds.SightingLasts) && g.ProtocolType == group.ConsumerType {
					consumers[i] = append(consumers[i], g)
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
		for _, g := range consumers[i] {
			if g.Members > 0 {
				s.Groups[g.Name] = holds.Members{Shard: p, InKafka: true, Assignor: g.Protocol}
			} else {
				s.Sightings[g.Name] = holds.Sighting{Shard: p, At: g.Since}
			}
		}
	}
	snap := b.opts.Cluster.Snapshot()
	for kv := range keys.All(follower.RosterGroups) {
		if !strings.Contains(kv.Key, "/ids/") { // most keys are owners, and parsing them is costly
			continue
		}
		at := b.opts.Root.Locate(kv.Key)
		if _, found := s.Groups[at.Group]; found || at.Kind != registry.KindMember || len(at.Group) > maxString {
			continue
		}
		if p, exists := b.host.PartitionOf(&snap, at.Group); exists && s.Shards[p] {
			s.Groups[at.Group] = holds.Members{
				Shard:   p,
				InKafka: b.mayHold(at.Group) && b.router.MembersUseTopic(ctx, at.Group),
				Taken:   b.opts.Gate.HasTaken(at.Group),
			}
		} else if exists {
			s.Sightings[at.Group] = holds.Sighting{Shard: p, At: s.Began}
		}
	}
	return s, nil
}

// admitJoin returns nil if a consumer may join a group. Otherwise it asks for the hold, and returns
// a function that waits for the outcome and has the client try again. The join itself does not
// wait, because later requests of its connection would overtake it.
func (b upstreamBackend) admitJoin(name, clientID, host string) func(context.Context) (kmsg.Response, error) {
	if name == "" || len(name) > group.MaxName {
		return nil
	}
	p, err := b.localPartition(name)
	if held, _ := b.holds.State(name); held || err != nil {
		return nil
	}
	if !b.mayHold(name) {
		return func(ctx context.Context) (kmsg.Response, error) {
			if err := b.opts.Gate.AwaitOffsets(ctx, name); err != nil {
				return nil, askAgain(err)
			}
			return nil, kerr.CoordinatorLoadInProgress
		}
	}
	// The join goes on without a hold, and the registry refuses it. If the members there leave just now, the
	// client's fetch of its offsets takes the hold.
	if !b.peekUsers(name).Allows(authority.HoldForJoin) {
		return nil
	}
	who := fmt.Sprintf("%.256s on %s", clientID, strings.TrimPrefix(host, "/"))
	hold := b.holds.Submit(&holds.Request{Kind: holds.Acquire, Group: name, Shard: p, Sender: holds.Member, Client: who})
	return func(ctx context.Context) (kmsg.Response, error) {
		if err := hold.Wait(ctx); err != nil {
			return nil, askAgain(err)
		}
		return nil, kerr.CoordinatorLoadInProgress
	}
}

// peekUsers returns the members and the phase of a group as this daemon last saw them. It does not block.
func (b upstreamBackend) peekUsers(name string) authority.Facts {
	paths := b.opts.Root.Group(name)
	users := authority.Facts{Group: name, Mixed: len(b.opts.Roster.Peek(paths.Mixed())) > 0, Dual: b.router.InDual(name)}
	for _, kv := range b.opts.Roster.Peek(paths.IDs()) {
		users.Members = append(users.Members, strings.TrimPrefix(kv.Key, paths.IDs()))
	}
	return users
}

// taken reports whether clients of Kafka have a group, or could get it. Its members here must then stop reading.
func (b upstreamBackend) taken(name string) bool {
	_, taken := b.holds.State(name)
	return taken
}

// DescribeHolds implements api.KafkaHolds.
func (b upstreamBackend) DescribeHolds(ctx context.Context, names []string, withOffsets bool) ([]kmsg.DescribeGroupsResponseGroup, []error) {
	list, errs := make([]kmsg.DescribeGroupsResponseGroup, len(names)), make([]error, len(names))
	for i, hold := range b.holds.DescribeFully(ctx, names, withOffsets) {
		list[i].State = group.Empty.String()
		client.SetHold(&list[i].UnknownTags, hold)
	}
	return list, errs
}

// ReleaseGroup implements api.KafkaHolds.
func (b upstreamBackend) ReleaseGroup(ctx context.Context, name string) (kmsg.Response, error) {
	began := time.Now()
	p, err := b.localPartition(name)
	if err != nil {
		return nil, err
	}
	members, err := b.memberIDs(ctx, name)
	if err != nil {
		return nil, err
	}
	if len(members) > 0 && !b.holds.Needed(name) {
		// The members of a group that returns to the old ZooKeeper stay registered, and read nothing. The Gate may not know of the return yet.
		side, err := cutover.ReadGroup(ctx, b.opts.Store, b.opts.Root, name)
		if err != nil {
			return nil, askAgain(err)
		}
		if side != nil && side.Record.State == cutover.Returning {
			members = nil
		}
	}
	named := min(len(members), namedMembers)
	answer := client.Release{Members: members[:named], More: len(members) - named}
	if len(members) == 0 {
		r := b.holds.Submit(&holds.Request{Kind: holds.Release, Group: name, Shard: p, Sender: holds.Tool, AsOf: began})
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
func (b upstreamBackend) memberIDs(ctx context.Context, name string) (ids []string, err error) {
	var d group.Description
	if err := b.readGroups(ctx, []string{name}, func(t *shard, _ int) { d = t.describe(name, true) })[0]; err != nil {
		return nil, err
	}
	for _, member := range d.Members {
		ids = append(ids, member.MemberID)
	}
	keys, err := b.opts.Roster.Keys(ctx, true)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", kerr.CoordinatorLoadInProgress, err)
	}
	for _, kv := range keys.WithPrefix(b.opts.Root.Group(name).IDs()) {
		ids = append(ids, b.opts.Root.Locate(kv.Key).Member)
	}
	return ids, nil
}

// completeList adds the groups that exist only in Kafka, if they are this daemon's to list.
func (b upstreamBackend) completeList(ctx context.Context, list []kmsg.ListGroupsResponseGroup, own func(name string) bool, ownView bool) ([]kmsg.ListGroupsResponseGroup, error) {
	names, err := b.holds.List(ctx)
	known := make(map[string]bool, len(list))
	for _, g := range list {
		known[g.Group] = true
	}
	for _, name := range names {
		if !known[name] && own(name) {
			known[name], list = true, append(list, listed(name, group.Empty, ""))
		}
	}
	if ownView {
		b.markAwaited(list)
	}
	return list, err
}

// markAwaited shows the groups without members as rebalancing while clients wait for their holds.
// Muster's tools then ask why.
func (b upstreamBackend) markAwaited(list []kmsg.ListGroupsResponseGroup) {
	for i := range list {
		if g := &list[i]; g.GroupState == group.Empty.String() && b.holds.Awaited(g.Group) {
			g.GroupState = group.PreparingRebalance.String()
		}
	}
}

// completeDescriptions marks as Empty the unknown groups that Kafka has. Muster's tools get no error
// if Kafka does not answer: they need the members here, and ask about Kafka separately.
func (b upstreamBackend) completeDescriptions(ctx context.Context, names []string, list []kmsg.DescribeGroupsResponseGroup, errs []error, ownView bool) {
	var unknown []string
	var at []int
	for i, name := range names {
		if errs[i] == nil && list[i].State == "" {
			unknown, at = append(unknown, name), append(at, i)
		}
	}
	for n, hold := range b.holds.Describe(ctx, unknown) {
		if hold.Known {
			list[at[n]].State = group.Empty.String()
		} else if hold.Problem != "" && !ownView {
			errs[at[n]] = fmt.Errorf("%s: %w", hold.Problem, kerr.CoordinatorLoadInProgress)
		}
	}
}

// expireGroups asks Kafka, which expires the offsets itself.
func (b upstreamBackend) expireGroups(ctx context.Context, p int32) error {
	var groups []kmsg.ListGroupsResponseGroup
	if err := b.submitList(p, &groups).Wait(ctx); err != nil {
		return err
	}
	for _, g := range slices.DeleteFunc(groups, func(g kmsg.ListGroupsResponseGroup) bool { return g.GroupState != group.Empty.String() }) {
		found, err := b.holds.Read(ctx, g.Group, nil, false)
		if err != nil && !errors.Is(err, kerr.GroupAuthorizationFailed) {
			return err
		}
		if held, _ := b.holds.State(g.Group); err == nil && len(found) == 0 && !held {
			b.runtime.Post(p, func(t *shard, now time.Time) coordinator.Result { return b.carryOut(t, t.groups.Expire(g.Group, now)) })
		}
	}
	return nil
}
