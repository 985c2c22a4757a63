package groups_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// coordinatorOf is a Topic without offsets that gives one description of every group.
type coordinatorOf struct {
	groups.Topic
	group groupapi.Classic
}

func (coordinatorOf) FetchPending(context.Context, ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, map[string]groupapi.Pending, error) {
	return nil, nil, nil
}

func (c coordinatorOf) DescribeClassic(_ context.Context, names ...string) map[string]groupapi.Classic {
	return map[string]groupapi.Classic{names[0]: c.group}
}

// These states are too costly or impossible to reach with a real coordinator.
func TestConsumerGroupInTrouble(t *testing.T) {
	s := newStage(t)
	s.topic("t", 4)
	list := func(numbers ...int32) (list []registry.TopicPartition) {
		for _, n := range numbers {
			list = append(list, registry.TopicPartition{Topic: "t", Number: n})
		}
		return list
	}
	d, _, err := groups.Describe(t.Context(), s.st, root, "g", nil, coordinatorOf{group: groupapi.Classic{
		Consumer: true, State: groupapi.StateAssigning, Reason: "c left", Problem: "too large", Members: []groupapi.ClassicMember{
			{ID: "a", Topics: []string{"t"}, Assigned: list(0, 1, 2), Target: list(0, 1), Revoking: list(1, 2), Since: time.Unix(1, 0)},
			{ID: "b", Topics: []string{"t"}, Assigned: list(0), UsesClassic: true, Since: time.Unix(1, 0)},
		}}}, groups.Elsewhere{})
	if err != nil {
		t.Fatal(err)
	}
	got := []string{string(d.State), *d.Consumer.Problem, *d.Consumer.Rebalance}
	for _, r := range d.Partitions {
		got = append(got, *r.Why)
	}
	want := []string{"shared", "too large",
		"c left; the next target cannot be stored: too large; waiting for a to revoke partitions, and for b to join again",
		"owned by a, b", "a gets it again after revoking it", "not assigned to any member; held by a", "not in the target yet"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}
