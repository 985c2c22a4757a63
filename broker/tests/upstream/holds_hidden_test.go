//go:build integration

package tests

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/wait"
)

// hideGroups makes Kafka describe groups as it does those of the newer protocol in which a member has
// a topic that the daemons' user may not describe.
func (r *holdsRig) hideGroups() (show func()) {
	var shown atomic.Bool
	r.kafka.ControlKey(int16(kmsg.DescribeGroups), func(req kmsg.Request) (kmsg.Response, error, bool) {
		r.kafka.KeepControl()
		resp := &kmsg.DescribeGroupsResponse{Version: req.GetVersion()}
		for _, name := range req.(*kmsg.DescribeGroupsRequest).Groups {
			resp.Groups = append(resp.Groups, kmsg.DescribeGroupsResponseGroup{Group: name, ErrorCode: kerr.GroupIDNotFound.Code})
		}
		return resp, nil, !shown.Load()
	})
	fault := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.ConsumerGroupDescribe}, Err: kerr.TopicAuthorizationFailed, Count: -1})
	return func() {
		shown.Store(true)
		fault.Remove()
	}
}

func (r *holdsRig) heartbeatHere(m holdsMember) int16 {
	return r.once(2, &kmsg.HeartbeatRequest{Group: r.group, MemberID: m.id, Generation: m.generation}).(*kmsg.HeartbeatResponse).ErrorCode
}

func TestHiddenGroupPassesToTheNextCoordinator(t *testing.T) {
	t.Parallel()
	r, there := holdsPair(t)
	m := there.joinHere()
	there.want("commit", there.commit(2, m, "t", 5), int16(0))
	r.hideGroups()
	there.daemon.Stop()
	wait.Until(r, "daemon 1 to hold the group", func() bool { return r.hasMetric("muster_kafka_groups_held 1") })
	r.want("heartbeat", r.heartbeatHere(m), int16(0))
	r.want("commit", r.commit(2, m, "t", 6), int16(0))
	hold := r.hold()
	r.want("held without a problem", hold.Held && hold.Problem == "", true)
}

func TestHiddenGroupOfKafkasClientsIsNotJoined(t *testing.T) {
	t.Parallel()
	r := startHoldsRig(t)
	_, err := r.joinKafka()
	r.must(err)
	r.hideGroups()
	joins := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.JoinGroup}, Observe: true, Count: -1})
	hold := r.hold()
	r.want("taken", hold.Taken(), true)
	r.want("the right is named", strings.Contains(hold.Others[0].ClientID, "Describe"), true)
	r.want("commit", r.commit(2, holdsMember{}, "t", 5), kerr.UnknownMemberID.Code)
	r.want("joins", joins.Hits(), 0)
}

func TestRefusedTakeOverStopsTheMembers(t *testing.T) {
	t.Parallel()
	r, there := holdsPair(t)
	m := there.joinHere()
	there.want("commit", there.commit(2, m, "t", 5), int16(0))
	refusal := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.JoinGroup}, Err: kerr.GroupAuthorizationFailed, Count: -1})
	there.daemon.Stop()
	wait.Until(r, "the member to be sent away", func() bool { return r.heartbeatHere(m) == kerr.RebalanceInProgress.Code })
	r.want("the cause is named", strings.Contains(r.hold().Problem, kerr.GroupAuthorizationFailed.Message), true)
	refusal.Remove()
	wait.Until(r, "daemon 1 to hold the group", func() bool { return r.hasMetric("muster_kafka_groups_held 1") })
}
