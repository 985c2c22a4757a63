package groups

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-io/muster/internal/groupkeys"
	"github.com/muster-io/muster/registry"
)

// Verdict tells whether a group is in order: every partition of every topic that it
// subscribes to is owned by the registered thread that the strategy says, and every member
// has a topic that exists.
type Verdict struct {
	Group    string   `json:"group"`
	Revision int64    `json:"revision"`
	Right    bool     `json:"right"`
	Members  int      `json:"members"`
	Strategy *string  `json:"strategy"` // nil without members
	Reasons  []string `json:"reasons"`  // why it is not right
	// Waiting names subscribed topics that do not exist. If they leave a member without
	// any topic, they are among the Reasons instead.
	Waiting []string `json:"waiting"`
}

// Verify looks at a group once. One without members is right, as it was for 0.8.2's tool.
func Verify(ctx context.Context, st registry.Store, root registry.Root, group string) (*Verdict, []error, error) {
	keys, topics, revision, err := read(ctx, st, root, group, false)
	if err != nil {
		return nil, nil, fmt.Errorf("verify group %s: %w", group, err)
	}
	v, bad := NewPainter(root, group).verdict(revision, keys, topics)
	return v, bad, nil
}

func (pr *Painter) verdict(revision int64, keys, topics []registry.KV) (*Verdict, []error) {
	g := groupkeys.Parse(pr.root, pr.group, keys)
	p, bad := pr.paint(revision, g, topics)
	v := &Verdict{Group: p.Group, Revision: p.Revision, Members: len(p.Snapshot.Members), Reasons: []string{}, Waiting: []string{}}
	if strategy := p.Strategy(); strategy != "" {
		v.Strategy = &strategy
		v.Reasons = append(v.Reasons, p.Unfit()...)
	}
	for _, m := range g.Missing(topicNames(pr.root, topics)) {
		if m.Idle {
			v.Reasons = append(v.Reasons, fmt.Sprintf("Consumer %s has no topic: %s", m.Member, m.Text))
		} else {
			v.Waiting = append(v.Waiting, m.Text)
		}
	}
	v.Right = len(v.Reasons) == 0
	return v, bad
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

// VerifyUntil looks whenever the group changes, until it has members and is right,
// or ctx ends, which is no error: the verdict is then that of the last look. It
// waits for members too, and for a group of which there is no key yet.
func VerifyUntil(ctx context.Context, st registry.Store, root registry.Root, group string) (*Verdict, []error, error) {
	if err := registry.ValidateGroupName(group); err != nil {
		return nil, nil, fmt.Errorf("verify group %s: %w", group, err)
	}
	painter, paths := NewPainter(root, group), root.Group(group)
	view, err := registry.OpenView(ctx, st, []string{root.Topics(), paths.IDs(), paths.Owners(), paths.Target()}, registry.ViewOptions{}, nil)
	if err != nil {
		return nil, nil, fmt.Errorf("verify group %s: %w", group, err)
	}
	defer view.Close()
	for {
		s := view.Snapshot()
		v, bad := painter.verdict(s.Revision, s.WithPrefix(paths.Prefix()), s.Under(0))
		if v.Members == 0 {
			v.Right, v.Reasons = false, append(v.Reasons, "Consumer group "+group+" has no members")
		}
		if v.Right {
			return v, bad, nil
		}
		select {
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, nil, fmt.Errorf("verify group %s: %w", group, ctx.Err())
			}
			return v, bad, nil
		case <-view.Changed():
		}
	}
}
