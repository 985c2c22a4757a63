package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DescribeClientQuotas (key 48): an empty list, since there are no quotas. kafka-configs asks for
// them before it describes users.
//
// Versions:
//
//	0    a filter in, quotas out
//	1    flexible
const describeQuotasMax = 1

func (h *handlers) describeQuotas(_ context.Context, r *wire.Request) wire.Answer {
	err := h.rightsOf(r).need(access.DescribeConfigs, access.Cluster())
	return wire.Ready(&kmsg.DescribeClientQuotasResponse{ErrorCode: h.code(err), ErrorMessage: detail(err),
		Entries: []kmsg.DescribeClientQuotasResponseEntry{}}) // null is only for errors
}
