//go:build integration

package tests

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/testkit/zktest"
)

// TestReleasedGroups opens the data directories that the binary of commit f773cf7 left after
// kill -9. A member of each kind goes on without joining again. testdata/data-f773cf7.sh
// says what they hold.
func TestReleasedGroups(t *testing.T) {
	parallel(t)
	for _, store := range []string{"disk", "etcd"} {
		t.Run(store, func(t *testing.T) {
			dir := filepath.Join(unpackArchive(t, "testdata/data-f773cf7.tar.gz"), store)
			u := startUpgraded(t, dir)
			u.prints("topics describe __consumer_offsets", "muster.store="+store)
			u.hasOffsets("topic", "stopped", 1, 2)
			u.hasOffsets("topic", "classic", 3, 4)
			u.hasOffsets("topic", "consumer", 5, 6)
			u.hasOffsets("registry", "old", 7, 8)

			u.resumeClassic()
			u.resumeConsumer()
			u.resumeZooKeeper(dir + "-session.json")
			u.hasOffsets("topic", "classic", 9, 4)
			u.hasOffsets("topic", "consumer", 9, 6)
			u.hasOffsets("registry", "old", 9, 8)
			for _, group := range []string{"classic", "consumer", "old"} {
				u.prints("groups verify " + group)
				u.prints("groups history "+group, "joined")
			}

			var records []string
			for i := range 10 {
				records = append(records, fmt.Sprintf("%d :%d [] 0", i, i))
			}
			u.resendBatch("orders", 1)
			u.appendAndRead("orders", 0, append(records, "10 new:record [] 0"))
			u.appendAndRead("orders", 1, append(records, "10 new:record [] 0"))
			u.prints("registry doctor", " 0 findings")

			u.prints("registry restore --wait 0 " + dir + "-backup --registry-root /restored")
			u.prints("registry get /consumers/old/offsets/orders/1-0 --registry-root /restored", "7")
		})
	}
}

// askDaemon sends a request to the daemon, and repeats it while the coordinator loads.
func askDaemon[R kmsg.Response](u *upgraded, req kmsg.Request) R {
	u.t.Helper()
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.OffsetCommit.Int16(), 9) // later versions want the topic's id
	res, err := u.client(kgo.MaxVersions(versions)).Request(u.ctx, req)
	if err != nil {
		u.t.Fatalf("%s: %v", kmsg.NameForKey(req.Key()), err)
	}
	return res.(R)
}

func (u *upgraded) resumeClassic() {
	groups := askDaemon[*kmsg.DescribeGroupsResponse](u, &kmsg.DescribeGroupsRequest{Groups: []string{"classic"}}).Groups
	if len(groups) != 1 || groups[0].State != "Stable" || len(groups[0].Members) != 1 {
		u.t.Fatalf("the classic group is %+v, want it stable with one member", groups)
	}
	member := groups[0].Members[0].MemberID
	if code := askDaemon[*kmsg.HeartbeatResponse](u, &kmsg.HeartbeatRequest{Group: "classic", MemberID: member, Generation: 1}).ErrorCode; code != 0 {
		u.t.Errorf("the classic member's heartbeat got error %d", code)
	}
	u.commitAs("classic", member, 1)
}

func (u *upgraded) resumeConsumer() {
	groups := askDaemon[*kmsg.ConsumerGroupDescribeResponse](u, &kmsg.ConsumerGroupDescribeRequest{Groups: []string{"consumer"}}).Groups
	if len(groups) != 1 || groups[0].State != "Stable" || len(groups[0].Members) != 1 {
		u.t.Fatalf("the consumer group is %+v, want it stable with one member", groups)
	}
	m := groups[0].Members[0]
	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.Group, req.MemberID, req.MemberEpoch = "consumer", m.MemberID, m.MemberEpoch
	if res := askDaemon[*kmsg.ConsumerGroupHeartbeatResponse](u, req); res.ErrorCode != 0 || res.MemberEpoch != m.MemberEpoch {
		u.t.Errorf("the consumer member's heartbeat got error %d and epoch %d, want 0 and %d", res.ErrorCode, res.MemberEpoch, m.MemberEpoch)
	}
	u.commitAs("consumer", m.MemberID, m.MemberEpoch)
}

// commitAs commits offset 9 of the first partition of orders.
func (u *upgraded) commitAs(group, member string, generation int32) {
	u.t.Helper()
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group, req.MemberID, req.Generation = group, member, generation
	req.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 9, LeaderEpoch: -1}}}}
	if code := askDaemon[*kmsg.OffsetCommitResponse](u, req).Topics[0].Partitions[0].ErrorCode; code != 0 {
		u.t.Errorf("the commit of group %s got error %d", group, code)
	}
}

func (u *upgraded) resumeZooKeeper(sessionFile string) {
	var session zktest.Session
	data, err := os.ReadFile(sessionFile)
	if err == nil {
		err = json.Unmarshal(data, &session)
	}
	if err != nil {
		u.t.Fatal(err)
	}
	conn, err := net.Dial("tcp", u.ZooKeeperAddress())
	if err != nil {
		u.t.Fatal(err)
	}
	zk := zktest.New(u.t, conn)
	if code := zk.Connect(session); code != zktest.OK {
		u.t.Fatalf("the ZooKeeper member's session got error %d", code)
	}
	zk.KeepAlive()
	if r := zk.Must(zktest.GetData("/consumers/old/owners/orders/1", false)); string(r.Data) != "old_member-0" || r.Stat.EphemeralOwner != session.ID {
		u.t.Errorf("the owner node is %+v, want that of session %d", r, session.ID)
	}
	if r := zk.Must(zktest.GetData("/app/setting", false)); string(r.Data) != "kept" {
		u.t.Errorf("/app/setting has %q", r.Data)
	}
	zk.Must(zktest.SetData("/consumers/old/offsets/orders/0", "9", -1))
}
