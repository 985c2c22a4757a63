//go:build integration

package tests

import (
	"fmt"
	"strings"
	"testing"

	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// plantBrokers registers brokers 1, 2, … with those formats below a root that no daemon serves.
func plantBrokers(t *testing.T, root registry.Root, count int32) {
	for i := range count {
		plant(t, live.store, root.Broker(i+1), `{"version":1,"host":"127.0.0.1","port":1,"format":5}`, 0)
	}
}

func TestNewOffsetsTopicChoosesItsStore(t *testing.T) {
	for i, c := range []struct {
		brokers     int32
		flags, want string
	}{
		{2, "", "etcd"},
		{2, "--config muster.store=disk", "disk"},
		{1, "", "disk"},
		{1, "--config muster.store=etcd", "etcd"},
	} {
		root := fmt.Sprint("/new-store-", i)
		plantBrokers(t, registry.Root(root), c.brokers)
		status, _, stderr := ask(t, "", strings.Fields("topics create __consumer_offsets --registry-root "+root+" "+c.flags)...)
		if status != 0 {
			t.Fatalf("%+v: %s", c, stderr)
		}
		_, out, _ := ask(t, "", "topics", "describe", registry.OffsetsTopic, "-o", "json", "--registry-root", root)
		if got := *parse[topicadmin.Description](t, out).Partitions[0].Store; got != c.want {
			t.Errorf("%+v: stored in %s", c, got)
		}
	}
}

func TestOperatorFollowsAMove(t *testing.T) {
	st, root := live.store, registry.Root("/moving")
	plantBrokers(t, root, 1)
	plant(t, st, root.Topic(registry.OffsetsTopic), `{"version":1,"topic_id":"x","partitions":{"0":[7],"1":[7],"2":[1]}}`, 0)
	want := func(args, text string) {
		t.Helper()
		status, stdout, stderr := ask(t, "", strings.Fields("topics "+args+" __consumer_offsets --registry-root /moving")...)
		if args == "describe" { // no planted broker answers
			matches(t, stderr, `\Asome log ends are unknown: broker 127.0.0.1:1 does not answer.*\n\z`)
			stderr = ""
		}
		if got := strings.Join(strings.Fields(atDefaultEndpoint(stdout+stderr)), " "); status != 0 || !strings.HasSuffix(got, text) {
			t.Errorf("%s: status %d\ngot  %s\nwant …%s", args, status, got, text)
		}
	}
	want("describe", "daemon 7 is down PARTITION BROKER LEADER EPOCH REPLICAS ISR OFFLINE LOG-START LOG-END 0 7 7 0 7 7 7 - - 1 7 7 0 7 7 7 - - 2 1 1 0 1 1 - - -")
	want("alter --config muster.store=disk", "no partition has to move")
	want("alter --config muster.store=etcd", "move 3 partitions to etcd, one at a time; follow that with: muster topics describe __consumer_offsets (to reach this cluster, a command needs --registry-root /moving)")
	plant(t, st, root.PartitionState(registry.OffsetsTopic, 0), `{"version":1,"leader":1,"leader_epoch":4,"isr":[1],"store":"etcd"}`, 0)
	plant(t, st, root.PartitionState(registry.OffsetsTopic, 1), `{"version":1,"leader":-1,"leader_epoch":5,"isr":[7],"store":"etcd"}`, 0)
	want("describe", "muster.store=etcd 2 partitions in etcd, 1 on disk PARTITION BROKER LEADER EPOCH REPLICAS ISR OFFLINE STORE LOG-START LOG-END 0 7 1 4 1 1 - etcd - - 1 7 -1 5 - - - etcd - - 2 1 1 0 1 1 - disk - -")
	want("alter --config muster.store=disk", "move 2 partitions to disk, one at a time; follow that with: muster topics describe __consumer_offsets (to reach this cluster, a command needs --registry-root /moving)")
	want("alter --delete-config muster.store", "partitions stay where they are: 2 in etcd, 1 on disk")
}

func TestStoreIsNoDefaultOfTheServer(t *testing.T) {
	file := t.TempDir() + "/muster.properties"
	write(t, file, "muster.store=etcd\n")
	for flag, want := range map[string]string{"--config=" + file: "use muster topics alter", "--topic-config=muster.store=etcd": "it has no default"} {
		if status, _, stderr := call(t, "server", "--data-dir", t.TempDir(), flag); status == 0 || !strings.Contains(stderr, want) {
			t.Errorf("%s: status %d, %s", flag, status, stderr)
		}
	}
}

func TestRegistryShowsCoordinatorsOnRequest(t *testing.T) {
	st, root := live.store, registry.Root("/records")
	const path = "/coordination/__consumer_offsets/0/g/offsets/t/0"
	record := coordkeys.Record{Offset: 5, Key: offsets.AppendKey(nil, offsets.Key{Group: "g", Topic: "t"}), Value: offsets.AppendValue(nil, offsets.Value{Offset: 42})}
	for path, value := range map[string]string{"/a/b": "1", "/z/b": "2", path: string(record.Encode()), "/coordination/damaged": "\x01\x1b"} {
		plant(t, st, root.Key(path), value, 0)
	}
	for args, want := range map[string]string{
		"tree":                      "a/\n  b = 1\ncoordination/  (see: muster registry tree /coordination --etcd-endpoints " + live.daemon.EtcdEndpoints()[0] + " --registry-root /records)\nz/\n  b = 2\n",
		"ls":                        "a/\ncoordination/\nz/\n",
		"ls --long -o json":         `"unread": true`,
		"ls /coordination":          "__consumer_offsets/\ndamaged\n",
		"tree /coordination":        `0 = {"offset":5,"epoch":0,`,
		"get " + path:               `"key":{"group":"g","topic":"t","partition":0},"value":{"offset":42,`,
		"get -o json " + path:       `"offset": 42`,
		"get /coordination/damaged": `"\x01\x1b"`,
	} {
		if status, out, _ := ask(t, "", strings.Fields("registry "+args+" --registry-root /records")...); status != 0 || !strings.Contains(out, want) {
			t.Errorf("%s: status %d\n%s\nwant\n%s", args, status, out, want)
		}
	}
}
