package delivery

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/base/safetext"
)

const (
	sweepInterval = 30 * time.Second

	// missingGrace is how long the state of a topic is kept that is gone without a deletion that this
	// daemon has seen. A restore of the registry may bring it back.
	missingGrace = 24 * time.Hour
)

// PurgeTopic implements cluster.Shares.
func (s *Service) PurgeTopic(id uuid.UUID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.number >= 0 {
		s.dropWindows(func(k share.Key) bool { return k.Topic == id })
		s.deleted[id] = true
		pause.Signal(s.sweepDue)
	}
}

// Run does the work that no request asks for, until ctx ends.
func (s *Service) Run(ctx context.Context) {
	var missing map[uuid.UUID]time.Time
	for tick := (<-chan time.Time)(nil); ; tick = time.After(sweepInterval) {
		select {
		case <-ctx.Done():
			return
		case <-s.sweepDue:
		case <-tick:
		}
		missing = s.sweep(ctx, missing)
	}
}

// sweep removes the state of deleted topics, and resumes the copying of dead letters after a load. It
// takes and returns the times at which the state of missing topics is due.
func (s *Service) sweep(ctx context.Context, before map[uuid.UUID]time.Time) map[uuid.UUID]time.Time {
	var orphans, uncopied []share.Key
	s.mu.Lock()
	deleted := maps.Clone(s.deleted)
	scanned := s.submit(s.number, func(t *share.Table, _ time.Time) ([]coordinator.Record, error) {
		orphans, uncopied = nil, nil
		for key, stored := range t.All() {
			if _, exists := s.topic(key.Topic); !exists {
				orphans = append(orphans, key)
			} else if stored.CopiesDue() {
				uncopied = append(uncopied, key)
			}
		}
		return nil, nil
	})
	s.mu.Unlock()
	if scanned(ctx) != nil {
		return before // the daemon has no state, or has not loaded it; a load reports its own failure
	}
	s.resumeCopies(ctx, uncopied)
	now, due := time.Now(), map[uuid.UUID]time.Time{}
	for _, key := range orphans {
		due[key.Topic] = cmp.Or(before[key.Topic], now.Add(missingGrace))
		if deleted[key.Topic] {
			due[key.Topic] = now
		}
	}
	orphans = slices.DeleteFunc(orphans, func(key share.Key) bool { return now.Before(due[key.Topic]) })
	errs := s.each(ctx, len(orphans), false, func(i int) pending { return s.deleteState(orphans[i]) }) // failures stay due
	s.opts.Failures.Note(retrylog.Work("removing the share groups' state of deleted topics"), cmp.Or(errs...), time.Now())
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.deleted, func(id uuid.UUID, _ bool) bool { return deleted[id] })
	return due
}

// resumeCopies opens the windows that have dead letters to copy. After a failure the next sweep tries again.
func (s *Service) resumeCopies(ctx context.Context, keys []share.Key) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	var failure error
	for _, key := range keys {
		w, err := s.openWindow(key)
		if err == nil {
			err = w.awaitLoad(ctx)
		}
		if err != nil && failure == nil {
			topic, _ := s.topic(key.Topic)
			failure = fmt.Errorf("group %s, %s: %w", key.Group, safetext.Partition(topic.Name, key.Number), err)
		}
	}
	s.opts.Failures.Note(retrylog.Work("resuming the copy of dead letters"), failure, time.Now())
}
