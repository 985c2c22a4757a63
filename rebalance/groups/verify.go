package groups

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Verdict tells whether a group is in order: every partition of every topic that it
// subscribes to is owned by the registered thread that the strategy says, and every member
// has a topic that exists. A classic or consumer group must be stable, with one owner for each
// partition.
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
	Consumer *Consumer `json:"consumer,omitempty"` // of a consumer group
}

// Verify looks at a group once. One without members is right, as it was for 0.8.2's tool.
// If the coordinator of its members does not answer, the error is ErrUnknownMembers.
func Verify(ctx context.Context, st registry.Store, root registry.Root, group string) (*Verdict, []error, error) {
	keys, topics, revision, err := read(ctx, st, root, group, true)
	if err != nil {
		return nil, nil, fmt.Errorf("verify group %s: %w", group, err)
	}
	var c groupapi.Classic
	traces := kafkagroup.ReadTraces(root, keys)
	if traces.Claimed || !traces.Registered {
		c = kafkagroup.Describe(ctx, st, root, group)
	}
	if len(keys) == 0 && !traces.IsClassic(c) {
		return nil, nil, fmt.Errorf("verify group %s: %w: %s", group, ErrNotFound, group)
	}
	return NewPainter(root, group).verdict(revision, keys, topics, c)
}

func (pr *Painter) verdict(revision int64, kvs, topics []registry.KV, c groupapi.Classic) (*Verdict, []error, error) {
	g := keys.Parse(pr.root, pr.group, kvs)
	p, bad := pr.paint(revision, g, topics)
	v := &Verdict{Group: p.Group, Revision: p.Revision, Reasons: []string{}, Waiting: []string{}}
	var missing []keys.Missing
	switch {
	case !kafkagroup.ReadTraces(pr.root, kvs).IsClassic(c):
		v.Members, v.Strategy, missing = len(p.Snapshot.Members), unlessZero(p.Strategy()), g.Missing(topicNames(pr.root, topics), p.Snapshot.Members)
		if v.Strategy != nil {
			v.Reasons = append(append(v.Reasons, incompatible(g)...), p.Unfit()...)
		}
	case c.Err != nil:
		return nil, bad, fmt.Errorf("verify group %s: its %w: %w", p.Group, ErrUnknownMembers, c.Err)
	default:
		a := kafkagroup.Assigned(c, kafkagroup.ReadTopics(pr.root, topics))
		v.Members, v.Strategy, missing = len(c.Members), unlessZero(c.Assignor), a.Missing
		_, v.Classic, v.Consumer = coordinated(c)
		v.Reasons = append(v.Reasons, classicUnfit(p, c, a)...)
	}
	for _, m := range missing {
		if m.Idle {
			v.Reasons = append(v.Reasons, fmt.Sprintf("Consumer %s has no topic: %s", m.Member, m.Text))
		} else {
			v.Waiting = append(v.Waiting, m.Text)
		}
	}
	v.Right = len(v.Reasons) == 0
	return v, bad, nil
}

// classicUnfit is like Picture.Unfit for a classic or consumer group.
func classicUnfit(p *Picture, c groupapi.Classic, a kafkagroup.Assignment) []string {
	reasons := intruders(p)
	if kafkagroup.Rebalancing(c) {
		reasons = append(reasons, fmt.Sprintf("Consumer group %s is rebalancing: %s", p.Group, kafkagroup.Progress(c)))
		if !c.Consumer {
			return reasons
		}
	}
	for _, partition := range a.Faulty() {
		name := fmt.Sprintf("[%s,%d]", partition.Topic, partition.Number)
		if owners := a.Owners[partition]; len(owners) == 0 {
			reasons = append(reasons, "No owner for partition "+name)
		} else {
			reasons = append(reasons, fmt.Sprintf("Partition %s has %d owners: %s", name, len(owners), kafkagroup.Names(owners)))
		}
	}
	return append(reasons, unreadable(c)...)
}

// topicNames returns the set of topics that have a record among the keys.
func topicNames(root registry.Root, kvs []registry.KV) map[string]bool {
	names := map[string]bool{}
	for _, kv := range kvs {
		if at := root.Locate(kv.Key); at.Kind == registry.KindTopic && at.Problem == nil {
			names[at.Topic] = true
		}
	}
	return names
}

// pollInterval is the pause between two questions to a group's coordinator.
const pollInterval = 200 * time.Millisecond

// VerifyUntil looks whenever the group changes, until it has members and is right,
// or ctx ends, which is no error: the verdict is then that of the last look. It
// waits for members too, and for a group of which there is no key yet. It fails like
// Verify if the members were unknown at the last look.
func VerifyUntil(ctx context.Context, st registry.Store, root registry.Root, group string) (*Verdict, []error, error) {
	if err := registry.ValidateGroupName(group); err != nil {
		return nil, nil, fmt.Errorf("verify group %s: %w", group, err)
	}
	painter, paths := NewPainter(root, group), root.Group(group)
	prefixes := []string{root.Topics(), paths.IDs(), paths.Owners(), paths.Target(), paths.Protocol()}
	view, err := keys.OpenView(ctx, st, root, prefixes, registry.ViewOptions{}, nil)
	if err != nil {
		return nil, nil, fmt.Errorf("verify group %s: %w", group, err)
	}
	defer view.Close()
	coordinator := kafkagroup.Client{Store: st, Root: root}
	defer coordinator.Close()
	var last groupapi.Classic
	for {
		s := view.Snapshot()
		var poll <-chan time.Time
		if len(s.WithPrefix(paths.Protocol())) == 0 {
			last = groupapi.Classic{}
		} else {
			// A question that the deadline cut short does not replace an earlier answer.
			if c := coordinator.Describe(ctx, group); ctx.Err() == nil || last.State == "" && last.Err == nil {
				last = c
			}
			poll = time.After(pollInterval)
		}
		v, bad, err := painter.verdict(s.Revision, append(s.WithPrefix(paths.Prefix()), keys.SessionsOf(s, root, group)...), s.Under(0), last)
		if err == nil && v.Members == 0 {
			v.Right, v.Reasons = false, append(v.Reasons, "Consumer group "+group+" has no members")
		}
		if err == nil && v.Right {
			return v, bad, nil
		}
		select {
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, nil, fmt.Errorf("verify group %s: %w", group, ctx.Err())
			}
			return v, bad, err
		case <-view.Changed():
		case <-poll:
		}
	}
}
