package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// AlterClientQuotas (key 49): succeeds for an entry that only removes quotas, since there are none.
// One that sets a quota is INVALID_REQUEST, as a quota that Kafka does not know.
//
// Versions:
//
//	0    entries and validate only in; error and message of each entry out
//	1    flexible
const alterQuotasMax = 1

func (h *handlers) alterQuotas(_ context.Context, r *wire.Request) wire.Answer {
	denied := h.rightsOf(r).need(access.AlterConfigs, access.Cluster())
	resp := kmsg.NewPtrAlterClientQuotasResponse()
	for _, in := range r.Body.(*kmsg.AlterClientQuotasRequest).Entries {
		err := denied
		for _, op := range in.Ops {
			if err == nil && !op.Remove {
				err = refuse(kerr.InvalidRequest, "Muster enforces no quotas, so %.80q cannot be set", op.Key)
			}
		}
		out := kmsg.AlterClientQuotasResponseEntry{ErrorCode: h.code(err), ErrorMessage: detail(err)}
		for _, e := range in.Entity {
			out.Entity = append(out.Entity, kmsg.AlterClientQuotasResponseEntryEntity{Type: e.Type, Name: e.Name})
		}
		resp.Entries = append(resp.Entries, out)
	}
	return wire.Ready(resp)
}
