package groups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Verdict says whether a group is in order. In a registry group, each subscribed partition must
// belong to the registered thread that the strategy assigns it to. A Kafka group must be stable,
// with one owner for each partition. A paused partition must have no owner. In both, every member must have a topic that exists.
// During a cut-over, Muster must have the group, and no consumer may be left in the old ZooKeeper.
// A mixed group counts as a registry group whose Kafka clients must have what their stand-ins own.
type Verdict struct {
	Group    string   `json:"group"`
	Revision int64    `json:"revision"`
	Right    bool     `json:"right"`
	Members  int      `json:"members"`
	Strategy *string  `json:"strategy"` // nil without members
	Reasons  []string `json:"reasons"`  // why it is not right
	// Waiting names subscribed topics that do not exist. If they leave a member without
	// any topic, they are among the Reasons instead.
	Waiting  []string  `json:"waiting"`
	Classic  *Classic  `json:"classic,omitempty"`  // of a classic group
	Consumer *Consumer `json:"consumer,omitempty"` // of a consumer-protocol group
	// Placements has the pauses and drains, which are in order, and the reserved places, which are
	// also among the Reasons.
	Placements []Placement `json:"placements,omitempty"`
}

// Verify looks at a group once. One without members is right, as it was for 0.8.2's tool.
// If the coordinator of its members does not answer, the error is ErrUnknownMembers.
func Verify(ctx context.Context, st registry.Store, root registry.Root, group string) (*Verdict, []error, error) {
	kvs, topics, revision, err := listWithTopics(ctx, st, root, group, true)
	if err != nil {
		return nil, nil, fmt.Errorf("verify group %s: %w", group, err)
	}
	side, err := cutover.ReadGroup(ctx, st, root, group)
	if err != nil {
		return nil, nil, fmt.Errorf("verify group %s: %w", group, err)
	}
	var answer groupapi.Classic
	if traces := kafkagroup.ReadTraces(root, kvs); traces.Claimed || traces.Mixed || !traces.Registered {
		answer = kafkagroup.Describe(ctx, st, root, group)
	}
	l, _ := Read(root, group, revision, kvs, IndexTopics(root, topics), answer) // offsets and history do not matter here
	l.setCutover(side)
	if len(kvs) == 0 && !l.kind.IsKafka() && !side.Reported() {
		return nil, nil, fmt.Errorf("verify group %s: %w: %s", group, ErrNotFound, group)
	}
	v, err := l.verdict(answer)
	return v, l.bad, err
}

// verdict takes the answer that l was read with. It fails if the members are unknown.
func (l *Layout) verdict(answer groupapi.Classic) (*Verdict, error) {
	v := &Verdict{Group: l.Group, Revision: l.Revision, Members: len(l.Members), Strategy: l.Strategy,
		Reasons: []string{}, Waiting: []string{}, Classic: l.Classic, Consumer: l.Consumer, Placements: l.Placements}
	switch {
	case l.State == StateUnknown, l.Kind == KindMixed && answer.Err != nil:
		return nil, fmt.Errorf("verify group %s: its %w: %w", l.Group, ErrUnknownMembers, answer.Err)
	case l.State == StateWaiting:
	case l.kind.IsKafka():
		v.Reasons = append(v.Reasons, slices.Concat(intruders(l.picture), l.kafkaUnfit(), unreadable(answer))...)
	case v.Members > 0:
		v.Reasons = append(append(v.Reasons, incompatible(l.keys)...), l.picture.Unfit()...)
	}
	v.Reasons = append(v.Reasons, slices.Concat(l.cutoverUnfit(), l.PlacementFaults())...)
	if err := l.faults.unreadable; err != nil {
		v.Reasons = append(v.Reasons, fmt.Sprintf("Group %s %s: %v", l.Group, ordersUnreadable, err))
	}
	if l.Kind == KindMixed {
		v.Reasons = append(v.Reasons, l.mixedUnfit(answer)...)
	}
	for _, m := range l.Missing {
		if m.Idle {
			v.Reasons = append(v.Reasons, fmt.Sprintf("Consumer %s has no topic: %s", m.Member, m.Text))
		} else {
			v.Waiting = append(v.Waiting, m.Text)
		}
	}
	v.Right = len(v.Reasons) == 0
	return v, nil
}

// Unfit returns the reasons why a registry group is not in order. It uses the sentences of
// Kafka 0.8.2's tool where that has one, because scripts look for them.
func (p *Picture) Unfit() []string {
	var reasons []string
	say := func(format string, args ...any) { reasons = append(reasons, fmt.Sprintf(format, args...)) }
	if p.Refusal != nil {
		say("Group %s cannot be assigned: %v", p.Group, p.Refusal)
	}
	if p.TooCostly != nil {
		say("Group %s is %v", p.Group, p.TooCostly)
	}
	for _, id := range p.reserved {
		say("Consumer %s has stopped, and its place is reserved", id)
	}
	owned := map[string]bool{}
	for partition := range p.Owners {
		owned[partition.Topic] = true
	}
	told := map[string]bool{}
	for _, pl := range p.Places() {
		name := fmt.Sprintf("[%s,%d]", pl.Topic, pl.Number)
		switch {
		case pl.Standing == StandingRight || pl.Standing == StandingKept:
		case pl.Standing == StandingPaused || pl.Standing == StandingReserved:
		case pl.Owner == nil && p.onlyDrained(pl.Topic): // Layout.PlacementFaults names the members
		case pl.Owner == nil && !owned[pl.Topic]:
			if !told[pl.Topic] {
				told[pl.Topic] = true
				say("No owners for any partitions for topic %s", pl.Topic)
			}
		case pl.Owner == nil:
			say("No owner for partition %s", name)
		case len(p.Members) == 0: // keys on their way out
		case pl.Owner.Member == "":
			say("Owner %s for partition %s is not a valid member of consumer group %s", pl.Owner.Value, name, p.Group)
		default:
			say("Owner %s for partition %s is not right: %s", pl.Owner.Value, name, pl.Why)
		}
	}
	return reasons
}

// kafkaUnfit is like Picture.Unfit for a Kafka group.
func (l *Layout) kafkaUnfit() (reasons []string) {
	if why := l.rebalance(); why != nil {
		reasons = append(reasons, fmt.Sprintf("Group %s is rebalancing: %s", l.Group, *why))
	}
	for _, r := range l.Faults() {
		name := fmt.Sprintf("[%s,%d]", r.Topic, r.Partition)
		if owners := l.Owners(r); len(owners) == 0 {
			reasons = append(reasons, "No owner for partition "+name)
		} else {
			reasons = append(reasons, fmt.Sprintf("Partition %s has %d owners: %s", name, len(owners), kafkagroup.Names(owners)))
		}
	}
	return reasons
}

// pollInterval is the pause between two questions to a group's coordinator.
const pollInterval = 200 * time.Millisecond

// VerifyUntil verifies the group whenever it changes, until it has members and is in order. The
// group need not exist yet. At the deadline of ctx, VerifyUntil returns the last verdict. It
// fails like Verify if the members were unknown at that time.
func VerifyUntil(ctx context.Context, st registry.Store, root registry.Root, group string) (*Verdict, []error, error) {
	if err := registry.ValidateGroupName(group); err != nil {
		return nil, nil, fmt.Errorf("verify group %s: %w", group, err)
	}
	painter, paths := newPlainPainter(root, group), root.Group(group)
	prefixes := []string{root.Topics(), paths.IDs(), paths.Owners(), paths.Target(), paths.Protocol(), paths.Mixed()}
	closed := make(chan struct{}, 1)
	listener := func(e registry.ViewEvent) {
		if errors.Is(e.Err, registry.ErrStoreClosed) {
			pause.Signal(closed)
		}
	}
	view, err := keys.OpenViewWithSessions(ctx, st, root, prefixes, registry.ViewOptions{Listener: listener}, nil)
	if err != nil {
		return nil, nil, fmt.Errorf("verify group %s: %w", group, err)
	}
	defer view.Close()
	coordinator := kafkagroup.Client{Store: st, Root: root}
	defer coordinator.Close()
	var last groupapi.Classic
	var topics *keys.Topics
	var side *cutover.Group
	for {
		s := view.Snapshot()
		var poll <-chan time.Time
		if len(s.WithPrefix(paths.Protocol(), paths.Mixed())) == 0 {
			last = groupapi.Classic{}
		} else {
			// A question that the deadline cut short does not replace an earlier answer.
			if c := coordinator.Describe(ctx, group); ctx.Err() == nil || last.State == "" && last.Err == nil {
				last = c
			}
			poll = time.After(pollInterval)
		}
		// A read that fails does not replace an earlier one.
		current, sideErr := cutover.ReadGroup(ctx, st, root, group)
		if sideErr == nil {
			side = current
		}
		if side != nil || sideErr != nil {
			poll = time.After(pollInterval)
		}
		topics = keys.IndexTopics(root, s.Under(0), topics)
		l, _ := painter.read(s.Revision, append(s.WithPrefix(paths.Prefix()), keys.ZooKeeperSessionsOf(s, root, group)...), topics, last)
		l.setCutover(side)
		v, err := l.verdict(last)
		if err == nil && v.Right && sideErr != nil {
			v.Right, v.Reasons = false, append(v.Reasons, "Group "+group+" may have consumers elsewhere: "+sideErr.Error())
		}
		if err == nil && v.Members == 0 && l.State != StateWaiting {
			v.Right, v.Reasons = false, append(v.Reasons, "Group "+group+" has no members")
		}
		if err == nil && v.Right {
			return v, l.bad, nil
		}
		select {
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, nil, fmt.Errorf("verify group %s: %w", group, ctx.Err())
			}
			return v, l.bad, err
		case <-closed:
			return nil, nil, fmt.Errorf("verify group %s: %w", group, registry.ErrStoreClosed)
		case <-view.Changed():
		case <-poll:
		}
	}
}
