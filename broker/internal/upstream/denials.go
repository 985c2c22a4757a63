package upstream

import (
	"log/slog"
	"sync"
	"time"
)

// denialInterval is the least time between two lines of the log about the same denial.
const denialInterval = 10 * time.Minute

// maxDenials bounds the lines in one such interval. Clients choose the names.
const maxDenials = 1000

// Denials logs that Kafka denies a right on topics. Clients before 0.9 do not know the error
// code, and those with acks=0 never see it. The zero value is ready, and safe for concurrent use.
type Denials struct {
	mu     sync.Mutex
	since  time.Time
	logged map[string]bool // topics, since then
}

// Note logs that Kafka has denied a right, such as "Read", unless it has done so lately.
func (d *Denials) Note(log *slog.Logger, right, topic string, attrs ...any) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.logged == nil || time.Since(d.since) >= denialInterval {
		d.since, d.logged = time.Now(), map[string]bool{}
	}
	if !d.logged[topic] && len(d.logged) < maxDenials {
		d.logged[topic] = true
		log.With(attrs...).Warn("Kafka denies the daemon's user a permission on a topic; add it with kafka-acls", "right", right, "topic", topic)
	}
}
