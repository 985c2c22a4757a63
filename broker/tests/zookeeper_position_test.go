//go:build integration

package tests

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	zk "github.com/muster-io/muster/internal/testkit/zktest"
)

// secor is a member of Kafka's group protocol, and keeps its position in ZooKeeper under the same name.
func TestPositionInZooKeeperBesideAKafkaGroup(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 3)
	s, app := g.kafka(), g.connectTo(g.other)
	check := func(when string, position, committed int64) {
		t.Helper()
		g.wantOffsets(when, committed, position)
		if got, _ := s.fetch(1, "g", at{topic: "t", number: 1}); got["t-1"].offset != -1 || got["t-1"].code != 0 {
			t.Errorf("%s: the group has %+v in a partition to which it never committed", when, got)
		}
	}
	leave := func(id string) {
		s.wantCode(&kmsg.LeaveGroupRequest{Group: "g", MemberID: id}, nil)
		g.awaitEndOfClassicGroup()
	}
	member := s.formGroup(newJoin(3, "g", "t"))
	app.commit(0, 7)
	app.commit(1, 8)
	check("before the first commit", 7, -1)
	s.wantCode(member.commit(at{topic: "t", offset: 20}, at{topic: "t", number: 2, offset: 5}), nil)
	check("behind the group", 7, 20)
	app.commit(0, 30)
	check("ahead of the group", 30, 20)
	leave(member.id)
	check("without members", 30, 20)
	app.commit(0, 40)
	member = s.formGroup(newJoin(3, "g", "t"))
	check("after a restart", 40, 20)

	// The node seems to exist, because the group has an offset there.
	app.want(zk.Sync(), zk.OK)
	app.want(zk.Exists(offsetNode(2), false), zk.OK)
	app.want(zk.SetData(offsetNode(2), "3", -1), zk.OK)
	if got := app.read(2); got != 3 {
		t.Errorf("partition 2 has position %d, want 3", got)
	}
	leave(member.id)

	old := g.join("a", 0)
	if got := old.read(0); got != 20 {
		t.Errorf("a consumer of 0.8 continues at %d, want the group's 20", got)
	}
	old.commit(0, 25)
	old.leave()
	check("after a consumer of 0.8", 25, 25)
}
