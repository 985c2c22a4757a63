package groupcoord

import (
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/offsets"
)

// This file applies the rules of offsetstore.Order to the topic.

// storedOffsets are those that a commit would replace; see offsets.Table.
type storedOffsets interface {
	Replaces(*offsets.CommitRequest, *offsets.CommitPartition) (int64, bool)
	MovesBack(*offsets.CommitRequest) bool
}

// checkOrder refuses a commit to the topic that may have been overtaken. It refuses all partitions,
// because some clients look only at the first, or stop if only some have an error. taken is
// that of the shard.
func (c *topicCommit) checkOrder(t storedOffsets, taken time.Time) error {
	switch s := offsetstore.SenderOf(c.req.Commits); {
	case s == nil:
	case !c.inOrder(t, taken, s):
		return api.ErrOldConnection
	case s.Origin != nil && !c.inOrder(t, taken, s.Origin):
		return offsetstore.ErrOldOrigin
	}
	return nil
}

// inOrder spares the usual commit the work for each partition: one that moves nothing back, and
// has the same partitions as an earlier one on its connection.
func (c *topicCommit) inOrder(t storedOffsets, taken time.Time, s *api.Sender) bool {
	order, predatesLead := c.m.opts.Order, s.Connected.Before(taken)
	switch {
	case c.req.Fenced && !predatesLead:
		return true
	case predatesLead || len(c.req.Commits) == 1:
		return c.checkEach(t, taken, s, predatesLead)
	}
	shape, admitted := order.Admitted(c.req.Group, s, c.req.Commits)
	if admitted && !t.MovesBack(&c.table) {
		return true
	}
	if !c.checkEach(t, taken, s, false) {
		return false
	}
	order.NoteAdmitted(shape)
	return true
}

func (c *topicCommit) checkEach(t storedOffsets, taken time.Time, s *api.Sender, predatesLead bool) bool {
	group, back := c.req.Group, false
	// Fences order the commits that one daemon gets, whichever connections they take.
	byPartition := !c.req.Fenced && c.req.Member == ""
	for i := range c.table.Partitions {
		p := &c.table.Partitions[i]
		from, replaces := t.Replaces(&c.table, p)
		if !replaces || p.Expects { // a compare-and-swap names what it replaces
			continue
		}
		if predatesLead {
			foreign := offsetstore.ForeignOffset{Group: group, Topic: p.Topic, Partition: p.Partition, Stored: taken.UnixNano(), Connected: s.Connected.UnixNano()}
			if !c.m.opts.Order.AdmitOver(foreign, from, p.Offset) {
				return false
			}
		}
		back = back || p.Offset < from
		if byPartition && !c.m.opts.Order.Admit(offsetstore.Scope{Group: group, Topic: p.Topic, Partition: p.Partition}, s, p.Offset < from) {
			return false
		}
	}
	return c.req.Fenced || byPartition || c.m.opts.Order.Admit(offsetstore.Scope{Group: group}, s, back)
}
