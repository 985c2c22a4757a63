package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// Caller is the kind of client that has sent a request. The client id decides, because released
// versions of Muster do not always send a tagged field. Any client can send any id, so a Caller
// selects a behaviour and proves nothing.
type Caller int

// The kinds of callers.
const (
	CallerKafkaClient Caller = iota // any client that is none of the following
	CallerConsumer                  // Muster's consumer
	CallerTool                      // Muster's commands, which choose their stores themselves
	CallerMigration                 // Muster's migration of offsets
	CallerDaemon                    // another daemon, which forwards a request
)

// callerOf is the only place that gives a meaning to a client id.
func callerOf(r *wire.Request) Caller {
	switch id := r.ClientID; {
	case id == private.ClientConsumer:
		return CallerConsumer
	case id == private.ClientOffsets:
		return CallerTool
	case id == private.ClientMigrate:
		return CallerMigration
	case id == private.ClientDaemon:
		return CallerDaemon
	}
	return CallerKafkaClient
}

// readsRegistry reports whether a fetch comes from one of Muster's clients, which read the
// registry themselves and need the topic alone.
func (g *fetchGroup) readsRegistry(c Caller) bool {
	return c != CallerKafkaClient || g.Fenced || g.times
}

// noteTool remembers that a connection, whose context is ctx, belongs to one of Muster's
// tools. Older ones do not ask for the coordinator's own view, but need it to reset a
// running registry group. They first fetch its offsets with a private tag.
func (h *handlers) noteTool(ctx context.Context, remote string) {
	if _, known := h.tools.LoadOrStore(remote, nil); !known {
		context.AfterFunc(ctx, func() { h.tools.Delete(remote) })
	}
}

// wantsOwnView reports whether a request comes from one of Muster's tools, which read the
// registry themselves.
func (h *handlers) wantsOwnView(r *wire.Request, tags *kmsg.Tags) bool {
	_, tool := h.tools.Load(r.Remote)
	return tool || callerOf(r) == CallerTool || client.AskedDetails(tags)
}
