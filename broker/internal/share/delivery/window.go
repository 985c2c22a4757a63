package delivery

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/kafka/private"
)

// errDropped is the cause of a window whose state or log was replaced. Clients treat that like a
// change of leader: they forget their records, and fetch again.
var errDropped = fmt.Errorf("the share-partition is being loaded again: %w", kerr.NotLeaderForPartition)

// A window drives the share.Window of one share-partition.
type window struct {
	service *Service
	key     share.Key
	log     partition.Partition
	number  int32 // of the partition of the state topic

	ctx    context.Context // ends when the window is dropped
	cancel context.CancelCauseFunc
	loaded chan struct{} // closed when machine is set, or ctx has ended
	queue  queue

	mu       sync.Mutex
	machine  *share.Window // nil before the load and after the drop
	timer    *time.Timer
	unfollow func()
	copying  bool   // copyDeadLetters runs
	problem  string // why it has failed
}

// openWindow returns the window of a share-partition, which may still be loading.
func (s *Service) openWindow(key share.Key) (*window, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	log, err := s.logOf(key.Partition)
	w := s.windows[key]
	if w != nil && w.log != log {
		s.dropWindow(w, errDropped)
		w = nil
	}
	switch {
	case w != nil || err != nil:
		return w, err
	case s.closed:
		return nil, errDropped
	case s.number < 0:
		return nil, share.ErrNoState
	}
	w = &window{service: s, key: key, log: log, number: s.number, loaded: make(chan struct{})}
	w.ctx, w.cancel = context.WithCancelCause(context.Background())
	s.windows[key] = w
	s.work.Go(func() {
		defer close(w.loaded)
		if err := w.load(); err != nil {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.dropWindow(w, err)
		}
	})
	return w, nil
}

// awaitLoad returns nil when the window has loaded its state, or else the cause of its end.
func (w *window) awaitLoad(ctx context.Context) error {
	select {
	case <-w.loaded:
		return context.Cause(w.ctx)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// dropWindow ends a window, which starts no write afterwards. It needs s.mu.
func (s *Service) dropWindow(w *window, cause error) {
	if s.windows[w.key] == w {
		delete(s.windows, w.key)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cancel(cause)
	if w.machine != nil {
		w.timer.Stop()
		w.unfollow()
		w.machine.Close()
		w.machine = nil
	}
	w.queue.wake()
}

func (s *Service) dropWindows(match func(share.Key) bool) {
	for key, w := range s.windows {
		if match(key) {
			s.dropWindow(w, errDropped)
		}
	}
}

func (w *window) settings() *share.Settings { return new(w.service.opts.Settings(w.key.Group)) }

func (w *window) load() error {
	stored, err := w.openState(share.StartByPolicy)
	// Only a group without a start offset searches the log, whose old records may be unreadable.
	if err == nil && stored.Summary(w.log, 0, 0).Start == share.StartByPolicy {
		var first int64
		if first, err = firstOffset(w.log, w.settings()); err == nil {
			stored, err = w.openState(first)
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := cmp.Or(err, w.ctx.Err()); err != nil {
		return err
	}
	w.machine = share.NewWindow(*stored, w.service.opts.Memory, time.Now())
	w.timer, w.unfollow = time.AfterFunc(time.Hour, w.expire), w.log.Follow(w.queue.wake)
	w.changed()
	return nil
}

// openState runs share.Table.Open. After an error the result must not be read.
func (w *window) openState(first int64) (*share.Stored, error) {
	var stored share.Stored
	return &stored, w.service.submit(w.number, func(t *share.Table, now time.Time) (records []coordinator.Record, err error) {
		if w.ctx.Err() != nil { // the state may belong to its successor
			return nil, errDropped
		}
		stored, records, err = t.Open(w.key, w.log, first, now)
		return records, err
	})(w.ctx)
}

// firstOffset returns where share.auto.offset.reset lets a group begin now.
func firstOffset(log partition.Partition, settings *share.Settings) (int64, error) {
	end := partition.ReadableEnd(log, settings.ReadCommitted)
	switch settings.Reset {
	case share.ResetEarliest:
		return log.Start(), nil
	case share.ResetByDuration:
		if at, found, err := log.OffsetForTime(max(0, time.Now().Add(-settings.ResetDuration).UnixMilli())); found || err != nil {
			return min(at.Offset, end), err
		}
	}
	return end, nil
}

// epochs returns those of the machine. A window without one has no locks to lose, and counts as old.
func (w *window) epochs() share.Epochs {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.machine == nil {
		return share.Epochs{State: -1}
	}
	return w.machine.Epochs()
}

// step gives the machine an event and stores the change. The result waits until that is settled.
func (w *window) step(event func(m *share.Window, now time.Time) (*share.Change, error)) pending {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.machine == nil {
		return ended(errDropped)
	}
	c, err := event(w.machine, time.Now())
	if err != nil {
		return ended(err)
	}
	w.setTimer()
	return w.store(c)
}

// store needs w.mu, which orders the write before the window's drop.
func (w *window) store(c *share.Change) pending {
	if c == nil {
		return ended(nil)
	}
	written := w.service.submit(w.number, func(t *share.Table, now time.Time) ([]coordinator.Record, error) { return t.Write(w.key, c, now) })
	settled := make(chan error, 1)
	w.service.work.Go(func() {
		err := written(context.WithoutCancel(w.ctx)) // the runtime ends every call
		settled <- w.settle(c, err)
	})
	return func(ctx context.Context) error {
		select {
		case err := <-settled:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (w *window) settle(c *share.Change, err error) error {
	s := w.service
	switch err {
	case nil:
		s.accepted.Add(float64(c.Accepted))
		s.released.Add(float64(c.Released))
		s.rejected.Add(float64(c.Rejected))
		s.exhausted.Add(float64(c.Exhausted))
	case share.ErrNoState, kerr.FencedStateEpoch, kerr.FencedLeaderEpoch:
		s.mu.Lock()
		defer s.mu.Unlock()
		s.dropWindow(w, errDropped)
		return errDropped
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.machine != nil {
		w.machine.Settle(c, err == nil, time.Now())
		w.changed()
	}
	return err
}

// changed starts the work that the machine's new state calls for. It needs w.mu.
func (w *window) changed() {
	w.setTimer()
	w.queue.wake()
	if !w.copying && len(w.machine.Uncopied(1, &share.Settings{})) > 0 {
		w.copying = true
		w.service.work.Go(w.copyDeadLetters)
	}
}

func (w *window) setTimer() {
	if at := w.machine.Deadline(); at.IsZero() {
		w.timer.Stop()
	} else {
		w.timer.Reset(time.Until(at))
	}
}

func (w *window) expire() {
	w.step(func(m *share.Window, now time.Time) (*share.Change, error) { return m.Expire(w.settings(), now), nil })
	w.queue.wake() // the pause after a failed write may be over
}

func (w *window) release(h *share.Session) pending {
	defer w.queue.wake() // as in expire
	return w.step(func(m *share.Window, now time.Time) (*share.Change, error) {
		return m.Release(h, w.settings(), now), nil
	})
}

func (w *window) patience(h *share.Session, wait time.Duration, settings *share.Settings) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.machine == nil {
		return wait
	}
	return w.machine.Patience(h, wait, partition.ReadableEnd(w.log, settings.ReadCommitted), settings, time.Now())
}

func (w *window) describe(p *private.SharePartition, settings *share.Settings) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.machine != nil {
		w.machine.Describe(p, settings)
		p.Problem = w.problem
	}
}
