package api_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/reqtest"
	"github.com/muster-io/muster/registry"
)

type fakeQuorum struct{ err error }

func (q fakeQuorum) Quorum(context.Context) (registry.Quorum, error) {
	return registry.Quorum{Leader: 2, Term: 4, At: time.UnixMilli(77), Members: []registry.QuorumMember{
		{ID: 1, Learner: true, Committed: -1, PeerURLs: []string{"unix:///peer"}},
		{ID: 2, Name: "a-7", Committed: 8, PeerURLs: []string{"https://[::1]:2380", "https://a:2380"}},
		{ID: 3, Name: "b7", Committed: 9},
		{ID: 4, Name: "c-99999999999", Committed: 9},
	}}, q.err
}

func TestDescribeQuorumNumbersAnyMembers(t *testing.T) {
	c := start(t, api.Options{Quorum: fakeQuorum{}}).dial(t)
	resp := ask[*kmsg.DescribeQuorumResponse](c, reqtest.Usual(kmsg.DescribeQuorum, 2, reqtest.Target{}))
	p := resp.Topics[0].Partitions[0]
	got := fmt.Sprintln(p.LeaderID, p.LeaderEpoch, p.HighWatermark, len(p.Observers))
	for i, r := range append(p.Observers, p.CurrentVoters...) {
		got += fmt.Sprint(r.ReplicaID, r.ReplicaDirectoryID[15], r.LogEndOffset, r.LastCaughtUpTimestamp, resp.Nodes[i].NodeID)
		for _, l := range resp.Nodes[i].Listeners {
			got += fmt.Sprint(" ", l.Host, " ", l.Port)
		}
		got += "\n"
	}
	if want := "10001 4 9 1\n10000 1 -1 -1 10000\n7 2 8 -1 7 ::1 2380\n10001 3 9 77 10001\n10002 4 9 77 10002\n"; got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestDescribeQuorumSaysWhyItFails(t *testing.T) {
	for want, err := range map[string]error{"7 etcd has no quorum": registry.ErrNoLeader, "7 etcd is slow": context.DeadlineExceeded,
		"-1 this etcd describes its members only": registry.ErrPermission} {
		c := start(t, api.Options{Quorum: fakeQuorum{err}}).dial(t)
		resp := ask[*kmsg.DescribeQuorumResponse](c, reqtest.Usual(kmsg.DescribeQuorum, 2, reqtest.Target{}))
		if got := fmt.Sprint(resp.ErrorCode, " ", *resp.ErrorMessage); !strings.HasPrefix(got, want) {
			t.Errorf("%v: %s", err, got)
		}
	}
}
