package reqtest

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/access"
)

// ofShareDelivery returns the examples of a partition's leader. ShareAcknowledge has no session, and so
// does not get as far as its topic. The group of the requests for state does not exist.
func ofShareDelivery() []Example {
	byDaemon := []Need{cluster(access.ClusterAction)}
	all := []Example{
		{Key: kmsg.ShareFetch, From: 1, Needs: []Need{group(access.Read), topic(access.Read)}, edit: edit(func(r *kmsg.ShareFetchRequest, at Target) {
			r.GroupID, r.MemberID, r.MaxRecords, r.BatchSize = &at.Group, new("fetcher"), 1, 1
		})},
		{Key: kmsg.ShareAcknowledge, From: 1, Needs: []Need{group(access.Read)}, edit: edit(func(r *kmsg.ShareAcknowledgeRequest, at Target) {
			r.GroupID, r.MemberID, r.ShareSessionEpoch = &at.Group, new("nobody"), 1
		})},
		{Key: kmsg.InitializeShareGroupState, Needs: byDaemon, Private: true, edit: edit(func(r *kmsg.InitializeShareGroupStateRequest, _ Target) { r.GroupID = "none" })},
		{Key: kmsg.ReadShareGroupStateSummary, Needs: byDaemon, Private: true, edit: edit(func(r *kmsg.ReadShareGroupStateSummaryRequest, _ Target) { r.GroupID = "none" })},
		{Key: kmsg.DeleteShareGroupState, Needs: byDaemon, Private: true, edit: edit(func(r *kmsg.DeleteShareGroupStateRequest, _ Target) { r.GroupID = "none" })},
	}
	for i := range all {
		all[i].OnDisk = true
	}
	return all
}
