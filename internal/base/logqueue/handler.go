package logqueue

import (
	"context"
	"log/slog"
)

// handler gives each record to one of two text handlers, which write to the same queue.
type handler struct {
	queue           *Queue
	vitalMessage    string
	ordinary, vital slog.Handler
}

// Handler returns a text handler that writes to q. The records with vitalMessage are dropped last.
func (q *Queue) Handler(opts *slog.HandlerOptions, vitalMessage string) slog.Handler {
	return handler{q, vitalMessage, slog.NewTextHandler(recordWriter{q: q}, opts), slog.NewTextHandler(recordWriter{q: q, vital: true}, opts)}
}

// Of returns the Queue of a logger that has its Handler, or else nil.
func Of(log *slog.Logger) *Queue {
	if log == nil {
		return nil
	}
	h, _ := log.Handler().(handler)
	return h.queue
}

func (h handler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.ordinary.Enabled(ctx, level)
}

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	if r.Message == h.vitalMessage {
		return h.vital.Handle(ctx, r)
	}
	return h.ordinary.Handle(ctx, r)
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.queue, h.vitalMessage, h.ordinary.WithAttrs(attrs), h.vital.WithAttrs(attrs)}
}

func (h handler) WithGroup(name string) slog.Handler {
	return handler{h.queue, h.vitalMessage, h.ordinary.WithGroup(name), h.vital.WithGroup(name)}
}
