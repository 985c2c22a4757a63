//go:build integration

package tests

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/historytest"
	"github.com/muster-io/muster/registry"
)

// newConsumerStage adds the topic items, of four partitions. Targets are computed at once,
// and no session ends during a test.
func newConsumerStage(t *testing.T, edit ...func(*broker.Config)) classicStage {
	s := newClassicStage(t, func(c *broker.Config) {
		c.HTTP, c.GroupConsumerAssignmentInterval = "127.0.0.1:0", 0
		c.GroupConsumerSessionTimeout, c.GroupConsumerMaxSessionTimeout = time.Hour, time.Hour
		c.GroupConsumerRebalanceHeartbeatInterval = 20 * time.Millisecond
		c.GroupConsumerHeartbeatInterval, c.GroupConsumerMinHeartbeatInterval = 100*time.Millisecond, 100*time.Millisecond
		for _, f := range edit {
			f(c)
		}
	})
	s.createTopic("items", 4)
	return s
}

// reconcile lets members reach the target.
func reconcile(members ...*beater) {
	for range 3 {
		for _, b := range members {
			b.obey()
		}
	}
}

// awaitHistory waits for an entry, which the coordinator writes in the background.
func (s classicStage) awaitHistory(group string, epoch int32) {
	s.Helper()
	s.until("the history has the target", func() bool {
		list, _, err := historytest.Read(s.Context(), s.st, registry.Root("").Group(group))
		s.must(err)
		return len(list) > 0 && list[len(list)-1].Generation >= epoch
	})
}

func (s classicStage) expectMetrics(patterns ...string) {
	s.Helper()
	res, err := http.Get("http://" + s.daemon.HTTPAddress() + "/metrics")
	s.must(err)
	defer res.Body.Close()
	page, err := io.ReadAll(res.Body)
	s.must(err)
	for _, p := range patterns {
		if !regexp.MustCompile("(?m)^muster_group" + p + "$").Match(page) {
			s.Errorf("want %s in %s", p, regexp.MustCompile(`(?m)^muster_group(s|_[^r]|_rev|_rebalanc(es|ing)).*\n`).FindAll(page, -1))
		}
	}
}

// expectOnPage checks that testdata/kafka-groups.txt shows the output of a command.
func (s classicStage) expectOnPage(args string) {
	s.Helper()
	page, err := os.ReadFile("testdata/kafka-groups.txt")
	s.must(err)
	if out := s.expect(args, 0); !strings.Contains(settled(withoutLastMove(string(page))), settled(withoutLastMove(out))) {
		s.Errorf("testdata/kafka-groups.txt lacks\n%s", out)
	}
}

func (s classicStage) expectOffsetsLocked(group string) {
	s.Helper()
	for _, command := range []string{"reset %s --topic items --to-earliest --execute", "delete %s", "migrate %s --to another"} {
		s.expect("offsets "+fmt.Sprintf(command, group), 1, "members of Kafka's group protocol")
	}
	s.expect("groups delete "+group, 1, "has members")
}

func TestConsumerGroupFromJoinToDeletion(t *testing.T) {
	parallel(t)
	s := newConsumerStage(t)
	s.expect("offsets reset cart --topic items --to-earliest --store topic --execute", 0)
	await := s.watch("groups watch cart")
	a := s.join("cart", "a")
	await("stable: 1 member, strategy uniform, 4 partitions owned, epoch 2", "new target at epoch 2 with 1 member moves 4 partitions: a joined")
	s.expect("groups verify cart", 0, "successful")

	b := s.join("cart", "b", func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.InstanceID, r.RackID = new("pod1"), new("west") })
	s.expect("groups describe cart", 0, "waiting for a to send a heartbeat$", "^moving: items:2-3: b waits for a, which has not been notified yet$")
	a.listen()
	await("rebalancing: b joined, on host 127.0.0.1; waiting", "waiting for a to revoke partitions")
	s.expectOnPage("groups describe cart")
	d := parse[groups.Description](t, s.expect("groups describe cart -o json", 0))
	m := d.Members[0].Consumer
	if d.Kind != groups.KindConsumer || d.Classic != nil || *d.Consumer.AssignmentEpoch != 3 || *d.Members[1].Consumer.Rack != "west" ||
		fmt.Sprint(m.Current, m.Target, m.Revoking) != "map[items:[0 1 2 3]] map[items:[0 1]] map[items:[2 3]]" || m.Deadline.Sub(*m.Asked).Round(time.Minute) != 50*time.Minute {
		t.Errorf("%+v, %+v, %+v", d, d.Consumer, m)
	}
	s.expect("groups list", 0, "^cart moving 2 0 caught-up .* consumer 4 0 4 - -$")
	s.expect("groups verify cart", 1, "is rebalancing: b joined", "for 1 reason$")
	s.expect("registry doctor --settle 1ms", 1, "rebalance-stuck /consumers/cart/protocol .*member a was told at .* to revoke items.2 and 1 more", " 1 finding$")
	s.expectMetrics(`s{kind="consumer",state="reconciling"} 1`, `s{kind="classic",state="stable"} 0`, `_partitions_revoking{group="cart"} 2`,
		`_revocation_age_seconds{group="cart"} (0\.|[1-9]).*`, `_rebalancing{group="cart"} 1`, `_partitions_owned{group="cart"} 4`, `_members{group="cart"} 2`)
	s.expectOffsetsLocked("cart")

	a.obey()
	await("partition=3 released by a")
	s.expect("groups describe cart", 0, ", moving$", "^ownerless: items:2-3: b is assigned but", "waiting for b to send a heartbeat$")
	s.expect("groups verify cart", 1, "for 1 reason$")
	s.expectMetrics(`_partitions_ownerless{group="cart"} 2`, `_partitions_revoking{group="cart"} 0`, `_revocation_age_seconds{group="cart"} 0`)
	b.obey()
	await("partition=3 claimed by b", "stable: 2 members")
	s.expect("groups describe cart", 0, ", stable$", "^last change: b joined, on host 127.0.0.1$", "^items 3 1 0 0 0 b 127.0.0.1 - - ")
	s.expect("registry doctor", 0, `^healthy.* 0 findings`)
	s.expect("offsets show cart", 0, "2 members, consumer-protocol group, in the topic")
	s.expect("offsets lag cart -o json", 0, `"consumer": true`, `"members": 2`, `"owner": "b"`)
	s.expectMetrics(`_rebalances_total{group="cart",reason="member_joined"} 2`, `_targets_total{group="cart"} 2`, `_partitions_moved_total{group="cart"} 6`)

	a.leave(-1)
	b.obey()
	s.awaitHistory("cart", 4)
	s.expectOnPage("groups history cart")
	s.expect("groups history cart --partition items/3", 0, `\A.*\n.* a joined.*\n.* a assigned items:3 from nobody\n.* b joined.*\n.* b assigned items:3 from a\n\z`)
	s.expect("groups history cart --limit 1 -o json", 0, `"moved": 2`, `"from": "a",\s+"to": "b"`)
	b.leave(-2)
	s.expect("groups describe cart", 0, "waiting for b to return$", "^b consumer away ", "kept for b, which is offline")
	s.expect("registry doctor --settle 1ms", 0, ` 0 findings`)
	s.expectOffsetsLocked("cart")

	s.join("cart", "c", func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.InstanceID = new("pod1") }).leave(-1)
	await("empty: no members", "no longer reserved", "with 0 members")
	s.expect("groups history cart --partition items/3 --limit 1", 0, "c left")
	s.expect("groups describe cart", 0, "0 members, strategy none, empty", "^consumer-protocol group: Empty")
	s.expect("groups verify cart", 0, "no members")
	s.expect("groups plan cart", 1, "no members")
	s.expect("offsets reset cart --topic items --to-latest --execute", 0)
	exported := s.expect("offsets export cart", 0, "items/1-3:0$")
	if status, _, stderr := feed(t, exported, "offsets", "import", "-", "--etcd-endpoints", s.daemon.EtcdEndpoints()[0]); status != 0 {
		t.Errorf("import: %s", stderr)
	}
	s.expect("registry doctor", 0, `^healthy.* 0 findings`)
	s.expect("groups delete cart", 0, "deleted group cart")
}

// The history records what the coordinator did, so it must repeat each plan.
func TestPlanOfAConsumerGroupComesTrue(t *testing.T) {
	parallel(t)
	s := newConsumerStage(t)
	s.createTopic("many", 11)
	wide := func(r *kmsg.ConsumerGroupHeartbeatRequest) {
		r.SubscribedTopicNames = []string{"items", "many", "orders"}
	}
	a, b, z := s.join("g", "a", wide), s.join("g", "b"), s.join("g", "z", wide, func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.InstanceID = new("pod") })
	reconcile(a, b, z)
	s.expect("groups plan g", 0, "0 of 17 partitions would move")
	s.expect("groups plan g --without a --without b --without z", 0, "would have no reader: 17 partitions would have no owner")
	s.expect("groups plan g --strategy sticky", 2, "uniform or range")
	s.expect("groups plan g --without x", 2, "no such member")
	epoch := a.req.MemberEpoch
	for _, step := range []struct {
		flags  string
		change func()
	}{
		{"--add 1", func() { s.join("g", "new-1", wide) }},
		{"--without b", func() { b.leave(-1); a.listen() }},
		{"--assignor range", func() { a.req.ServerAssignor = new("range"); a.listen() }},
	} {
		out := s.expect("groups plan g -o json "+step.flags, 0)
		planned, made := map[string]string{}, map[string]string{}
		for _, m := range parse[groups.Plan](t, out[strings.Index(out, "{"):]).Moves {
			planned[fmt.Sprint(m.Topic, m.Partition)] = output.Or(m.From, "") + ">" + output.Or(m.To, "")
		}
		step.change()
		epoch++
		s.awaitHistory("g", epoch)
		for _, h := range parse[[]groups.Entry](t, s.expect("groups history g --limit 1 -o json", 0))[0].Moves {
			for _, number := range h.Partitions {
				made[fmt.Sprint(h.Topic, number)] = h.From + ">" + h.To
			}
		}
		if len(made) == 0 || !reflect.DeepEqual(planned, made) {
			t.Errorf("%s: planned %v, made %v", step.flags, planned, made)
		}
	}
}

func TestMixedAndOddConsumerGroups(t *testing.T) {
	parallel(t)
	s := newConsumerStage(t)
	await := s.watch("groups watch shop")
	s.consumer("shop")
	await("stable: 1 member, strategy range")
	s.consumer("shop", kgo.ServerSideBalancer())
	await("stable: 2 members, .* epoch")
	s.expect("groups describe shop", 0, `^web-\S+ classic \d+ orders orders:\d orders:\d - `, `^\S+ consumer \d+ orders orders:\d orders:\d - `)
	s.expect("groups verify shop", 0, "successful")
	s.expect("registry doctor", 0, `^healthy.* 0 findings`)

	odd := s.join("odd", "x\x1b[2J\ny", func(r *kmsg.ConsumerGroupHeartbeatRequest) {
		r.SubscribedTopicNames, r.SubscribedTopicRegex = []string{}, new("late.*|\x1b")
	})
	s.expect("groups describe odd", 0, `^waiting: regex late\.\*\|\\x1b matches no topic$`)
	s.expect("groups verify odd", 1, `Consumer x\\x1b\[2J\\ny has no topic`)
	s.expect("registry doctor --settle 1ms", 1, "topic-missing /consumers/odd/protocol .*late", " 1 finding$")
	// No broker 2 runs, which saves opening so many logs.
	_, err := registry.CreateTopic(t.Context(), s.st, "", registry.TopicSpec{Name: "later", Partitions: 1200, ReplicationFactor: 1}, []int32{2})
	s.must(err)
	s.until("the member has partitions", func() bool { odd.obey(); return len(odd.given) > 0 })
	s.awaitHistory("odd", odd.req.MemberEpoch)
	s.expect("groups history odd --partition later/1100", 0, strings.ReplaceAll("topic later was created.* 1200 partitions moved, 200 of them not recorded", " ", `\\x20`))
	s.expect("groups verify odd", 0, "successful")
	s.expect("groups plan odd --add 1", 0, "600 of 1200")
	s.expectMetrics(`_rebalances_total{group="odd",reason="topics_changed"} 1`)

	s.createTopic("many", 13)
	for i := range 13 {
		s.join("crowd", fmt.Sprint(i), func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.SubscribedTopicNames = []string{"many"} })
	}
	s.expect("groups describe crowd", 0, `^and 2 more such lines`)
}
