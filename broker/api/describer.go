package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/wire"
	"github.com/muster-io/muster/internal/kafka/client"
)

// groupDescriber is optionally implemented by Groups whose groups can have members. With
// ownView, the methods omit the members in the registry; see client.TagDetails.
type groupDescriber interface {
	// DescribeGroups returns an entry or an error for each name. A group that does not
	// exist has no State.
	DescribeGroups(ctx context.Context, names []string, ownView bool) ([]kmsg.DescribeGroupsResponseGroup, []error)
	// ListGroups returns the groups that this broker coordinates, in any order.
	ListGroups(ctx context.Context, ownView bool) ([]kmsg.ListGroupsResponseGroup, error)
}

func (h *handlers) describer() groupDescriber {
	if d, ok := h.opts.Groups.(groupDescriber); ok {
		return d
	}
	return memberless{h.opts.Groups}
}

// memberless describes groups that only have offsets.
type memberless struct{ groups Groups }

func (m memberless) DescribeGroups(ctx context.Context, names []string, _ bool) ([]kmsg.DescribeGroupsResponseGroup, []error) {
	list, errs := make([]kmsg.DescribeGroupsResponseGroup, len(names)), make([]error, len(names))
	for i, name := range names {
		var exists bool
		if exists, errs[i] = m.groups.Describe(ctx, name); exists {
			list[i].State = stateEmpty
		}
	}
	return list, errs
}

func (m memberless) ListGroups(ctx context.Context, _ bool) ([]kmsg.ListGroupsResponseGroup, error) {
	names, err := m.groups.Groups(ctx)
	list := make([]kmsg.ListGroupsResponseGroup, len(names))
	for i, name := range names {
		list[i] = kmsg.ListGroupsResponseGroup{Group: name, GroupState: stateEmpty, GroupType: typeClassic}
	}
	return list, err
}

// noteTool remembers that a connection, whose context is ctx, belongs to one of Muster's
// tools. Older ones do not ask for the coordinator's own view, but need it to reset a
// running registry group. They first fetch its offsets with a private tag.
func (h *handlers) noteTool(ctx context.Context, remote string) {
	if _, known := h.tools.LoadOrStore(remote, nil); !known {
		context.AfterFunc(ctx, func() { h.tools.Delete(remote) })
	}
}

// wantsOwnView reports whether a request comes from one of Muster's tools, which read the
// registry themselves.
func (h *handlers) wantsOwnView(r *wire.Request, tags *kmsg.Tags) bool {
	_, tool := h.tools.Load(r.Remote)
	return tool || r.ClientID == offsetsTool || client.AskedDetails(tags)
}
