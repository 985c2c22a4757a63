package logqueue

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"
)

// OrDefault returns log itself, unless that is nil. For nil it returns a logger that queues warnings and
// errors for slog.Default(), so that a blocked handler holds nobody up. The caller calls flush when its
// work has ended, which waits for the queued records as [Queue.Flush] does.
func OrDefault(log *slog.Logger) (_ *slog.Logger, flush func()) {
	if log != nil {
		return log, func() {}
	}
	return Unblocked(nil)
}

// Unblocked is OrDefault for a goroutine that must never wait, such as the one that renews a session. It also
// puts a queue in front of a program's own logger.
func Unblocked(log *slog.Logger) (_ *slog.Logger, flush func()) {
	h := recordHandler{
		enabled: func(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn },
		target:  func() slog.Handler { return slog.Default().Handler() }, // a program may set the default later
	}
	if log != nil {
		switch log.Handler().(type) {
		case handler, recordHandler: // it has a queue, which its creator flushes
			return log, func() {}
		}
		h = recordHandler{enabled: log.Enabled, target: log.Handler}
	}
	h.queue = &Queue{handler: h.target, blockedAt: -1}
	return slog.New(h), h.queue.Flush
}

// recordHandler queues records for another handler.
type recordHandler struct {
	queue   *Queue
	enabled func(context.Context, slog.Level) bool
	target  func() slog.Handler // only the queue's goroutine calls it
}

func (h recordHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.enabled(ctx, level)
}

func (h recordHandler) Handle(ctx context.Context, r slog.Record) error {
	queued := &record{ctx: context.WithoutCancel(ctx), target: h.target, size: len(r.Message), Record: slog.NewRecord(r.Time, r.Level, r.Message, r.PC)}
	for attr := range r.Attrs {
		attr = detached(attr)
		queued.size += len(attr.String())
		queued.AddAttrs(attr)
	}
	h.queue.addAndWait(&line{record: queued, passed: make(chan struct{})})
	return nil
}

func (h recordHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	target, attrs := h.target, allDetached(attrs)
	h.target = func() slog.Handler { return target().WithAttrs(slices.Clone(attrs)) } // a handler may change the slice
	return h
}

func (h recordHandler) WithGroup(name string) slog.Handler {
	target := h.target
	h.target = func() slog.Handler { return target().WithGroup(name) }
	return h
}

// detached returns an attribute that shares no memory with the caller, which may change a slice or a map
// while the record waits. Errors do not change.
func detached(attr slog.Attr) slog.Attr {
	attr.Value = attr.Value.Resolve()
	switch attr.Value.Kind() {
	case slog.KindGroup:
		attr.Value = slog.GroupValue(allDetached(attr.Value.Group())...)
	case slog.KindAny:
		if _, isError := attr.Value.Any().(error); !isError {
			attr.Value = slog.StringValue(fmt.Sprintf("%+v", attr.Value.Any()))
		}
	}
	return attr
}

func allDetached(attrs []slog.Attr) []slog.Attr {
	list := make([]slog.Attr, len(attrs))
	for i, attr := range attrs {
		list[i] = detached(attr)
	}
	return list
}

// A record waits in a Queue for its handler.
type record struct {
	slog.Record
	ctx    context.Context
	target func() slog.Handler
	size   int // of its texts
}

func (r *record) handle() error {
	if h := r.target(); h.Enabled(r.ctx, r.Level) {
		return h.Handle(r.ctx, r.Record)
	}
	return nil
}

// gapRecord tells a handler how many records it has missed.
func gapRecord(target func() slog.Handler, dropped int) *record {
	r := &record{ctx: context.Background(), target: target, Record: slog.NewRecord(time.Now(), slog.LevelWarn, gapMessage, 0)}
	r.AddAttrs(slog.Int("dropped", dropped))
	return r
}
