//go:build integration

package tests

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/registry"
)

func TestOwnersAtKafka(t *testing.T) {
	f := newFront(t)
	f.write("a")
	member, _ := f.joinAtKafka("shop").GroupMetadata()
	f.await("groups owner shop --partition 1", "orders 1 "+member+" - - kafka ")
	out := f.want(0, "groups describe shop --topic orders-1", "group shop, 1 member, strategy cooperative-sticky, at-kafka", "who has it: Kafka", "orders 1 0 none 1 - "+member)
	if strings.Contains(out, "orders 0 ") || strings.Contains(out, "Muster has") {
		t.Errorf("it shows another partition, or contradicts itself: %s", out)
	}

	f.kafka.Close()
	f.await("groups owner shop --partition orders:1", "the owner of orders:1 in group shop is unknown")
}

func TestOwnersInTheOldZooKeeper(t *testing.T) {
	parallel(t)
	e := startOldEstate(t)
	e.runOld("billing", "web-1")
	e.set("/consumers/billing/owners/orders/0", jvmID("billing", "web-1")+"-0")
	cfg := upstreamtest.Config(t, e.kafka)
	cfg.ZooKeeperListen, cfg.ZooKeeperFrom = "127.0.0.1:0", e.address
	f := &front{t: t, etcd: upstreamtest.Start(t, cfg).EtcdEndpoints()[0]}
	owner := jvmID("billing", "web-1")
	f.await("groups describe billing", "orders 0 0 3 10 7 "+owner+"-0 web-1 ")
	f.await("groups describe billing", "group billing, 1 member, strategy unknown, in-zookeeper who has it: the old ZooKeeper ownerless: orders:1: ")
	f.await("groups owner billing --partition 0", "orders 0 "+owner+" - - zookeeper web-1 - 3 7")
	f.await("groups owner billing --partition 1", "orders:1 has no owner in group billing: no consumer in the old ZooKeeper has claimed it")
	f.await("groups describe blling", "group not found")
}

func TestEachCommandTakesEachNameOfAPartition(t *testing.T) {
	parallel(t)
	daemon, _ := startDaemon(t, daemonConfig(t))
	f := &front{t: t, etcd: daemon.EtcdEndpoints()[0]}
	f.want(0, "topics create orders --partitions 4")
	f.want(0, "topics create other")
	for _, to := range []string{"orders:3", "orders/1-3", "orders -p 3", "orders -p orders-3", "-p orders:3"} {
		if status, out := f.call("x\n", "produce "+to); status != 0 {
			t.Errorf("produce %s: %s", to, out)
		}
	}
	_, _, stop := f.start("consume", "orders", "-g", "g", "--id", "a")
	f.await("groups describe g", "orders 3 1 5 5 0 a-0")
	f.until(func() (bool, string) {
		_, out := f.call("", "groups owner g --partition 3")
		return regexp.MustCompile(`HOST PID OFFSET LAG orders 3 a - \d+ muster \S+ \d+ 5 0$`).MatchString(out), out
	})
	for _, name := range []string{"orders:3", "orders/3", "orders-3", "orders/1-3", "3"} {
		for _, flag := range []string{" --topic ", " --partition "} {
			f.want(0, "groups owner g"+flag+name, "orders 3 a - ", " muster ")
			f.want(0, "groups history g"+flag+name, "a claimed orders:3 ")
			f.want(0, "offsets reset g --to-offset 2"+flag+name, "orders 3 ")
			if out := f.want(0, "groups describe g"+flag+name, "orders 3 1 5"); strings.Contains(out, "orders 2 ") {
				t.Errorf("describe%s%s shows another partition: %s", flag, name, out)
			}
		}
		f.want(0, `consume orders -e -f %p, --partition `+name, "3,3,3,3,3,")
		f.want(0, "groups pause g --topic "+name, "paused orders:3")
		f.want(0, "groups resume g --topic "+name, "resumed orders:3")
		f.want(0, "groups owner g --wait 30s --topic "+name)
	}
	for _, name := range []string{"orders:3", "orders-3"} {
		f.want(0, "groups list --topic "+name, " g stable ")
		f.want(0, "consume -e -o json "+name, `"partition":3`)
		if out := f.want(0, "consume -e "+strings.Replace(name, "3", "2", 1)); strings.Contains(out, "x") {
			t.Errorf("partition 2 has no record: %s", out)
		}
		// The arguments add up, and only --partition narrows a topic.
		empty := strings.Replace(name, "3", "2", 1)
		f.want(0, "consume -e -f %p, orders "+empty, "3,3,3,3,3,")
		f.want(0, "consume -e -f %p, orders other "+empty+" --partition other:0", "3,3,3,3,3,")
		f.want(0, "consume -e -f %p, orders --partition 1 "+name, "3,3,3,3,3,")
		if out := f.want(0, "consume -e -f %p, orders --partition 1 "+empty); strings.Contains(out, "3,") {
			t.Errorf("--partition does not narrow the topic: %s", out)
		}
	}
	for _, command := range []string{"groups history g", "groups describe g"} {
		f.want(1, command+" --topic other", "topic other is not in the group: group g has orders:0-3")
		f.want(1, command+" --partition 4", "orders:4 is not in the group")
	}
	if out := f.want(0, "offsets reset g --to-offset 0 --topic orders --partition 3", "orders 3 "); strings.Contains(out, "orders 2 ") {
		t.Errorf("--partition does not narrow --topic: %s", out)
	}
	f.want(2, "offsets reset g --to-offset 0 --topic orders --partition other:0", "is no partition of --topic orders")
	f.want(1, "groups history --topic odrers", "topic odrers does not exist")
	f.want(0, "groups history --topic orders:3", "g a claimed orders:3 ")
	stop()
	f.want(1, "offsets delete g --topic other --topic orders:0", "--topic other selects no offset")
	f.want(0, "offsets delete g --topic 3", "deleted 1 offset")
}

func TestAWriteNeverTakesAFormerTopicForAPartition(t *testing.T) {
	parallel(t)
	daemon, _ := startDaemon(t, daemonConfig(t))
	f := &front{t: t, etcd: daemon.EtcdEndpoints()[0]}
	f.want(0, "topics create orders --partitions 4")
	f.want(0, "topics create orders-2")
	for _, to := range []string{"orders:2", "orders:3", "orders-2"} {
		f.call("x\n", "produce "+to)
	}
	f.want(0, "consume orders orders-2 -g g -e --from-beginning")
	f.want(0, "offsets delete g --topic orders-2", "deleted 1 offset")
	f.want(0, "topics delete orders-2")

	f.want(1, "offsets delete g --topic orders-2", "nothing is committed")
	f.want(1, "offsets reset g --topic orders-2 --to-earliest --execute", "orders-2")
	f.want(0, "offsets delete g --partition orders-2", "deleted 1 offset")
	f.want(0, "offsets delete g --topic orders-3", "--topic orders-3 is no topic, and is taken as orders:3", "deleted 1 offset")
}

// plantDeadGroup gives a group a member that has claimed orders:0, and whose session has ended.
func plantDeadGroup(t testing.TB, st registry.Store, group string, claimed time.Time) {
	paths, p := registry.Root("").Group(group), registry.Partition{Topic: "orders", Home: 1}
	claim := registry.HistoryRecord{Member: "m", Action: registry.ActionClaimed, Partitions: map[string][]string{"orders": {p.Name()}}, Reason: "joined"}
	ops := []registry.Op{history.Put(paths, claim, claimed.UnixMilli(), 1), registry.Put(paths.Offset(p), []byte("0"), 0)}
	if _, err := st.Txn(t.Context(), registry.Txn{Then: ops}); err != nil {
		t.Fatal(err)
	}
}

func TestADeathHasATimeInTheHistoryOfTheCluster(t *testing.T) {
	parallel(t)
	daemon, st := startDaemon(t, daemonConfig(t))
	f := &front{t: t, etcd: daemon.EtcdEndpoints()[0]}
	f.want(0, "topics create orders")
	f.await("status", "0 groups")
	plantDeadGroup(t, st, "crawl", time.Now().Add(-48*time.Hour))
	for _, command := range []string{"groups history crawl --since 1h", "groups history --since 1h"} {
		if out := f.want(0, command, "m ended orders:0 m died"); strings.Contains(out, "claimed") {
			t.Errorf("%s has an old entry: %s", command, out)
		}
	}
	var events []groups.Event
	f.until(func() (bool, string) {
		out := f.want(0, "groups history -o json")
		events = parse[[]groups.Event](t, out)
		return events[len(events)-1].Time != nil, out
	})
	var got []string
	for _, e := range events {
		got = append(got, fmt.Sprint(e.Broker != nil, " ", e.Action))
	}
	if want := "true started, false claimed, false ended"; strings.Join(got, ", ") != want {
		t.Errorf("the entries are %q, want %s", got, want)
	}
	if later := events[2].Time.Add(time.Second).UTC().Format(time.RFC3339); strings.Contains(f.want(0, "groups history --since "+later), "ended") {
		t.Error("a later period has the death")
	}
}
