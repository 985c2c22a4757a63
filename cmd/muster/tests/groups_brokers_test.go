//go:build integration

package tests

import (
	"regexp"
	"strings"
	"testing"

	"github.com/muster-io/muster/registry"
)

// Broker 2 is down. It coordinates the group a, and leads orders/1.
func TestGroupsWhileABrokerIsDown(t *testing.T) {
	parallel(t)
	d, st := startDaemon(t, daemonConfig(t))
	const root registry.Root = ""
	for _, name := range []string{"__consumer_offsets", "orders"} {
		spec := registry.TopicSpec{Name: name, Partitions: 2, ReplicationFactor: 1, Placement: [][]int32{{1}, {2}}}
		if _, err := registry.CreateTopic(t.Context(), st, root, spec, []int32{1, 2}); err != nil {
			t.Fatal(err)
		}
		awaitTopic(t, st, root, name, 1)
	}
	check := func(args string, status int, stdout, stderr string) {
		t.Helper()
		got, out, errOut := feed(t, "", strings.Fields("groups "+args+" --etcd-endpoints "+d.EtcdEndpoints()[0])...)
		if got != status || !regexp.MustCompile(stdout).MatchString(out) || !strings.Contains(errOut, stderr) ||
			regexp.MustCompile("etcd|not found|none yet").MatchString(atDefaultEndpoint(errOut)) {
			t.Errorf("%s: status %d\n%s%s", args, got, out, errOut)
		}
	}
	check("list", 0, "GROUP", "broker 2")
	check("describe a", 1, "^$", "broker 2")
	for _, group := range []string{"a", "b"} {
		plant(t, st, root.Group(group).Offset(registry.Partition{Topic: "orders", Home: 1}), "0", 0)
		plant(t, st, root.Group(group).Offset(registry.Partition{Topic: "orders", Home: 2, Number: 1}), "7", 0)
	}
	plant(t, st, root.Group("a").Migration(), `{"version":1,"phase":"topic"}`, 0)
	check("list -o csv", 0, `a,0,0,2,unknown,registry,empty,unknown,.*\nb,0,0,2,0,registry,empty,0\+,`, "broker 2")
	check("describe a -o csv", 0, "orders,0,1,unknown,0,-,", "broker 2")
	check("describe b -o csv", 0, "orders,0,1,0,0,0,.*\norders,1,2,7,-,-,", "broker 2")
	check("delete a b", 1, "^deleted group b, 2 keys\n$", "broker 2")
	check("verify a", 0, "successful", "")

	// With the protocol key, only broker 2 knows the members.
	plant(t, st, root.Group("a").Protocol(), `{"version":1,"type":"classic"}`, 0)
	s := classicStage{t, d, st}
	s.expect("groups list -o csv", 0, "^a,unknown,unknown,2,unknown,classic,unknown,unknown,", "members are unknown: broker 2")
	s.expect("groups list -o json", 0, `"members": null`, `"error": "broker 2`)
	s.expect("groups describe a", 0, "^group a, members unknown", "unavailable: broker 2", "^orders 0 1 unknown 0 - unknown")
	s.expect("groups verify a", 1, "members are unknown: broker 2")
	s.watch("groups watch a")("unknown: broker 2")
	// The history tells the kind.
	plant(t, st, root.Group("a").History()+"c1", `{"version":1,"timestamp":"1","member":"x","action":"claimed","generation":2,"members":1,"consumer":true}`, 0)
	s.expect("groups list -o csv", 0, "^a,unknown,unknown,2,unknown,consumer,unknown,unknown,")
	s.expect("groups describe a", 0, "^group a, members unknown", "this consumer-protocol group is unavailable: broker 2")
	s.expect("groups plan a", 1, "members are unknown: broker 2")
	s.expect("registry doctor --settle 1ms --fix --yes", 1, "members-unknown /consumers/a/protocol --only .*broker 2")
	s.expect("registry doctor --settle 1ms --fix --yes --only members-unknown", 1, "members-unknown /consumers/a/protocol done")
}

func TestEmptyGroupListSaysSo(t *testing.T) {
	parallel(t)
	status, out, stderr := newStage(t, "/groups-none").groups("list")
	if status != 0 || strings.Count(out, "\n") != 1 || !strings.Contains(stderr, "none yet") {
		t.Errorf("status %d\n%s%s", status, out, stderr)
	}
}
