package delivery

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/kafka/private"
)

// The methods of this file implement share.States for the partitions of this daemon.

// maxAtOnce bounds the operations that one call queues, so that acknowledgements get their turn.
const maxAtOnce = 1000

// each runs n operations on the table. start is called with s.mu held.
func (s *Service) each(ctx context.Context, n int, create bool, start func(i int) pending) []error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	errs := make([]error, 0, n)
	for len(errs) < n {
		if err := cmp.Or(ctx.Err(), s.awaitTable(ctx, create)); err != nil {
			return append(errs, slices.Repeat([]error{err}, n-len(errs))...)
		}
		var waits []pending
		s.mu.Lock()
		for i := len(errs); i < n && len(waits) < maxAtOnce; i++ {
			waits = append(waits, start(i))
		}
		s.mu.Unlock()
		for _, wait := range waits {
			errs = append(errs, wait(ctx))
		}
	}
	return errs
}

var _ share.Tickets = (*Service)(nil)

// maxTickets bounds the tickets whose change has not arrived.
const maxTickets = 10_000

var errLateChange = fmt.Errorf("a later change of the group has overtaken this one: %w", kerr.CoordinatorNotAvailable)

// IssueTicket implements share.Tickets.
func (s *Service) IssueTicket(group string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.tickets) >= maxTickets {
		clear(s.tickets) // the changes that are under way are repeated
	}
	s.tickets[group] = rand.Text()
	return s.tickets[group]
}

// WithTicket implements share.Tickets.
func (s *Service) WithTicket(ticket string) share.States { return ticketed{s, ticket} }

type ticketed struct {
	*Service
	ticket string
}

// changeEach is each for operations that need the ticket, which it uses up.
func (s ticketed) changeEach(ctx context.Context, group string, n int, create bool, start func(i int) pending) []error {
	errs := s.each(ctx, n, create, func(i int) pending {
		if current, ok := s.tickets[group]; !ok || current != s.ticket {
			return ended(errLateChange)
		}
		return start(i)
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tickets[group] == s.ticket {
		delete(s.tickets, group)
	}
	return errs
}

// Initialize implements share.States.
func (s *Service) Initialize(ctx context.Context, group string, stateEpoch int32, starts []share.Start) []error {
	return s.WithTicket(s.IssueTicket(group)).Initialize(ctx, group, stateEpoch, starts)
}

func (s ticketed) Initialize(ctx context.Context, group string, stateEpoch int32, starts []share.Start) []error {
	return s.changeEach(ctx, group, len(starts), true, func(i int) pending {
		key, offset := share.Key{Group: group, Partition: starts[i].Partition}, starts[i].Offset
		log, err := s.logOf(key.Partition)
		if err != nil {
			return ended(err)
		}
		// The window goes first: its writes then precede this one, and the next window's load follows it.
		if w := s.windows[key]; w != nil && w.epochs().Replaces(stateEpoch, offset) {
			s.dropWindow(w, errDropped)
		}
		return s.submit(s.number, func(t *share.Table, now time.Time) ([]coordinator.Record, error) {
			return t.Initialize(key, stateEpoch, offset, log, now)
		})
	})
}

// Delete implements share.States.
func (s *Service) Delete(ctx context.Context, group string, parts []share.Partition) []error {
	return s.WithTicket(s.IssueTicket(group)).Delete(ctx, group, parts)
}

func (s ticketed) Delete(ctx context.Context, group string, parts []share.Partition) []error {
	errs := s.changeEach(ctx, group, len(parts), false, func(i int) pending { return s.deleteState(share.Key{Group: group, Partition: parts[i]}) })
	for i, err := range errs {
		if err == share.ErrNoState {
			errs[i] = nil
		}
	}
	return errs
}

// deleteState needs s.mu.
func (s *Service) deleteState(key share.Key) pending {
	if w := s.windows[key]; w != nil {
		s.dropWindow(w, errDropped)
	}
	return s.submit(s.number, func(t *share.Table, _ time.Time) ([]coordinator.Record, error) { return t.Delete(key), nil })
}

// maxListedLetters bounds the dead letters of one call of Summaries, beyond one for each partition.
const maxListedLetters = 10_000

// Summaries implements share.States.
func (s *Service) Summaries(ctx context.Context, group string, parts []share.Partition, deadLetters int) []share.Summary {
	stored, windows := make([]share.Stored, len(parts)), make([]*window, len(parts))
	errs := s.each(ctx, len(parts), false, func(i int) pending {
		key := share.Key{Group: group, Partition: parts[i]}
		windows[i] = s.windows[key]
		return s.submit(s.number, func(t *share.Table, _ time.Time) (_ []coordinator.Record, err error) {
			stored[i], err = t.Get(key)
			return nil, err
		})
	})
	settings, out := s.opts.Settings(group), make([]share.Summary, len(parts))
	for i, p := range parts {
		one := &out[i]
		switch log, err := s.logOf(p); {
		case err != nil:
			*one = noSummary(err)
		case errs[i] == share.ErrNoState:
			*one = noSummary(nil)
			one.LogStart, one.End = log.Start(), partition.ReadableEnd(log, settings.ReadCommitted)
		case errs[i] != nil:
			*one = noSummary(errs[i])
		default:
			*one = stored[i].Summary(log, partition.ReadableEnd(log, settings.ReadCommitted), min(deadLetters, 1+maxListedLetters/len(parts)))
			if w := windows[i]; w != nil && w.log == log {
				w.describe(&one.SharePartition, &settings)
			}
		}
		one.NowMs, one.LockMs = time.Now().UnixMilli(), settings.LockDuration.Milliseconds()
		one.DeliveryLimit, one.MaxLocks = settings.DeliveryLimit, settings.MaxLocks
	}
	return out
}

func noSummary(err error) share.Summary {
	return share.Summary{Err: err, StateEpoch: -1, LeaderEpoch: -1, SharePartition: private.SharePartition{Start: -1, Lag: -1}}
}
