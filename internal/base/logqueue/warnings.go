package logqueue

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// Of the warnings with one message, the first shownWarnings in each warningPeriod are logged as such.
const (
	shownWarnings = 10
	warningPeriod = 10 * time.Second
)

// Warnings keeps one trouble of many partitions from filling the log with warnings. It names the
// first few, and later repeats the message once, with the number of the others as "more". It is safe
// for concurrent use.
type Warnings struct {
	log *slog.Logger

	mu      sync.Mutex
	periods map[string]*period // by message
}

type period struct {
	warnings int
	end      *time.Timer
}

// NewWarnings returns Warnings that go to log. Call Flush after the last one.
func NewWarnings(log *slog.Logger) *Warnings {
	return &Warnings{log: log, periods: map[string]*period{}}
}

// Waiting logs a trouble that lasts, and is logged again. The others get the level debug.
func (w *Warnings) Waiting(message string, args ...any) { w.write(slog.LevelDebug, message, args) }

// Happened logs an event. The others get the level info, so that the log keeps each one.
func (w *Warnings) Happened(message string, args ...any) { w.write(slog.LevelInfo, message, args) }

func (w *Warnings) write(level slog.Level, message string, args []any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p := w.periods[message]
	if p == nil {
		p = &period{}
		p.end = time.AfterFunc(warningPeriod, func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			if w.periods[message] == p {
				w.endPeriod(message)
			}
		})
		w.periods[message] = p
	}
	p.warnings++
	if p.warnings <= shownWarnings {
		level = slog.LevelWarn
	}
	w.log.Log(context.Background(), level, message, args...)
}

func (w *Warnings) endPeriod(message string) {
	p := w.periods[message]
	delete(w.periods, message)
	p.end.Stop()
	if more := p.warnings - shownWarnings; more > 0 {
		w.log.Warn(message, "more", more)
	}
}

// Flush logs the numbers that are still owed, and stops the timers.
func (w *Warnings) Flush() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for message := range w.periods {
		w.endPeriod(message)
	}
}
