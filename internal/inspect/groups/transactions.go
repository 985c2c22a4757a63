package groups

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/lag"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// A transaction ends with a marker, which takes an offset and is no record. Lag counts up to a
// log's last plain or committed record, and omits the markers on the way. A group at offset 11 of a
// log that ends at 12 can therefore be caught up.
//
//   - A log remembers its latest 1,000 markers. Older ones count as lag.
//   - Aborted and open records count only if a plain or committed record follows them.
//   - Kafka's tools subtract the offsets, and so show more lag.
//
// A partition waits for an open transaction in these cases:
//
//   - The transaction has uncommitted records, and the group has read all that precedes them or has
//     no offset. The lag may be 0.
//   - The transaction has pending offsets of the group, so the partition's next owner cannot know
//     where to start. It does not count while the present owner goes on committing.
//
// When the transaction is 5 s old, "muster groups describe" and the page name its producer. At 30 s
// the group has the trouble "transaction", and the doctor reports "transaction-awaited". That also
// applies to a healthy producer whose transactions take so long. The wait does not count towards a
// stall. The daemon cannot see a member's isolation level, so a reader of uncommitted records that
// hangs just before an open transaction also seems to wait for it.
//
// With --kafka, Muster has only Kafka's own requests. It fetches from a group's offset, and omits
// the markers and aborted records that precede the next record:
//
//   - Later markers and open records count as lag. Pending offsets and owners without an offset are
//     not recognized, and can show as "stalled".
//   - A daemon fetches once an offset has stood for 7 s, and not again after it has found a record.
//     A command fetches for offsets within 1,000 of the end. Either examines up to 200 offsets at a
//     time, for up to 2 s.
//   - The producer is named by its producer id, and the age counts from when the daemon first saw
//     the wait.

// waitShownAfter is how old a transaction must be for a Row to show it. Healthy ones come and go
// all the time. It becomes a Trouble at the age of lag.StallAfter.
const waitShownAfter = 5 * time.Second

// A TransactionWait is the open transaction for which a partition of a group waits.
type TransactionWait struct {
	groupapi.OpenTransaction
	// Pending reports that it holds the group's offset, so that no new owner can start. Otherwise
	// it holds the log, and the group has read all that precedes it.
	Pending bool `json:"pending,omitempty"`
}

// Overdue reports whether the wait has lasted long enough to be a Trouble. w may be nil.
func (w *TransactionWait) Overdue() bool { return w != nil && w.Age >= lag.StallAfter }

// sameWait ignores the age, which always differs.
func sameWait(a, b *TransactionWait) bool {
	if a == nil || b == nil {
		return a == b
	}
	aged := *a
	aged.Age = b.Age
	return aged == *b && a.Overdue() == b.Overdue()
}

// Logs tells where logs end, and which transactions are open; *groupapi.Client is one. Where a
// function takes one, nil means that no broker is asked.
type Logs interface {
	Ends(ctx context.Context, partitions []registry.TopicPartition, readers func(registry.TopicPartition) []int64, probes *groupapi.Probes) (groupapi.Ends, error)
	Identify(ctx context.Context, list ...*groupapi.OpenTransaction)
}

// fetchPending omits a pending offset while the partition's owner goes on committing, because only
// the next owner would wait for it.
func fetchPending(ctx context.Context, topic Topic, groups ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, map[string]groupapi.Pending, error) {
	found, pending, err := topic.FetchPending(ctx, groups...)
	for group, list := range pending {
		maps.DeleteFunc(list, func(p registry.TopicPartition, t *groupapi.OpenTransaction) bool {
			at := found[group][p].At
			return at != nil && at.After(t.Since) && t.Since.Add(t.Age).Sub(*at) < lag.StallAfter
		})
	}
	return found, pending, err
}

// askEnds asks for the ends of logs on behalf of groups. It identifies the old transactions, both in
// the result and in the groups' pending offsets.
func askEnds(ctx context.Context, logs Logs, partitions []registry.TopicPartition, groups []*positions, probes *groupapi.Probes) (groupapi.Ends, error) {
	readers := sync.OnceValue(func() map[registry.TopicPartition][]int64 { return offsetsByLog(groups) })
	ends, err := logs.Ends(ctx, partitions, func(p registry.TopicPartition) []int64 { return readers()[p] }, probes)
	var open []*groupapi.OpenTransaction
	for _, p := range partitions {
		if t, _ := ends.Open(p); t != nil {
			open = append(open, t)
		}
	}
	for _, g := range groups {
		for _, t := range g.pending {
			open = append(open, t)
		}
	}
	logs.Identify(ctx, slices.DeleteFunc(open, func(t *groupapi.OpenTransaction) bool { return t.Age < waitShownAfter })...)
	return ends, err
}

func offsetsByLog(groups []*positions) map[registry.TopicPartition][]int64 {
	found := map[registry.TopicPartition][]int64{}
	for _, g := range groups {
		for _, k := range g.inRegistry {
			if p := onBroker(k.Partition); k.Err == nil {
				found[p] = append(found[p], k.Record)
			}
		}
		for p, o := range g.inTopic {
			found[p] = append(found[p], o.Offset)
		}
		for p, s := range g.shares {
			if s.Start != nil {
				found[p] = append(found[p], *s.Start)
			}
		}
	}
	return found
}

// setWait notes the oldest transaction for which the partition waits. pending may be nil.
func (r *Row) setWait(ends groupapi.Ends, pending *groupapi.OpenTransaction) {
	p := onBroker(r.partition())
	open, _ := ends.Open(p)
	atOpen := r.Offset != nil && ends.Waits(p, *r.Offset)
	r.drained = atOpen && r.Owner != nil
	// An owner without an offset may have found nothing to read yet.
	if !atOpen && (!r.lacksOffset() || r.commitless) {
		open = nil
	}
	for _, t := range []*groupapi.OpenTransaction{open, pending} {
		if t != nil && t.Age >= waitShownAfter && !r.Unsubscribed && (r.Transaction == nil || t.Age > r.Transaction.Age) {
			r.Transaction = &TransactionWait{*t, t == pending}
		}
	}
}

// heldUp reports whether somebody has waited long for a transaction in the partition. Nobody waits
// for the log of a group that has stopped.
func (f *Facts) heldUp(r *Row) bool {
	return r.Transaction.Overdue() && (r.Transaction.Pending || r.Owner != nil || f.byJob)
}

// longestWait returns the oldest transaction that holds the group up, or nil.
func (f *Facts) longestWait() (oldest *TransactionWait) {
	for i := range f.Description.Partitions {
		if r := &f.Description.Partitions[i]; f.heldUp(r) && (oldest == nil || r.Transaction.Since.Before(oldest.Since)) {
			oldest = r.Transaction
		}
	}
	return oldest
}

func findTransaction(f *Facts) (what, why string) {
	w := f.longestWait()
	if w == nil {
		return "", ""
	}
	others := map[int64]bool{}
	names := rowNames(f, func(r *Row) bool {
		if f.heldUp(r) && r.Transaction.ProducerID != w.ProducerID {
			others[r.Transaction.ProducerID] = true
		}
		return f.heldUp(r) && r.Transaction.ProducerID == w.ProducerID && r.Transaction.Pending == w.Pending
	})
	why = w.Explain(names)
	if len(others) > 0 {
		why += "; it also waits for " + safetext.Count(len(others), "other producer")
	}
	return "waits for an open transaction", why
}

// Explain says who holds the named partitions, and what ends the wait.
func (w *TransactionWait) Explain(partitions string) string {
	held := "uncommitted records in"
	if w.Pending {
		held = "pending offsets for"
	}
	return fmt.Sprintf("%s has %s %s; %s", w.Producer(), held, partitions, w.Remedy())
}
