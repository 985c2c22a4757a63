package api

import (
	"context"

	"github.com/muster-io/muster/internal/kafka/private"
)

// everywhereDeleter is optionally implemented by Groups. Its methods are like DeleteGroup
// and Delete, but also remove a classic group's offsets from the registry.
type everywhereDeleter interface {
	DeleteGroupEverywhere(ctx context.Context, group string) error
	DeleteEverywhere(ctx context.Context, group string, list []OffsetFetch) error
}

// offsetsTool is the client id of Muster's commands, which choose their stores themselves.
const offsetsTool = private.ClientOffsets

func (h *handlers) deleteGroupFor(ctx context.Context, clientID, group string) error {
	if d, ok := h.opts.Groups.(everywhereDeleter); ok && clientID != offsetsTool {
		return d.DeleteGroupEverywhere(ctx, group)
	}
	return h.opts.Groups.DeleteGroup(ctx, group)
}

func (h *handlers) deleteOffsetsFor(ctx context.Context, clientID, group string, list []OffsetFetch) error {
	if d, ok := h.opts.Groups.(everywhereDeleter); ok && clientID != offsetsTool {
		return d.DeleteEverywhere(ctx, group, list)
	}
	return h.opts.Groups.Delete(ctx, group, list)
}
