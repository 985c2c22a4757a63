package conformance

import (
	"encoding/json"
	"testing"
)

// Real consumers of each release divide groups, and the tools must find each partition with the
// owner that they predict. The names of the topics sort differently before and since 1.0.
func TestOldAssignors(t *testing.T) {
	soakOnly(t, "runs eight releases of Kafka")
	t.Parallel()
	c := newCluster(newSandbox(t)).withZooKeeper()
	c.startDaemon()
	c.tool("topics", "create", "events", "--partitions", "12")
	c.tool("topics", "create", "clicks", "--partitions", "25")
	alike := []string{"a/events=2,clicks=2", "b/events=11,clicks=11", "c/events=1,clicks=1"}
	uneven := []string{"a/events=2,clicks=1", "b/clicks=3", "c/events=1"}
	for _, release := range []struct {
		version, scala string
		roundRobin     [][]string // the subscriptions that it can divide
	}{
		{"0.8.0", "2.10", nil},
		{"0.8.1.1", "2.10", nil},
		{"0.8.2.2", "2.11", [][]string{alike}},
		{"0.9.0.1", "2.11", [][]string{alike}},
		{"0.10.2.2", "2.11", [][]string{alike, uneven}},
		{"0.11.0.3", "2.11", [][]string{alike, uneven}},
		{"1.0.2", "2.11", [][]string{alike, uneven}},
		{"1.1.1", "2.11", [][]string{alike, uneven}},
	} {
		args, want := []string{c.zookeeper}, map[string]string{}
		add := func(strategy, described string, members []string) {
			group := release.version + "-" + string(rune('a'+len(want)))
			want[group] = described
			for _, m := range members {
				args = append(args, group+"/"+strategy+"/"+m)
			}
		}
		add("range", "range-numeric", alike)
		add("range", "range-numeric", uneven)
		for _, members := range release.roundRobin {
			add("roundrobin", "roundrobin", members)
		}
		jars := newPeer(c.sandbox, "apps", "-Pscala", "-Dscala="+release.scala, "-Dkafka="+release.version)
		jars.compile("peers/kafka-0.8.2/Idlers.java")
		idlers := c.start("idlers-"+release.version, nil, nil, jars.java("Idlers", args...)...)
		idlers.awaitLine("started")
		for group, strategy := range want {
			var described struct{ Strategy, State string }
			until(t, patience, group+" is stable with "+strategy, func() bool {
				err := json.Unmarshal(c.tool("groups", "describe", group, "-o", "json"), &described)
				return err == nil && described.Strategy == strategy && described.State == "stable"
			})
		}
		idlers.Kill()
	}
}
