package agent

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/registry"
)

// A ledger is the state machine that decides what an agent tells its daemon and its members. It does no I/O.
type ledger struct {
	// down says why no daemon takes the agent. It is nil while one does, and during the search for the next.
	down    error
	entries map[*entry]struct{}
	count   uint64                    // of all entries so far
	told    map[registry.LeaseID]bool // what the present daemon takes for watched
	reports []report
}

// An entry is one request of a member. A process that has connected again has two for a while.
type entry struct {
	deathwatch.Session
	number   uint64
	answered bool // the member has been told that it is watched
	checked  bool // by the present daemon

	// These belong to the driver.
	answer   chan error
	withdraw func(error)
}

// A report is a death that no daemon has settled yet.
type report struct {
	deathwatch.Session
	at time.Time
}

// A verdict is what a member must be told: nil if it is watched, or else why not.
type verdict struct {
	*entry
	err       error
	withdraws bool // an earlier verdict
}

// A batch is the content of one request.
type batch struct {
	forget  []registry.LeaseID
	watch   []*entry
	reports []report
}

var errTooMany = errors.New("the agent watches too many sessions")

func newLedger(down error) *ledger {
	return &ledger{down: down, entries: map[*entry]struct{}{}, told: map[registry.LeaseID]bool{}}
}

// add takes a member's request, which gets a verdict later, or refuses it at once.
func (l *ledger) add(e *entry) error {
	switch {
	case l.down != nil:
		return l.down
	case len(l.entries)+len(l.reports) >= maxSessions:
		return errTooMany
	}
	l.count++
	e.number, l.entries[e] = l.count, struct{}{}
	return nil
}

func (l *ledger) cancel(e *entry) { delete(l.entries, e) }

// report takes a death. It does so even if the entry was withdrawn, since a daemon may come in time.
func (l *ledger) report(e *entry, now time.Time) {
	delete(l.entries, e)
	l.reports = append(l.reports, report{e.Session, now})
}

// expire returns the reports whose leases have run out by themselves, and drops them.
func (l *ledger) expire(now time.Time) (expired []report) {
	for len(l.reports) > 0 && now.Sub(l.reports[0].at) > registry.MaxTTL {
		expired, l.reports = append(expired, l.reports[0]), l.reports[1:]
	}
	return expired
}

// next returns what the daemon must be told next. Deaths go first and alone, so that they wait for no check.
func (l *ledger) next() (b batch) {
	if len(l.reports) > 0 {
		return batch{reports: slices.Clone(first(l.reports))}
	}
	stale := maps.Clone(l.told)
	for e := range l.entries {
		if e.checked {
			delete(stale, e.Lease)
		} else {
			b.watch = append(b.watch, e)
		}
	}
	slices.SortFunc(b.watch, func(a, b *entry) int { return cmp.Compare(a.number, b.number) })
	return batch{forget: first(slices.Sorted(maps.Keys(stale))), watch: first(b.watch)}
}

func first[T any](list []T) []T { return list[:min(len(list), maxItems)] }

func (b batch) isEmpty() bool { return len(b.forget)+len(b.watch)+len(b.reports) == 0 }

// apply takes the daemon's response to the last batch.
func (l *ledger) apply(b batch, res response) (verdicts []verdict) {
	l.down, l.reports = nil, l.reports[len(b.reports):]
	for _, lease := range b.forget {
		delete(l.told, lease)
	}
	for i, e := range b.watch {
		refusal := res.refusalOf(i)
		if refusal == nil {
			l.told[e.Lease] = true
		}
		switch _, wanted := l.entries[e]; {
		case !wanted:
		case refusal != nil:
			verdicts = append(verdicts, l.refuse(e, refusal))
		case !e.answered:
			verdicts = append(verdicts, verdict{entry: e})
			fallthrough
		default:
			e.answered, e.checked = true, true
		}
	}
	return verdicts
}

func (l *ledger) refuse(e *entry, reason error) verdict {
	delete(l.entries, e)
	return verdict{e, reason, e.answered}
}

// disconnect notes that the daemon has forgotten all sessions. They stay watched while the next is sought.
func (l *ledger) disconnect() {
	clear(l.told)
	for e := range l.entries {
		e.checked = false
	}
}

// fail notes that no daemon takes the agent.
func (l *ledger) fail(reason error) (verdicts []verdict) {
	l.down = reason
	for e := range l.entries {
		verdicts = append(verdicts, l.refuse(e, reason))
	}
	return verdicts
}
