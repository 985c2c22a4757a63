package rebalance

import (
	"fmt"
	"hash/crc32"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

// Claims and releases whose outcome is unknown are repeated after a pause that
// doubles between these bounds.
const (
	minRetryPause = 50 * time.Millisecond
	maxRetryPause = 2 * time.Second
	// minJitteredPause keeps the first retries exact.
	minJitteredPause = 400 * time.Millisecond
)

// A claim is stale if etcd refuses it because the group has changed. The member retries as soon
// as it has a newer snapshot. Two stale claims in a row suggest that the group is still
// changing, so further retries back off to spare etcd. The pause starts at minHerdPause and
// doubles up to longestPause.
const minHerdPause = 5 * time.Millisecond

func (m *Member) claimAnswered(now time.Duration, e ClaimAnswered) []Action {
	c := m.claim
	if c == nil || c.Number != e.Number {
		return nil
	}
	m.claim = nil
	// The newest snapshot has every registration up to the claim. If the member's share does not
	// follow from it yet, the claim is treated like one that etcd has refused as stale.
	unconfirmed := c.Confirm && (m.considered != m.snapshot || m.frozen) && !m.off.Confirm
	var out []Action
	denied := false
	for i, w := range c.Wants {
		pt := m.parts[w.Partition]
		m.touch(w.Partition)
		if i < len(e.Outcomes) && !e.Outcomes[i].Denied {
			out = append(out, m.outcome(w, pt, e.Revision, e.Outcomes[i], unconfirmed)...)
			continue
		}
		if pt.news != nil && pt.news.Exists && pt.news.Mine {
			pt.doubt = true
		}
		pt.state, pt.news = idle, nil
		if i < len(e.Outcomes) {
			denied = true
			continue
		}
		if e.Stale && m.off.Recompute {
			pt.state = waiting
		}
		if e.Unknown && !m.off.Doubt {
			pt.suspect, pt.doubt, pt.token = true, true, 0
			out = append(out, m.watch(w.Partition, pt, max(pt.seen, c.Snapshot))...)
		}
	}
	switch {
	case e.Stale:
		m.stale(now, c)
	case e.Unknown, denied:
		m.pause(now)
	default:
		m.retrying, m.stales = minRetryPause, 0
	}
	return out
}

// stale handles a claim that etcd refused because the group had changed, and sets when the next
// claim may be sent.
func (m *Member) stale(now time.Duration, c *Claim) {
	m.stales++
	if m.snapshot.Revision == c.Snapshot {
		m.pause(now) // a newer snapshot ends the pause
	}
	if m.stales > 1 {
		m.claimAt = now + min(minHerdPause<<min(m.stales-2, 10), longestPause(len(m.snapshot.Members)))
	}
}

// outcome updates a partition's state with the result of the attempt to create its owner key.
// last is the revision of the claim's last transaction.
func (m *Member) outcome(w Want, pt *part, last int64, o ClaimOutcome, unconfirmed bool) []Action {
	revision := last
	if o.Revision != 0 {
		revision = o.Revision
	}
	pt.seen, pt.doubt = max(pt.seen, revision), false
	from := pt.seen
	if m.off.WatchFrom {
		from = max(from, last)
	}
	out := m.watch(w.Partition, pt, from)
	pt.token, pt.holder = o.Token, o.Holder
	news := pt.news
	pt.news = nil
	stream, due := m.share[w.Partition]
	switch overtaken := news != nil && news.Revision > revision && (!news.Exists || news.Token != o.Token); {
	case overtaken && news.Mine:
		pt.state, pt.token, pt.doubt = idle, 0, true
	case overtaken && news.Exists:
		pt.state, pt.token, pt.holder = waiting, news.Token, news.Owner
	case overtaken:
		pt.state, pt.token = idle, 0
	case !o.Mine:
		pt.state = waiting
	case !due || unconfirmed || stream != o.Stream || m.outlived(w.Partition, o.Token):
		// The owner key is this member's, but must be released: the partition is no longer known
		// to be assigned here, or an earlier claim, whose reply was lost, created the key for
		// another stream or for a topic since deleted. No records were delivered, so there is no
		// work to finish first.
		pt.state = releasing
	default:
		pt.state, pt.stream = owned, stream
		out = append(out, Deliver{Want{w.Partition, stream}, o.Token})
	}
	return out
}

func (m *Member) releaseAnswered(now time.Duration, e ReleaseAnswered) []Action {
	r := m.release
	if r == nil || r.Number != e.Number {
		return nil
	}
	m.release = nil
	for _, h := range r.Held {
		m.touch(h.Partition)
	}
	if e.Failed {
		m.pause(now)
		return nil
	}
	m.retrying = minRetryPause
	for _, h := range r.Held {
		pt := m.parts[h.Partition]
		if pt == nil || pt.state != releasing || pt.token != h.Token {
			continue
		}
		news := pt.news
		pt.state, pt.token, pt.news = idle, 0, nil
		// If the watch shows that the owner key is still this member's, the member must claim or
		// delete it again. An earlier claim, whose reply was lost, may have created the key during
		// or after the release.
		pt.doubt = news != nil && news.Exists && news.Mine
	}
	return nil
}

// ownerSeen handles a watch event for a partition's owner key. A partition that the member
// waits for may have become free, one that it holds may be lost, or a claim whose reply was
// lost may have taken effect.
func (m *Member) ownerSeen(e OwnerSeen) []Action {
	pt := m.parts[e.Partition]
	if pt == nil || e.Revision <= pt.seen {
		return nil // the partition is not tracked, or the event is old news
	}
	pt.seen = e.Revision
	m.touch(e.Partition)
	switch {
	case pt.state == claiming || pt.state == releasing && pt.token == 0:
		pt.news = &e
	case pt.held():
		if !e.Exists || e.Token != pt.token {
			// The member's owner key was deleted or replaced, perhaps because its session has ended.
			// If the session is alive, the next claim finds out who owns the partition.
			out := m.dropHeld(e.Partition, pt, "owner key is gone", history.KeyDeleted)
			pt.doubt = e.Exists && e.Mine
			return out
		}
	case e.Exists && e.Mine:
		// A claim whose reply was lost has created the owner key after all. If the partition is
		// still assigned to this member, the next claim finds the key and keeps it. Otherwise the
		// member deletes the key.
		pt.state, pt.token, pt.doubt = idle, 0, true
	case pt.state == waiting && !e.Exists:
		pt.state, pt.token = idle, 0
		// pt.why tells the group's history why this member claims the partition. If the previous
		// owner has left the group, give that as the reason. Otherwise keep the reason why the
		// partition was assigned here.
		if i := strings.LastIndexByte(pt.holder, '-'); i > 0 && !m.isMember(pt.holder) {
			pt.why = history.Of(pt.holder[:i], history.Gone)
		}
	case pt.state == waiting:
		pt.token, pt.holder = e.Token, e.Owner
	}
	return nil
}

// dropHeld gives up a held partition whose owner key is gone. Unless the partition was already
// being released, it returns a Lose with the given reason, and keeps event so that the group's
// history can say why the partition is claimed again.
func (m *Member) dropHeld(p registry.Partition, pt *part, reason, event string) []Action {
	var out []Action
	if pt.state != releasing { // otherwise the member may have deleted the owner key itself
		out = append(out, Lose{p, pt.token, reason})
		pt.why = history.About(event)
	}
	pt.state, pt.token = idle, 0
	m.touch(p)
	return out
}

func (m *Member) pause(now time.Duration) {
	m.retryAt = now + m.jittered(m.retrying)
	m.retrying = min(2*m.retrying, maxRetryPause)
}

// jittered shortens a long pause by up to half, so that members whose requests have failed
// together do not repeat them together. It is a hash, because the same events must give the same
// actions.
func (m *Member) jittered(pause time.Duration) time.Duration {
	if pause < minJitteredPause {
		return pause
	}
	hash := crc32.ChecksumIEEE(fmt.Append(nil, m.id, m.number))
	return pause - pause/2*time.Duration(hash%1000)/1000
}
