package groups

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
)

const (
	// deadLettersFor is how long a record that was given up is a Trouble.
	deadLettersFor = 5 * time.Minute
	// failingFrom is the delivery from which a record keeps failing. Any member's death causes a second one.
	failingFrom = 3
)

// Share is what the coordinator says of a share group (KIP-932). Nil stands for none or unknown.
type Share struct {
	GroupEpoch *int32  `json:"group_epoch"`
	Problem    *string `json:"problem"` // why some partitions have no state yet
	Error      *string `json:"error"`   // why the coordinator did not describe the group
}

// ShareRow is the rest of a share group's Row. [Describe] asks for all dead letters that the
// partition's leader remembers, and an Observer only for the latest.
type ShareRow struct {
	Members []string `json:"members"` // to which the partition is assigned
	groupapi.SharePartition

	// These take the place of Now, so that an idle partition compares equal.
	blocked bool // its window has been full for a lock duration
	lossy   bool // it has given up a record within deadLettersFor
}

// A RecordName says where a record is.
type RecordName struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
	// Batch is set if the record is only the first of several, of which any may be at fault.
	Batch *Batch `json:"batch,omitempty"`
}

func newShare(c groupapi.Classic) *Share {
	if c.Err != nil {
		return &Share{Error: new(c.Err.Error())}
	}
	return &Share{GroupEpoch: c.Generation, Problem: unlessZero(c.Problem)}
}

// askShares completes the positions of share groups.
func askShares(ctx context.Context, topic Topic, deadLetters int, groups map[string]*positions) {
	if len(groups) == 0 {
		return
	}
	found := topic.DescribeShares(ctx, deadLetters, slices.Collect(maps.Keys(groups))...)
	for name, at := range groups {
		at.shares = found[name].Partitions
		if err := found[name].Err; err != nil {
			at.topicErr = fmt.Errorf("%w: %w", ErrUnknownOffsets, err)
		}
	}
}

// setShare makes r a row of a share group.
func (r *Row) setShare(members []string, at positions) {
	s := &ShareRow{Members: append([]string{}, members...), SharePartition: at.shares[onBroker(r.partition())]}
	s.blocked = len(members) > 0 && !s.FullSince.IsZero() && s.Now.Sub(s.FullSince) >= s.LockDuration
	s.lossy = len(s.DeadLetters) > 0 && s.Now.Sub(s.lastLetter().At) < deadLettersFor
	s.Now = time.Time{}
	r.Share, r.Offset, r.OffsetUnknown = s, s.Start, at.topicErr != nil
}

// setShareEnd replaces the row's end and lag by those of the leader, which are as old as the start offset.
func (r *Row) setShareEnd() {
	s := r.Share
	switch {
	case s.Error != "":
		r.LogEnd, r.endUnknown = nil, true
	case r.Lag != nil && *r.Lag >= 0:
		r.LogEnd, r.Lag, r.trailing = new(s.End), new(s.Lag), 0
	}
	if s.Start == nil || s.Lag > 0 { // with read_committed, the lag ends at an open transaction
		r.Transaction, r.drained = nil, false
	}
}

func (s *ShareRow) lastLetter() groupapi.DeadLetter { return s.DeadLetters[len(s.DeadLetters)-1] }

// ShareTrouble returns the gravest trouble that one look can tell of a share group's partition, or nil.
func (r *Row) ShareTrouble() *Trouble {
	for _, kind := range []TroubleKind{TroubleDeadLettersStuck, TroubleWindowFull, TroubleRecordFailing, TroubleDeadLetters} {
		if t := r.shareTrouble(kind); t != nil {
			return t
		}
	}
	return nil
}

// shareTrouble returns the partition's trouble of that kind, or nil. Its Since may be zero.
func (r *Row) shareTrouble(kind TroubleKind) *Trouble {
	s := r.Share
	if s == nil || s.Start == nil {
		return nil
	}
	about := func(offset int64, since time.Time, what, why string) *Trouble {
		return &Trouble{kind, what, fmt.Sprintf("offset %d of %s %s", offset, safetext.Partition(r.Topic, r.Partition), why), since, &RecordName{Topic: r.Topic, Partition: r.Partition, Offset: offset}}
	}
	switch {
	case kind == TroubleDeadLettersStuck && s.Problem != "":
		offset := *s.Start
		if len(s.DeadLetters) > 0 {
			offset = max(offset, s.lastLetter().Offset)
		}
		return about(offset, time.Time{}, "cannot copy its dead letters", "waits: "+s.Problem)
	case kind == TroubleWindowFull && s.blocked && s.Oldest != nil:
		return about(s.Oldest.Offset, s.FullSince, "has reached its limit of in-flight records",
			fmt.Sprintf("%s, and delivery stops %d offsets after it", heldText(s.Oldest), s.MaxLocks))
	case kind == TroubleRecordFailing && s.Failing != nil && s.Failing.Deliveries >= failingFrom && !r.Unsubscribed:
		return about(s.Failing.Offset, time.Time{}, "has a record that keeps failing",
			fmt.Sprintf("has had %d of %d deliveries, and %s", s.Failing.Deliveries, s.DeliveryLimit, heldText(s.Failing)))
	case kind == TroubleDeadLetters && s.lossy:
		l := s.lastLetter()
		why := fmt.Sprintf("has failed in %d deliveries", l.Deliveries)
		if l.Rejected {
			why = "was rejected by " + l.Member
		}
		return about(l.Offset, l.At, "has dead-lettered records", fmt.Sprintf("%s; %s dead-lettered there", why, safetext.Count(s.GivenUp, "record")))
	}
	return nil
}

func heldText(r *groupapi.ShareRecord) string {
	if r.Member == "" {
		return "waits for a member"
	}
	return "is held by " + r.Member
}

// shareTrouble returns the trouble of the first partition that has that kind, and counts the others.
func (f *Facts) shareTrouble(kind TroubleKind) (first Trouble) {
	if f.Kind != KindShare {
		return first
	}
	others := 0
	for i := range f.Description.Partitions {
		switch t := f.Description.Partitions[i].shareTrouble(kind); {
		case t == nil:
		case first.Record == nil:
			first = *t
		default:
			others++
		}
	}
	if others > 0 {
		first.Why += "; also in " + safetext.Count(others, "other partition")
	}
	return first
}

func shareDetector(kind TroubleKind) detector {
	return detector{
		find: func(f *Facts) (what, why string) {
			t := f.shareTrouble(kind)
			return t.What, t.Why
		},
		complete: func(t *Trouble, f *Facts, _ time.Time) {
			found := f.shareTrouble(kind)
			t.Record = found.Record
			if !found.Since.IsZero() && found.Since.Before(t.Since) { // the partition's leader has seen it begin
				t.Since = found.Since
			}
		},
	}
}

// Record returns the record at which the partition stands.
func (s Stall) Record() RecordName { return RecordName{s.Topic, s.Partition, s.Offset, s.Batch} }

func addCounts(sum **groupapi.ShareCounts, n groupapi.ShareCounts) {
	if *sum == nil {
		*sum = &groupapi.ShareCounts{}
	}
	(*sum).Add(n)
}
