package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// defaultToGroups lets Groups stand in for the fields that are nil.
func (o *Options) defaultToGroups() {
	if o.Groups == nil {
		return
	}
	g := groupsOnly{o.Groups}
	if o.Offsets == nil {
		o.Offsets = g
	}
	if o.Describer == nil {
		o.Describer = g
	}
	if o.Locators.Group == nil {
		o.Locators.Group = g
	}
}

// groupsOnly presents a Groups as Offsets, Describer and Locator. Its groups have only offsets,
// and it treats all callers alike.
type groupsOnly struct{ Groups }

func (groupsOnly) Starting(context.Context, string) bool               { return false }
func (groupsOnly) CutOff(string) bool                                  { return false }
func (groupsOnly) RefuseReset(context.Context, string, []OffsetCommit) {}

func (g groupsOnly) Delete(ctx context.Context, _ Caller, group string, list []OffsetFetch) error {
	return g.Groups.Delete(ctx, group, list)
}

func (g groupsOnly) DeleteGroup(ctx context.Context, _ Caller, group string) error {
	return g.Groups.DeleteGroup(ctx, group)
}

func (g groupsOnly) DescribeGroups(ctx context.Context, names []string, _ bool) ([]kmsg.DescribeGroupsResponseGroup, []error) {
	list, errs := make([]kmsg.DescribeGroupsResponseGroup, len(names)), make([]error, len(names))
	for i, name := range names {
		exists, err := g.Describe(ctx, name)
		if exists {
			list[i].State = stateEmpty
		}
		errs[i] = err
	}
	return list, errs
}

func (g groupsOnly) ListGroups(ctx context.Context, _ bool) ([]kmsg.ListGroupsResponseGroup, error) {
	names, err := g.Groups.Groups(ctx)
	list := make([]kmsg.ListGroupsResponseGroup, len(names))
	for i, name := range names {
		list[i] = kmsg.ListGroupsResponseGroup{Group: name, GroupState: stateEmpty, GroupType: typeClassic}
	}
	return list, err
}
