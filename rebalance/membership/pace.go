package membership

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/admission"
	"github.com/muster-io/muster/registry"
)

// A member that has not registered owns nothing, and nobody waits for it. So it is the one to wait
// when its join would burden the members that run: while etcd is slow, and while many others join.

const (
	// etcd counts as slow if a read takes this part of the session timeout: 500 ms by default.
	// That leaves room for the joins under way before renewals come too late.
	slowShare = 12
	// The pause between two such reads doubles between these bounds.
	minCalmPause = 500 * time.Millisecond
	maxCalmPause = 8 * time.Second
	// After maxCalmWait the member joins anyway, because etcd may never get faster.
	maxCalmWait = 30 * time.Second
)

// awaitCalm waits while etcd is slow. Its read also shows whether the group admits the member, so
// that a barred one is refused before it writes anything. It ignores other failures, because the
// registration checks again.
func (m *Membership) awaitCalm(ctx context.Context) error {
	backoff := pause.Backoff{Min: minCalmPause, Max: maxCalmPause, Jitter: true}
	for began := m.store.Now(); ; {
		sent := m.store.Now()
		limited, cancel := context.WithTimeout(ctx, m.patience())
		_, err := admission.Check(limited, m.store, m.cfg.Root, m.cfg.Group)
		cancel()
		if errors.Is(err, registry.ErrGroupProtocol) {
			return m.barredError(err)
		}
		now := m.store.Now()
		if now-sent < m.cfg.SessionTimeout/slowShare || now-began >= maxCalmWait || ctx.Err() != nil {
			return nil
		}
		if backoff.Last() == 0 {
			m.log.Info("etcd is slow; waiting before joining", "took", (now - sent).Round(time.Millisecond), "limit", maxCalmWait)
		}
		if !backoff.Wait(ctx) {
			return nil
		}
	}
}

// A join moves partitions between most members of a group, so n joins in a row would cost n²
// claims. While a group grows fast, new members therefore register in batches, at multiples of a
// period on the wall clock. Between two batches the group settles and works. If clocks disagree,
// there are only more batches.
const (
	minBatchedGroup = 16
	// The period is a power of two times the shortest, so that members who count differently still
	// meet.
	minBatchPeriod  = 500 * time.Millisecond
	maxBatchPeriod  = 8 * time.Second
	periodPerMember = 50 * time.Millisecond
	// A group grows fast if a quarter of its members, and at least eight, have joined within two
	// periods. A rolling restart is slower than that.
	recentShare, minRecent = 4, 8
)

// awaitBatch waits for the next batch of joins, if the group grows fast.
func (m *Membership) awaitBatch() {
	keys := m.seat.view.Snapshot()
	if _, succeeds := keys.Get(ViewIDs, m.group.ID(m.cfg.ID)); succeeds && m.cfg.RestartWindow > 0 {
		return // taking a predecessor's place moves no other partition
	}
	if wait := untilBatch(time.Now(), keys.Under(ViewIDs)); wait > 0 {
		m.log.Info("many members are joining; waiting to join with the next of them", "wait", wait.Round(time.Millisecond))
		pause.Sleep(m.ctx, wait)
	}
}

// untilBatch returns how long a member waits before it registers beside ids, which it reorders.
func untilBatch(now time.Time, ids []registry.KV) time.Duration {
	if len(ids) < minBatchedGroup {
		return 0
	}
	period := minBatchPeriod
	for period < min(time.Duration(len(ids))*periodPerMember, maxBatchPeriod) {
		period *= 2
	}
	slices.SortFunc(ids, func(a, b registry.KV) int { return cmp.Compare(b.CreateRevision, a.CreateRevision) })
	rec, _ := registry.ParseConsumer(ids[max(len(ids)/recentShare, minRecent)-1])
	joined, err := strconv.ParseInt(rec.Timestamp, 10, 64)
	if err != nil || now.Sub(time.UnixMilli(joined)).Abs() > 2*period {
		return 0
	}
	return now.Truncate(period).Add(period).Sub(now)
}
