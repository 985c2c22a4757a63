package groups

import (
	"context"
	"slices"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/internal/agent"
	"github.com/muster-io/muster/internal/inspect/groups"
)

// describedMember is a member in the result of describe.
type describedMember struct {
	groups.Member
	Watched string `json:"watched,omitempty"` // yes, no or unknown; only for Muster's own members
}

// askWatched returns for each of Muster's own members, by its id, whether a daemon or an agent watches it.
func askWatched(ctx context.Context, cl *connect.Client, d *groups.Description) map[string]string {
	own := slices.DeleteFunc(slices.Clone(d.Members), func(m groups.Member) bool {
		ofKafkaGroup := m.Lease == ""
		otherInMixedGroup := m.Kind != "" && m.Kind != groups.MemberMuster
		return ofKafkaGroup || otherInMixedGroup || m.ZooKeeperClient != ""
	})
	if len(own) == 0 {
		return nil
	}
	leases, watched := agent.AskWatched(ctx, cl.Store, cl.Root, cl.Dialer, d.Group), map[string]string{}
	for _, m := range own {
		watched[m.ID] = leases.Of(m.Lease)
	}
	return watched
}

func describeMembers(members []groups.Member, watched map[string]string) []describedMember {
	if members == nil { // they are unknown
		return nil
	}
	list := make([]describedMember, len(members))
	for i, m := range members {
		list[i] = describedMember{m, watched[m.ID]}
	}
	return list
}
