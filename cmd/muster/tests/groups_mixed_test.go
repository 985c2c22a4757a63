//go:build integration

package tests

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/internal/testkit/zktest"
)

// mixedStage has the group shop, in phase dual.
type mixedStage struct{ classicStage }

// newMixedStage begins with the member old.
func newMixedStage(t *testing.T) (s mixedStage, stopOld func()) {
	s = mixedStage{newConsumerStage(t, func(c *broker.Config) { c.ZooKeeperListen = "127.0.0.1:0" })}
	s.expect("offsets reset shop --topic items --to-earliest --store registry --execute", 0)
	stopOld = s.consume("old")
	s.settle(1)
	s.expect("offsets migrate shop", 0, "dual")
	return s, stopOld
}

// consume starts one of Muster's members on the topic items.
func (s mixedStage) consume(id string) (stop func()) {
	cmd := exec.Command(os.Args[0], "consume", "-g", "shop", "-t", "items", "--id", id,
		"--set", "zookeeper.session.timeout.ms=60000", "--etcd-endpoints", s.daemon.EtcdEndpoints()[0])
	cmd.Env = append(os.Environ(), asMuster+"=1")
	s.must(cmd.Start())
	s.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	return func() {
		s.must(cmd.Process.Signal(os.Interrupt))
		s.must(cmd.Wait())
	}
}

// settle lets the beaters obey until the group is in order with that many members.
func (s mixedStage) settle(members int, beaters ...*beater) {
	s.Helper()
	s.until(fmt.Sprint("the group is in order with ", members), func() bool {
		reconcile(beaters...)
		v, _, err := groups.Verify(s.Context(), s.st, "", "shop")
		return err == nil && v.Right && v.Members == members
	})
}

func TestMixedGroupIsOneGroup(t *testing.T) {
	parallel(t)
	s, _ := newMixedStage(t)
	zk := zktest.Dial(t, s.daemon.(*broker.Daemon).ZooKeeperAddress())
	zk.MkdirAll("/consumers/shop/ids")
	zk.MkdirAll("/consumers/shop/owners/items")
	zk.Must(zktest.Create("/consumers/shop/ids/zk",
		fmt.Sprintf(`{"version":1,"subscription":{"items":1},"pattern":"static","timestamp":"%d"}`, time.Now().UnixMilli()), zktest.Ephemeral))
	s.until("zk has its partition", func() bool {
		return zk.Do(zktest.Create("/consumers/shop/owners/items/3", "zk-0", zktest.Ephemeral)).Err == zktest.OK
	})
	a := s.join("shop", "a")
	k := s.client(kgo.ConsumerGroup("shop"), kgo.ConsumeTopics("items"), kgo.InstanceID("pod1"), kgo.HeartbeatInterval(100*time.Millisecond))
	s.settle(4, a)

	s.expect("groups list", 0, "^shop stable 4 0 .* mixed 4 4 4 - -$")
	s.expect("groups describe shop", 0, "^mixed group, members by kind: 1 zookeeper, 1 muster, 1 classic, 1 consumer$",
		`^MEMBER SUBSCRIPTION KIND .*\na items:1 consumer .* web - - -\nold items:1 muster .* (yes|no) \d+\nstatic:pod1 items:1 classic .* kgo pod1 - -\nzk items:1 zookeeper .* kafka-0.8 - - -\n\n`)
	s.expect("groups describe shop -o json", 0, `"kind": ?"mixed"`, `"kind": ?"zookeeper"`)
	s.expect("groups plan shop --without old", 0, "^items 1 1 old-0 a-0$")
	s.expect("groups plan shop --without old --without zk", 1, "only Kafka clients would be left")
	s.expect("groups plan shop --strategy sticky", 2, "only range-numeric")
	s.expect("groups delete shop", 1, "has registered members")
	s.expect("registry doctor", 0, "healthy: .* 1 finding")
	host, err := os.Hostname()
	s.must(err)
	s.expectKafkaView(k, "web /127.0.0.1 [items/0]", "shop /"+host+" [items/1]", "kgo /127.0.0.1 [items/2]", "shop /127.0.0.1 [items/3]")

	zk.Must(zktest.CloseSession())
	s.until("verify misses a's heartbeat", func() bool {
		v, _, err := groups.Verify(t.Context(), s.st, "", "shop")
		return err == nil && slices.Equal(v.Reasons, []string{"Member a has not taken 1 of its partitions yet"})
	})
}

// expectKafkaView asks as Kafka's tools do, and compares the client, host and partitions of each member.
func (s mixedStage) expectKafkaView(k *kgo.Client, want ...string) {
	modern, err := (&kmsg.ConsumerGroupDescribeRequest{Groups: []string{"shop"}}).RequestWith(s.Context(), k)
	s.must(err)
	if code := modern.Groups[0].ErrorCode; code != kerr.GroupIDNotFound.Code {
		s.Errorf("ConsumerGroupDescribe: error %d, so tools would show only the Kafka clients", code)
	}
	list, err := (&kmsg.ListGroupsRequest{}).RequestWith(s.Context(), k)
	s.must(err)
	if len(list.Groups) != 1 || list.Groups[0].GroupType != "classic" {
		s.Errorf("ListGroups: %+v", list.Groups)
	}
	described, err := (&kmsg.DescribeGroupsRequest{Groups: []string{"shop"}}).RequestWith(s.Context(), k)
	s.must(err)
	var got []string
	for _, m := range described.Groups[0].Members {
		partitions, err := consumerproto.Partitions(m.MemberAssignment)
		s.must(err)
		got = append(got, fmt.Sprint(m.ClientID, " ", m.ClientHost, " ", partitions))
	}
	if !slices.Equal(got, want) {
		s.Errorf("DescribeGroups: got %q, want %q", got, want)
	}
}

func TestHistoryAcrossChangesOfKind(t *testing.T) {
	parallel(t)
	s, stopOld := newMixedStage(t)
	await := s.watch("groups watch shop")
	c := s.join("shop", "c")
	s.settle(2, c)
	await("is mixed", "member=c joined .* proxy member for consumer client web")

	stopOld()
	await("member=c has no proxy member any more", "is no longer mixed")
	s.until("the coordinator has assigned", func() bool {
		c.obey()
		list, _, err := groups.History(t.Context(), s.st, "", "shop", groups.HistoryFilter{Limit: 1})
		return err == nil && list[0].Action == groups.ActionRebalanced
	})
	s.consume("back")
	s.settle(2, c)
	await("member=back asks to join", "member=c got a proxy member")

	// c does not give back what a is due, and is removed.
	c.req.RebalanceTimeoutMillis = 1
	c.obey()
	a := s.join("shop", "a")
	s.until("c is told", func() bool { c.listen(); return len(c.given[0].Partitions) == 1 })
	await("member=c died")
	s.settle(2, a)
	a.leave(-1)
	s.settle(1)

	s.expectOwners(0, "old claimed", "old released", "c claimed", "c released", "back claimed", "back released", "a claimed", "a released", "back claimed")
	s.expectOwners(3, "old claimed", "old released", "c claimed", "c ended", "back claimed")
	s.expect("groups history shop --partition items/0", 0, " c released items:0 back joined$", " a released items:0 a left$")
	s.expect("groups history shop --partition items/3", 0, " c claimed items:3 old left$", ` c ended items:3 c died \(its session expired\)$`)
	if text := s.expect("groups history shop", 0); regexp.MustCompile(` (ended|released) - `).MatchString(text) {
		t.Errorf("a departure has a line of its own beside its release:\n%s", text)
	}
}

// expectOwners compares the members' entries about a partition of items.
func (s mixedStage) expectOwners(partition int32, want ...string) {
	s.Helper()
	entries, _, err := groups.History(s.Context(), s.st, "", "shop", groups.HistoryFilter{Only: map[string][]int32{"items": {partition}}})
	s.must(err)
	var got []string
	for _, e := range entries {
		if e.Action != groups.ActionRebalanced {
			got = append(got, e.Member+" "+e.Action)
		}
	}
	if !slices.Equal(got, want) {
		s.Errorf("items/%d: got %q, want %q", partition, got, want)
	}
}
