//go:build integration

package tests

import (
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

func TestClassicGroupFromJoinToDeletion(t *testing.T) {
	parallel(t)
	s := newClassicStage(t)
	old := &stage{t, s.st, "", registry.Root("").Group("old"), keptAlive(t, s.st).Lease()}
	old.member("node:1", "range", `{"orders":1}`)
	old.own("node:1", "orders", 0, 1)
	inGroup, inRegistry := s.watch("groups watch shop"), s.watch("registry watch")
	first := s.consumer("shop", kgo.RecordPartitioner(kgo.ManualPartitioner()))
	s.must(first.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}, &kgo.Record{Topic: "orders"}, &kgo.Record{Topic: "orders"}).FirstErr())
	s.expect("groups verify shop --wait 1m", 0, "successful")
	s.must(first.CommitRecords(t.Context(), first.PollRecords(t.Context(), 1).Records()...))
	inGroup("stable: 1 member,")
	second := s.consumer("shop", kgo.InstanceID("pod1"))
	inGroup("stable: 2 members, strategy range, 2 partitions owned", "partition=0 released by web-", "partition=0 claimed by pod1-", `with 2 members: .*pod1-\S+ joined`)
	inRegistry("group=shop is reserved", "group=shop rebalanced to generation 1 with 1 member")

	page, err := os.ReadFile("testdata/kafka-groups.txt")
	s.must(err)
	varying := regexp.MustCompile(`-[0-9a-f]{4}\S+|for \S+ generation \d+|range +\d\S*s| +`)
	fixed := func(text string) string { return varying.ReplaceAllString(withoutProgress(withoutLastMove(text)), " ") }
	if out := s.expect("groups describe shop", 0); !strings.Contains(fixed(string(page)), fixed(out)) {
		t.Errorf("testdata/kafka-groups.txt lacks\n%s", out)
	}
	s.expect("groups describe shop -o json", 0, `"kind": "classic"`, `"state": "Stable"`, `"assignor": "range"`, `"instance_id": "pod1"`, `"store": "topic"`)
	s.expect("groups list -o csv", 0, `STATE,LAG,TREND,LAST-COMMIT,LAG-TIME,DONE-IN,AT-KAFKA\nold,1,2,0,0,registry,stable,-,-,-,-,-,-\nshop,2,2,0,1,classic,stable,2,.*\n\z`)
	s.expect("groups describe old -o json", 0, `"kind": "registry"`)
	s.expect("groups plan shop --add 1", 1, "leader assigns")
	s.expect("groups delete shop", 1, `has members: pod1-\S+ on 127.0.0.1, web-`)
	s.expect("registry doctor", 0, `^healthy.* 0 findings`)

	second.Close()
	leave := &kmsg.LeaveGroupRequest{Group: "shop", Members: []kmsg.LeaveGroupRequestMember{{InstanceID: new("pod1"), Reason: new("bye\x1b[2J")}}}
	_, err = leave.RequestWith(t.Context(), s.client())
	s.must(err)
	inGroup("partition=0 released by pod1-")
	first.Close()
	inGroup("with 0 members", "no longer reserved", "empty: no members")
	s.expect("groups history shop --partition orders/0", 0, `rebalanced - web-\S+ joined.*\(generation 1, 1 member\)`, `bye\\x1b`, `0 members\)$`)
	paths := registry.Root("").Group("shop")
	plant(t, s.st, paths.Offset(registry.Partition{Topic: "orders", Home: 1}), "2", 0)
	s.expect("groups describe shop", 0, "0 members, strategy none, empty", "classic group: Empty", "^orders 0 1 1 3 2 none")
	s.expect("groups verify shop", 0, "no members")
	s.expect("registry doctor", 0, `^healthy.* 0 findings`)
	plant(t, s.st, paths.Migration(), `{"version":1,"phase":"registry"}`, 0)
	s.expect("groups describe shop", 0, "^orders 0 1 2 3 1 none")
	s.expect("groups delete shop", 0, "deleted group shop")
	s.expect("groups describe shop", 1, "not found")
}

func TestClassicGroupsInTrouble(t *testing.T) {
	parallel(t)
	s := newClassicStage(t)
	const root registry.Root = ""
	k := s.client(kgo.ClientID("odd\x1b[2J\nid"))
	subscription := (&kmsg.ConsumerMemberMetadata{Topics: []string{"orders"}}).AppendTo(nil)
	assignment := (&kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: "orders", Partitions: []int32{0}}}}).AppendTo(nil)
	huge := []byte{0, 0, 0x7f, 0xff, 0xff, 0xff, 0, 1, 't', 0x7f, 0xff, 0xff, 0xff}

	s.lead(k, s.askForID(k, "connect", "connect", huge), huge)
	s.expect("groups describe connect", 0, "1 member, strategy range, stable", "protocol type connect", `^"odd\\x1b\[2J\\nid-`)
	s.expect("groups verify connect", 0, "protocol type connect")
	s.expect("groups delete connect", 1, `odd\\x1b\[2J\\nid-`)
	s.lead(k, s.askForID(k, "junk", groupapi.ConsumerProtocol, huge), huge)
	s.expect("groups verify junk", 1, "subscription of odd.* cannot be read", "assignment of odd.* cannot be read")
	s.lead(k, s.askForID(k, "opaque", groupapi.ConsumerProtocol, subscription), huge)
	s.expect("groups describe opaque", 0, "^orders 1 1 none 0 - unknown")
	s.askForID(k, "pending", groupapi.ConsumerProtocol, subscription)
	s.expect("registry doctor", 0, `^healthy.* 0 findings`)

	leader := s.askForID(k, "g", groupapi.ConsumerProtocol, subscription)
	s.lead(k, leader, assignment)
	await := s.watch("groups watch g")
	await("stable: 1 member,")
	s.consumer("g")
	await(`rebalancing: web-\S+ joined.*waiting for odd\\x1b`)
	s.expect("groups describe g", 0, "2 members.* moving", "PreparingRebalance", "^rebalancing: web-")
	s.expect("groups verify g", 1, "is rebalancing")
	s.expect("registry doctor --settle 1ms", 1, "rebalance-stuck /consumers/g/protocol .*odd", " 1 finding$")
	s.lead(k, leader, assignment)
	s.expect("groups verify g", 1, `Partition \[orders,0\] has 2 owners: odd.*, web-`, `No owner for partition \[orders,1\]`)
	s.expect("groups describe g", 0, ", shared$", "^shared: orders:0: owned by odd", "^ownerless: orders:1")

	old := &stage{t, s.st, root, root.Group("junk"), keptAlive(t, s.st).Lease()}
	old.member("node:1", "range", `{"orders":1}`)
	old.own("node:1", "orders", 0, 1)
	s.expect("groups describe junk", 0, "warning: Consumer node:1 is in the registry")
	for _, group := range []string{"stale", "deleted"} {
		plant(t, s.st, root.Group(group).Protocol(), `{"version":1,"type":"classic"}`, 0)
	}
	s.expect("groups delete deleted", 0, "deleted group")
	del(t, s.st, root.Group("connect").Protocol())
	s.expect("registry doctor --settle 1ms --fix --yes", 1, "member-in-classic-group .* consumer node:1 ", "assignment-faulty /consumers/g/",
		"protocol-key-stale /consumers/stale/protocol done", "protocol-key-missing /consumers/connect/", " 4 findings$")
	await = s.watch("groups watch junk")
	del(t, s.st, root.Group("junk").IDs()+"node:1")
	await("no registered consumers are left in this classic group")

	// More groups than one request takes.
	brokers, err := groupapi.Open(groupapi.Dialer{}, s.daemon.Address())
	s.must(err)
	defer brokers.Close()
	names := []string{"g"}
	for i := range 1200 {
		names = append(names, strconv.Itoa(i))
	}
	if found := brokers.DescribeClassic(t.Context(), names...); len(found) != len(names) || len(found["g"].Members) != 2 || found["0"].State != groupapi.StateDead {
		t.Errorf("described %d of %d groups: %+v, %+v", len(found), len(names), found["g"], found["0"])
	}
}
