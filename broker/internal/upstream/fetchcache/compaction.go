package fetchcache

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/retrylog"
)

// Kafka does not tell when compaction removes a record. A reader that got a value from an old chunk
// could miss its tombstone, which Kafka keeps for delete.retention.ms. So the chunks of a compacted
// topic live for half of that at most. Those of other topics stay, or slow readers would fetch the
// same records many times.

const (
	minLifetime, maxLifetime = time.Second, time.Minute
	// unknownLifetime applies while Kafka has not told a topic's settings.
	unknownLifetime = 10 * time.Second
	// settingsTime is the time between two questions for the settings of a topic.
	settingsTime = 30 * time.Second
	// maxSettings bounds the topics in one question.
	maxSettings = 500

	forever = time.Duration(math.MaxInt64)
)

// A lifetime is the greatest age of a topic's chunks.
type lifetime struct {
	age       time.Duration
	askAt     time.Time
	compacted bool
}

// dropOldChunks applies a partition's lifetime, unless Kafka could not replace the chunks.
func (m *machine) dropOldChunks(p *part, now time.Time) {
	life, known := m.lifetimes[p.Topic]
	if !known {
		life = lifetime{age: unknownLifetime, askAt: now}
		m.lifetimes[p.Topic] = life
	}
	m.out.askSettings = m.out.askSettings || !now.Before(life.askAt)
	if life.age == forever || !p.failing.IsZero() {
		return
	}
	for i := range p.shelves {
		for _, c := range slices.Clone(p.shelves[i].chunks) {
			if now.Sub(c.fetched) >= life.age && c.queue != &m.promised {
				m.drop(c)
			}
		}
	}
}

// dueTopics returns the topics whose settings are to be asked for, and forgets those that nobody reads.
func (m *machine) dueTopics(now time.Time) (due []string) {
	read := map[string]bool{}
	for key := range m.parts {
		read[key.Topic] = true
	}
	maps.DeleteFunc(m.lifetimes, func(topic string, _ lifetime) bool { return !read[topic] })
	for topic, life := range m.lifetimes {
		if !now.Before(life.askAt) && len(due) < maxSettings {
			due = append(due, topic)
		}
	}
	return due
}

func (m *machine) setLifetime(topic string, s upstream.Settings, now time.Time) {
	life := lifetime{age: forever, askAt: now.Add(settingsTime), compacted: s.Compacted()}
	switch {
	case errors.Is(s.Err, kerr.TopicAuthorizationFailed):
		life.age = unknownLifetime
	case s.Err != nil:
		return
	case s.Compacted():
		millis := min(s.Limit("delete.retention.ms")/2, maxLifetime.Milliseconds())
		life.age = max(time.Duration(millis)*time.Millisecond, minLifetime)
	}
	m.lifetimes[topic] = life
}

// followSettings asks Kafka for the settings that the machine needs, until ctx ends.
func (w *Cache) followSettings(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.settings:
		}
		var due []string
		w.do(func(m *machine, now time.Time) { due = m.dueTopics(now) })
		if len(due) == 0 {
			continue
		}
		for topic, s := range w.kafka.Settings(ctx, due...) {
			w.do(func(m *machine, now time.Time) { m.setLifetime(topic, s, now) })
			if errors.Is(s.Err, kerr.TopicAuthorizationFailed) {
				s.Err = nil // Settings has logged the denial, and the daemon works without the right
			}
			w.kafka.NoteAttempt(retrylog.Topic("reading the settings of", topic), s.Err)
		}
	}
}
