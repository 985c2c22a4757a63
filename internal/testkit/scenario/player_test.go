package scenario

import (
	"reflect"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// parsed puts a request line through the notation, as a client that knows nothing yet.
func parsed(t *testing.T, n *names, line string) kmsg.Request {
	t.Helper()
	p := &player{names: n}
	request, err := p.parse(newClient("a", nil), line)
	if err != nil {
		t.Fatal(err)
	}
	return request
}

func TestNotationFillsRequest(t *testing.T) {
	n := newNames()
	n.learn("b", "b-1234")
	r := parsed(t, n, "SyncGroup v5 Generation=3 MemberID=@b Protocol=null "+
		"GroupAssignment=[{MemberID=@b MemberAssignment='for b'} {MemberID=x MemberAssignment=0x00ff}]").(*kmsg.SyncGroupRequest)
	if r.Version != 5 || r.Generation != 3 || r.MemberID != "b-1234" || r.Protocol != nil || *r.ProtocolType != "consumer" {
		t.Errorf("got %+v", r)
	}
	if r.Group != n.own("$g") {
		t.Errorf("group %q is not the scenario's own", r.Group)
	}
	if got := string(r.GroupAssignment[0].MemberAssignment) + "|" + string(r.GroupAssignment[1].MemberAssignment); got != "for b|\x00\xff" {
		t.Errorf("assignments %q", got)
	}
}

func TestNotationRefuses(t *testing.T) {
	for _, line := range []string{
		"JoinGroup", "JoinGroup v99", "Nonsense v0", "JoinGroup v3 Nonsense=1", "JoinGroup v3 MemberID=@b", "JoinGroup v3 MemberID='a",
		"JoinGroup v3 SessionTimeoutMillis=soon", "JoinGroup v3 Protocols=[{Name=range", "JoinGroup v3 Protocols=range", "JoinGroup v3 MemberID",
	} {
		p := &player{names: newNames()}
		if r, err := p.parse(newClient("a", nil), line); err == nil {
			t.Errorf("%s: taken as %+v", line, r)
		}
	}
}

func TestAnswerInWords(t *testing.T) {
	n := newNames()
	n.learn("a", "a-1")
	n.learn("a", "a-2")
	parsed(t, n, "JoinGroup v3 Protocols=[{Name=range Metadata=subscription{Topics=[$t]}}]")
	r := kmsg.NewPtrJoinGroupResponse()
	r.ErrorCode, r.Generation, r.MemberID, r.LeaderID = 27, 4, "a-2", "a-1"
	subscription := kmsg.NewConsumerMemberMetadata()
	subscription.Topics = []string{n.own("$t")}
	r.Members = []kmsg.JoinGroupResponseMember{{MemberID: "stranger"}, {MemberID: "a-2", ProtocolMetadata: subscription.AppendTo(nil)}}
	want := "REBALANCE_IN_PROGRESS Generation=4 LeaderID=@a MemberID=@a2 " +
		"Members=[{MemberID=@?} {MemberID=@a2 ProtocolMetadata=subscription{Topics=[$t]}}]"
	if got := n.render(r); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestSteps(t *testing.T) {
	got, err := parseStep("wait a b not before 2s within 1m")
	if err != nil || !reflect.DeepEqual(got.clients, []string{"a", "b"}) || got.bounds.notBefore.Seconds() != 2 || got.bounds.within.Minutes() != 1 {
		t.Errorf("got %+v, %v", got, err)
	}
	if got, err = parseStep("a> Heartbeat v3 Group='x y' &"); err != nil || !got.async || got.request != "Heartbeat v3 Group='x y'" {
		t.Errorf("got %+v, %v", got, err)
	}
	for _, line := range []string{"wait", "sleep", "sleep long", "quiet a", "topic $t", "topic $t many", "dance a", "wait a within soon"} {
		if _, err := parseStep(line); err == nil {
			t.Errorf("%q is taken as a step", line)
		}
	}
}
