package share

import (
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// An Acknowledgement has either one type for all of its offsets, or a type for each.
type Acknowledgement = kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch

// The types of acknowledgements.
const (
	Gap int8 = iota // the offset has no record for consumers
	Accept
	Release
	Reject
	Renew
)

// ErrNotHeld refuses the acknowledgement of a record that the member does not hold.
var ErrNotHeld = fmt.Errorf("the member does not hold the record; its lock may have run out: %w", kerr.InvalidRecordState)

var errNoRenewal = fmt.Errorf("share.renew.acknowledge.enable is false for the group: %w", kerr.InvalidRecordState)

func invalid(a *Acknowledgement, why string) error {
	return fmt.Errorf("the acknowledgement of offsets %d to %d %s: %w", a.FirstOffset, a.LastOffset, why, kerr.InvalidRequest)
}

// CheckAcknowledgements checks the form of one partition's list. renewals is the request's IsRenewAck.
func CheckAcknowledgements(acks []Acknowledgement, renewals bool) error {
	last := int64(-1)
	for i := range acks {
		a := &acks[i]
		switch n := int64(len(a.AcknowledgeTypes)); {
		case a.LastOffset < a.FirstOffset:
			return invalid(a, "is reversed")
		case a.FirstOffset < last:
			return invalid(a, "overlaps the one before it, or is out of order")
		case a.FirstOffset == last && i > 0:
			return ErrNotHeld // Kafka's code if they have one offset in common
		case n == 0 || n > 1 && n-1 != a.LastOffset-a.FirstOffset:
			return invalid(a, "needs one type, or one for each offset")
		case slices.Min(a.AcknowledgeTypes) < Gap || slices.Max(a.AcknowledgeTypes) > Renew:
			return invalid(a, "has an unknown type")
		case !renewals && slices.Contains(a.AcknowledgeTypes, Renew):
			return invalid(a, "renews a lock without IsRenewAck")
		}
		last = a.LastOffset
	}
	return nil
}

// Acknowledge takes a list that CheckAcknowledgements has passed. After an error nothing has changed.
// Offsets below the start are finished, and are passed over.
func (w *Window) Acknowledge(h *Session, acks []Acknowledgement, s *Settings, now time.Time) (*Change, error) {
	var types []span[int8]
	for i := range acks {
		switch a := &acks[i]; {
		case a.LastOffset >= w.end() && len(w.flights) == 0:
			return nil, ErrNotHeld
		case a.LastOffset >= w.end():
			return nil, invalid(a, "reaches beyond the records in flight")
		case len(a.AcknowledgeTypes) == 1:
			types = join(types, span[int8]{a.FirstOffset, a.LastOffset, a.AcknowledgeTypes[0]})
		default:
			for j, how := range a.AcknowledgeTypes {
				types = join(types, span[int8]{a.FirstOffset + int64(j), a.FirstOffset + int64(j), how})
			}
		}
	}
	c, renewed := &Change{}, []span[flight](nil)
	for t := range within(types, w.start, maxOffset) {
		for f := range covering(w.flights, t.first, t.last) {
			switch {
			case !f.v.is(acquired) || f.v.holder != h:
				return nil, ErrNotHeld
			case t.v != Renew:
				c.endDelivery(f, t.v, s, now)
			case !s.Renew:
				return nil, errNoRenewal
			default:
				f.v.deadline = now.Add(s.LockDuration)
				renewed = join(renewed, f)
			}
		}
	}
	if w.memory.tight() && (w.fragments(c.targets) || w.fragments(renewed)) {
		return nil, ErrMemory
	}
	w.set(renewed)
	return w.begin(c), nil
}

// fragments reports whether new states would split the window beyond what tight memory allows.
func (w *Window) fragments(flights []span[flight]) bool {
	from := w.start + tightLocks
	return len(overlay(w.flights, flights, from)) > max(tightLocks, len(overlay(w.flights, nil, from)))
}
