package rebalance

import (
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
)

// The member repeats a stale claim as soon as it has a newer snapshot. A second stale claim
// means that many members are changing. Each further claim then waits for a pause that doubles
// from minHerdPause to longestPause.
const minHerdPause = 5 * time.Millisecond

func (m *Member) claimAnswered(now time.Duration, e ClaimAnswered) []Action {
	c := m.claim
	if c == nil || c.Number != e.Number {
		return nil
	}
	m.claim = nil
	var out []Action
	for i, w := range c.Wants {
		pt := m.parts[w.Partition]
		m.touch(w.Partition)
		if i < len(e.Outcomes) {
			out = append(out, m.outcome(w, pt, e.Revision, e.Outcomes[i])...)
			continue
		}
		if pt.news != nil && pt.news.Exists && pt.news.Mine {
			pt.doubt = true
		}
		pt.state, pt.news = idle, nil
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
	case e.Unknown:
		m.pause(now)
	default:
		m.retrying, m.stales = minRetryPause, 0
	}
	return out
}

// stale sets when the next claim may be sent.
func (m *Member) stale(now time.Duration, c *Claim) {
	m.stales++
	if m.snapshot.Revision == c.Snapshot {
		m.pause(now) // a newer snapshot ends the pause
	}
	if m.stales > 1 {
		m.claimAt = now + min(minHerdPause<<min(m.stales-2, 10), longestPause(len(m.snapshot.Members)))
	}
}

// outcome applies the result of the claim of one partition.
func (m *Member) outcome(w Want, pt *part, last int64, o ClaimOutcome) []Action {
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
	case !due || stream != o.Stream || m.outlived(w.Partition, o.Token):
		// The partition is no longer due, or a claim whose answer was lost took it for another
		// stream or for a deleted topic. It was never delivered, so it needs no draining.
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
		// A claim whose answer was lost may have taken effect after the release, or between
		// its transactions.
		pt.doubt = news != nil && news.Exists && news.Mine
	}
	return nil
}

// ownerSeen handles a change of an owner key. An awaited partition may have become free, a
// held one may be lost, or a claim whose answer was lost may have taken effect.
func (m *Member) ownerSeen(e OwnerSeen) []Action {
	pt := m.parts[e.Partition]
	if pt == nil || e.Revision <= pt.seen {
		return nil // an answer has already reported this revision
	}
	pt.seen = e.Revision
	m.touch(e.Partition)
	switch {
	case pt.state == claiming || pt.state == releasing && pt.token == 0:
		pt.news = &e
	case pt.held():
		if !e.Exists || e.Token != pt.token {
			// The session may have ended. If it has not, the next claim finds out who owns the
			// key.
			out := m.dropHeld(e.Partition, pt, "owner key is gone", history.KeyDeleted)
			pt.doubt = e.Exists && e.Mine
			return out
		}
	case e.Exists && e.Mine:
		// A claim whose answer was lost has taken effect. If the partition is due, the next
		// claim finds that the key is this member's. Otherwise the member releases it.
		pt.state, pt.token, pt.doubt = idle, 0, true
	case pt.state == waiting && !e.Exists:
		pt.state, pt.token = idle, 0
		// If the owner has only released the partition, the claim keeps the cause that made it
		// due.
		if i := strings.LastIndexByte(pt.holder, '-'); i > 0 && !m.isMember(pt.holder) {
			pt.why = history.Of(pt.holder[:i], history.Gone)
		}
	case pt.state == waiting:
		pt.token, pt.holder = e.Token, e.Owner
	}
	return nil
}

// dropHeld notes that the owner key is gone. reason explains the loss, and event the next claim.
func (m *Member) dropHeld(p registry.Partition, pt *part, reason, event string) []Action {
	var out []Action
	if pt.state != releasing { // otherwise the member's own release may have deleted it
		out = append(out, Lose{p, pt.token, reason})
		pt.why = history.About(event)
	}
	pt.state, pt.token = idle, 0
	m.touch(p)
	return out
}

func (m *Member) pause(now time.Duration) {
	m.retryAt = now + m.retrying
	m.retrying = min(2*m.retrying, maxRetryPause)
}
