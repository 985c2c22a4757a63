package api

import (
	"context"

	"github.com/muster-io/muster/internal/kafka/private"
)

// fallbackFetcher is optionally implemented by Groups.
type fallbackFetcher interface {
	// FetchWithFallback is like Fetch, but the registry supplies what the topic lacks.
	FetchWithFallback(*OffsetFetchRequest) func(context.Context) error
}

// startFetch begins to read a group's offsets for version 1 and later.
func (h *handlers) startFetch(version int16, clientID string, g *fetchGroup) func(context.Context) error {
	if f, ok := h.opts.Groups.(fallbackFetcher); ok && version >= offsetFetchFallback && !ownClient(clientID, g) {
		return f.FetchWithFallback(&g.OffsetFetchRequest)
	}
	return h.opts.Groups.Fetch(&g.OffsetFetchRequest)
}

// ownClient recognizes Muster's clients, which read the registry themselves and need the
// topic alone. Released versions do not always send a tagged field, hence the ids.
func ownClient(clientID string, g *fetchGroup) bool {
	switch clientID {
	case private.ClientConsumer, private.ClientDaemon, private.ClientMigrate, private.ClientOffsets:
		return true
	}
	return g.Fenced || g.times
}
