package groups

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/lag"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Slowest is the partition that is furthest behind in a group that is falling behind.
type Slowest struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Member    string `json:"member"` // that owns it; empty for none
	Lag       int64  `json:"lag"`
	Cause     string `json:"cause"` // SlowPartition, SlowMember, SlowTopic or SlowGroup
}

// Causes of falling behind.
const (
	SlowPartition = lag.SlowPartition // it gets more records than the others of its topic, which are read in time
	SlowMember    = lag.SlowMember    // other members read their partitions of the topic in time
	SlowTopic     = lag.SlowTopic     // the group reads its other topics in time
	SlowGroup     = lag.SlowGroup
)

// progress passes a group's Facts to its lag.Judge, and turns the verdicts into the public types.
type progress struct {
	judge   lag.Judge
	history []LagPoint
}

// update sets the Progress of f. The judge learns only from facts that are polled, because the others have the
// offsets of an earlier poll. inTopic has the times of the commits in the topic.
func (p *progress) update(now time.Time, f *Facts, polled bool, inTopic map[registry.TopicPartition]groupapi.Offset) {
	sample := sampleOf(f, inTopic)
	if polled {
		p.judge.Step(now, &sample)
		p.history = withLag(p.history, now, f)
	}
	f.Progress = progressOf(p.judge.Verdict(&sample))
	f.Description.addBatches(f.Stalls)
}

func sampleOf(f *Facts, inTopic map[registry.TopicPartition]groupapi.Offset) lag.Sample {
	d := f.Description
	s := lag.Sample{
		Partitions:        make([]lag.Partition, len(d.Partitions)),
		Incomplete:        d.TopicError != nil,
		Lag:               f.Lag,
		LagPartial:        f.LagPartial,
		Share:             f.Kind == KindShare,
		HasMembers:        f.Members > 0,
		Empty:             f.State == StateEmpty,
		Accounted:         f.State == StateStable || f.restless != "",
		AwaitsTransaction: f.longestWait() != nil,
		ResetAt:           d.resetAt,
	}
	if f.LastMove != nil {
		s.MoveRevision, s.MovedAt = f.LastMove.Revision, f.LastMove.Time
	}
	for i := range d.Partitions {
		r := &d.Partitions[i]
		s.Partitions[i] = r.sample(inTopic[onBroker(r.partition())])
	}
	return s
}

func (r *Row) sample(inTopic groupapi.Offset) lag.Partition {
	awaitsTransaction := r.Owner != nil && r.Transaction.Overdue()
	p := lag.Partition{
		ID:           r.partition(),
		NoLog:        r.NoLog,
		Offset:       r.Offset,
		Uncommitted:  r.lacksOffset(),
		Misdirected:  r.unheard,
		End:          r.LogEnd,
		Markers:      r.trailing,
		GapEnd:       r.gapEnd,
		Lag:          r.Lag,
		Expired:      r.expired,
		Transaction:  r.Transaction != nil,
		Withheld:     r.drained || awaitsTransaction,
		Owned:        r.Owner != nil,
		Member:       r.holder(),
		Commitless:   r.commitless,
		Interval:     r.interval,
		BatchWait:    r.batchWait,
		Batches:      r.batchRecords > 0,
		Failing:      r.Failing,
		Unsubscribed: r.Unsubscribed,
		PauseOrdered: r.Paused,
		Paused:       r.Standing == StandingPaused,
		Reserved:     r.Standing == StandingReserved,
	}
	if r.Owner != nil && r.interval > 0 && !p.Batches { // only Muster's consumer states its interval
		p.Stream = *r.Owner
	}
	switch {
	case r.Share != nil:
		p.Finished = r.Share.Finished
		p.CommittedAt = r.Share.FinishedAt
		p.Lock = r.Share.LockDuration
	case inTopic.At != nil && equal(r.Offset, &inTopic.Offset):
		p.CommittedAt = *inTopic.At
	}
	return p
}

// holder returns the member that owns the partition, or its owner key if that names none. In a share
// group it prefers the holder of the oldest record.
func (r *Row) holder() string {
	if s := r.Share; s != nil && s.Oldest != nil && s.Oldest.Member != "" {
		return s.Oldest.Member
	}
	if id := cmp.Or(r.Member, r.Owner); id != nil {
		return *id
	}
	return ""
}

func progressOf(v lag.Verdict) Progress {
	p := Progress{
		Trend:        Trend(v.Trend),
		LastCommit:   unlessZero(v.LastCommit),
		Observed:     unlessZero(v.Observed),
		Stalls:       stallsOf(v.Stalls),
		CaughtUpAt:   unlessZero(v.CaughtUpAt),
		Slowest:      (*Slowest)(v.Slowest),
		byJob:        v.ByJob,
		silence:      v.Silence,
		fallingSince: v.FallingSince,
		troughsRise:  v.TroughsRise,
	}
	p.Unread = slices.Grow(p.Unread, len(v.Unread))
	for _, u := range v.Unread {
		p.Unread = append(p.Unread, Unread(u))
	}
	if v.Oldest >= 0 {
		p.OldestUnread = &p.Unread[v.Oldest]
	}
	return p
}

// stallsOf returns an empty list in place of nil, for JSON.
func stallsOf(found []lag.Stall) []Stall {
	stalls := make([]Stall, len(found))
	for i, s := range found {
		stalls[i] = Stall{
			Topic:          s.Topic,
			Partition:      s.Partition,
			Offset:         s.Offset,
			Lag:            s.Lag,
			Member:         s.Member,
			Since:          s.Since,
			NeverCommitted: s.NeverCommitted,
		}
	}
	return stalls
}

func findFallingBehind(f *Facts) (what, why string) {
	if f.fallingSince.IsZero() || len(f.Stalls) > 0 {
		return "", ""
	}
	overdue := func(r *Row) bool {
		_, found := slices.BinarySearchFunc(f.silence.Overdue, r.partition(), registry.ComparePartitions)
		return found
	}
	why = "records arrive faster than it commits them"
	if names := rowNames(f, overdue); names != "" {
		why = "nobody commits " + names
	} else if f.Slowest != nil {
		why = f.Slowest.text()
	}
	return "is falling behind", why + "; " + lagText(*f.Lag)
}

func sinceFalling(t *Trouble, f *Facts, _ time.Time) { t.Since = lag.Earlier(t.Since, f.fallingSince) }

func (s *Slowest) text() string {
	where := safetext.Partition(s.Topic, s.Partition)
	if s.Member != "" {
		where += " of " + s.Member
	}
	switch s.Cause {
	case SlowPartition:
		return fmt.Sprintf("%s is a hot partition: it gets more records than the others, which keep up", where)
	case SlowMember:
		return fmt.Sprintf("one member is too slow, while the others keep up; the worst partition is %s", where)
	case SlowTopic:
		return fmt.Sprintf("records of one topic arrive faster than it commits them; the worst partition is %s", where)
	}
	return fmt.Sprintf("records arrive faster than it commits them; the worst partition is %s", where)
}
