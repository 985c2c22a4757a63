package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// ListPartitionReassignments (key 46): an empty list, since no replica ever moves.
//
// Kafka's own reassignments are not listed with --kafka. kafka-topics would subtract their
// replicas from the one that Metadata shows.
//
// Versions:
//
//	0    the only one

func (h *handlers) listReassignments(_ context.Context, r *wire.Request) wire.Answer {
	err := h.rightsOf(r).need(access.Describe, access.Cluster())
	return wire.Ready(&kmsg.ListPartitionReassignmentsResponse{ErrorCode: h.code(err), ErrorMessage: detail(err)})
}
