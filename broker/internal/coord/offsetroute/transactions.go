package offsetroute

import (
	"context"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/internal/kafka/client"
)

// CopyCommitted implements groupcoord.Router. It copies what the topic has by then, so the registry
// may lag behind the topic, but never leads.
func (r *Router) CopyCommitted(ctx context.Context, group string, commits []api.OffsetCommit, hasKafkaMembers bool) error {
	known, err := r.modes.recent(ctx, group, true)
	if err != nil {
		return err
	}
	by := position.ByOutsider
	if hasKafkaMembers {
		by = position.ByMember
	}
	switch to := known.stores(by); {
	case to.Registry || to.Copy:
		return r.copyToKeys(ctx, group, commits, ofAnyOwner)
	case to.OldKey:
		return r.replaceKeys(ctx, group, replacer{version: client.Version}, commits)
	}
	return nil
}
