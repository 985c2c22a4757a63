package cluster

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/registry"
)

// janitor repairs the registry in the background: it gives ids to topics without one,
// and finishes abandoned deletions.
type janitor struct {
	opts Options

	mu        sync.Mutex
	adoptions map[string]adoption
	deletions map[string]time.Time // due times by topic
	kick      chan struct{}
}

// adoption is a scheduled assignment of a topic id.
type adoption struct {
	id string // "" for a new one
	at time.Time
}

func newJanitor(o Options) *janitor {
	o.Failures = cmp.Or(o.Failures, retrylog.NewTracker(o.Logger))
	return &janitor{opts: o, adoptions: map[string]adoption{}, deletions: map[string]time.Time{}, kick: make(chan struct{}, 1)}
}

const janitorRetry = 2 * time.Second

func (j *janitor) scheduleAdoption(s scheduleAdoption) {
	j.mu.Lock()
	defer j.mu.Unlock()
	switch {
	case len(s.logs) == 0:
		delete(j.adoptions, s.topic)
		return
	case s.former != "":
		s.delay = 0
	}
	j.adoptions[s.topic] = adoption{s.former, time.Now().Add(s.delay)}
	pause.Signal(j.kick)
}

func (j *janitor) scheduleDeletion(s scheduleDeletion) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if s.cancel {
		delete(j.deletions, s.topic)
		return
	}
	j.deletions[s.topic] = time.Now().Add(s.delay)
	pause.Signal(j.kick)
}

// loop does the scheduled work until ctx ends.
func (j *janitor) loop(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-j.kick:
		case <-timer.C:
		}
		timer.Reset(j.doDue(ctx))
	}
}

// doDue does the work that is due, and returns the time until the next.
func (j *janitor) doDue(ctx context.Context) time.Duration {
	adoptions, due, wait := j.due(time.Now())
	if j.opts.Registration.CheckSession() != nil {
		return janitorRetry
	}
	for topic, a := range adoptions {
		if !j.adoptTopic(ctx, topic, a) {
			wait = min(wait, janitorRetry)
		}
	}
	for topic, at := range due {
		if !j.finishDeletion(ctx, topic, at) {
			wait = min(wait, janitorRetry)
		}
	}
	return wait
}

func (j *janitor) due(now time.Time) (adoptions map[string]adoption, deletions map[string]time.Time, wait time.Duration) {
	j.mu.Lock()
	defer j.mu.Unlock()
	wait = time.Hour
	isDue := func(at time.Time) bool {
		if left := at.Sub(now); left > 0 {
			wait = min(wait, left)
			return false
		}
		return true
	}
	adoptions, deletions = map[string]adoption{}, map[string]time.Time{}
	for topic, a := range j.adoptions {
		if isDue(a.at) {
			adoptions[topic] = a
		}
	}
	for topic, at := range j.deletions {
		if isDue(at) {
			deletions[topic] = at
		}
	}
	return adoptions, deletions, wait
}

func (j *janitor) adoptTopic(ctx context.Context, topic string, a adoption) bool {
	limited, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	adopted, err := registry.AdoptTopic(limited, j.opts.Store, j.opts.Root, topic, a.id)
	j.opts.Failures.Note(retrylog.Topic("giving an id to", topic), err, time.Now())
	if err != nil {
		if ctx.Err() == nil {
			j.opts.Logger.Warn("topic has no id and cannot be given one, trying again", "topic", topic, "error", err)
		}
		return false
	}
	if adopted {
		j.opts.Logger.Info("topic had no id and was given one", "topic", topic)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.adoptions[topic] == a { // unless rescheduled meanwhile
		delete(j.adoptions, topic)
	}
	return true
}

func (j *janitor) finishDeletion(ctx context.Context, topic string, at time.Time) bool {
	// It visits every group, so only the store's limit for each call applies.
	done, err := registry.FinishDeletion(ctx, j.opts.Store, j.opts.Root, topic)
	deleting := retrylog.Topic("deleting", topic)
	switch {
	case errors.Is(err, registry.ErrNoTopic):
	case errors.Is(err, registry.ErrInternalTopic), errors.Is(err, registry.ErrRecord), errors.Is(err, registry.ErrInKafka):
		j.opts.Logger.Warn("requested deletion of a topic is refused", "topic", topic, "error", err)
	case err != nil:
		j.opts.Failures.Fail(deleting, err, time.Now())
		if ctx.Err() == nil {
			j.opts.Logger.Warn("deletion of a topic cannot be finished, trying again", "topic", topic, "error", err)
		}
		return false
	default:
		j.opts.Logger.Info("topic deleted", "topic", topic, "partitions", done.Partitions, "groups", done.Groups, "owners", done.Owners, "offsets", done.Offsets)
	}
	j.opts.Failures.Succeed(deleting)
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.deletions[topic] == at { // unless rescheduled meanwhile
		delete(j.deletions, topic)
	}
	return true
}
