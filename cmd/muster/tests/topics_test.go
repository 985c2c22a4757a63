package tests

import (
	"encoding/json"
	"strings"
	"testing"

	topicscmd "github.com/muster-io/muster/cmd/muster/internal/commands/topics"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// daemon runs a broker and returns how a tool finds its registry.
func daemon(t *testing.T) (endpoint string) {
	t.Helper()
	d := daemontest.Start(t, daemonConfig(t))
	return d.EtcdEndpoints()[0]
}

// The life of a topic by commands: what each prints, says beside and returns.
func TestTopicCommands(t *testing.T) {
	parallel(t)
	endpoint := daemon(t)
	for _, c := range []struct {
		args           string
		status         int
		stdout, stderr string // substrings
	}{
		{"create orders --partitions 2 --config segment.jitter.ms=1000 --config segment.bytes=1048576", 0, "created topic orders with 2 partitions", "setting=segment.jitter.ms"},
		{"create pay.ments", 0, "", ""},
		{"create pay_ments", 1, "", "differs only by . and _ from another topic's, pay.ments"},
		{"create x --config retention.hours=1", 2, "", `"retention.hours": no such setting`},
		{"create x --config retention.ms=soon", 2, "", `retention.ms="soon": want a number`},
		{"describe orders", 0, "segment.bytes=1048576\nsegment.jitter.ms=1000 (stored, not honoured yet)\n", ""},
		{"alter orders", 2, "", "nothing to alter"},
		{"alter orders --partitions 0", 2, "", "want 1 to 20000"},
		{"alter orders --partitions 20001", 2, "", "want 1 to 20000"},
		{"alter orders --partitions 2", 1, "", "can only grow: it has 2, and 2 were asked for"},
		{"alter nosuch --partitions 2", 1, "", "no topic nosuch"},
		{"alter orders --config a=b", 2, "", `"a": no such setting`},
		{"alter orders --config flush.ms=1 --delete-config flush.ms", 2, "", "both name flush.ms"},
		{"alter orders --delete-config flush.ms", 1, "", `"flush.ms": it is not set`},
		{"alter orders --partitions 5 --config preallocate=true --delete-config segment.jitter.ms", 0,
			"topic orders now has 5 partitions, 3 more than before\nset preallocate=true\nremoved segment.jitter.ms\n", "setting=preallocate"},
		{"delete", 2, "", "want the names of topics"},
		{"delete nosuch", 1, "", "no topic nosuch"},
		{"delete __consumer_offsets", 1, "", "internal topic cannot be deleted"},
	} {
		status, stdout, stderr := call(t, append([]string{"topics"}, append(strings.Fields(c.args), "--etcd-endpoints", endpoint)...)...)
		if status != c.status || !strings.Contains(stdout, c.stdout) || !strings.Contains(stderr, c.stderr) {
			t.Errorf("%s: status %d, stdout %q, stderr %q", c.args, status, stdout, stderr)
		}
	}
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: []string{endpoint}})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	group := registry.Root("").Group("g")
	p := registry.Partition{Topic: "orders", Home: 1}
	if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{
		registry.Put(group.Owner(p), []byte("c-0"), 0), registry.Put(group.Offset(p), []byte("1"), 0),
		registry.Put("/brokers/topics/half", []byte(`{"version":1,"partitions":{"0":[1],"1":[8]}}`), 0),
	}}); err != nil {
		t.Fatal(err)
	}
	_, stdout, _ := call(t, "topics", "describe", "half", "--etcd-endpoints", endpoint)
	if !strings.Contains(stdout, "daemon 8 is down\n") {
		t.Error(stdout)
	}
	var d topicadmin.Description
	fromJSON(t, &d, "topics", "describe", "half", "-o", "json", "--etcd-endpoints", endpoint)
	if len(d.BrokersDown) != 1 || len(d.Partitions) != 2 || len(d.Partitions[0].Offline) != 0 || d.Partitions[1].Offline[0] != 8 {
		t.Errorf("%+v", d)
	}
	var deleted []topicscmd.DeletedTopic
	fromJSON(t, &deleted, "topics", "delete", "orders", "half", "--keep-offsets", "-o", "json", "--etcd-endpoints", endpoint)
	if len(deleted) != 2 || deleted[0].Topic != "orders" || deleted[0].Partitions != 5 || deleted[0].Groups != 1 || deleted[0].Owners != 1 ||
		deleted[0].Offsets != 0 || !deleted[0].OffsetsKept || deleted[1].Partitions != 2 {
		t.Errorf("%+v", deleted)
	}
	if kv, _, err := registry.GetKey(t.Context(), st, group.Offset(p)); err != nil || kv == nil {
		t.Errorf("the offset was not kept: %v", err)
	}
	status, stdout, stderr := call(t, "topics", "delete", "pay.ments", "orders", "--etcd-endpoints", endpoint)
	if status != 1 || stdout != "deleted topic pay.ments: 1 partition, and in 0 groups 0 owners and 0 offsets\n" || !strings.Contains(stderr, "no topic orders") {
		t.Errorf("status %d, %q, %q", status, stdout, stderr)
	}
}

// An offset in __consumer_offsets names its topic's id, so it cannot outlive the topic.
func TestKeepOffsetsKeepsThoseOfBothStoresOrRefuses(t *testing.T) {
	parallel(t)
	etcd := " --etcd-endpoints " + daemon(t)
	for _, topic := range []string{"orders", "other"} {
		mustCall(t, 0, "topics create "+topic+etcd)
	}
	mustCall(t, 0, "offsets reset both --topic orders --to-earliest --store both --execute"+etcd)
	mustCall(t, 0, "offsets reset only-topic --topic orders --to-earliest --store topic --execute"+etcd)
	mustCall(t, 0, "offsets reset only-registry --topic orders --topic other --to-earliest --store registry --execute"+etcd)

	mustCall(t, 1, "topics delete orders --keep-offsets"+etcd, "groups both, only-topic", "muster offsets export")
	mustCall(t, 0, "topics describe orders"+etcd)
	mustCall(t, 0, "offsets export only-topic --store topic"+etcd, "/orders/1-0:0")

	mustCall(t, 0, "topics delete other --keep-offsets"+etcd, "they are kept")
	mustCall(t, 0, "topics create other"+etcd)
	mustCall(t, 0, "offsets export only-registry"+etcd, "/other/1-0:0")
}

func fromJSON(t *testing.T, into any, args ...string) {
	t.Helper()
	status, stdout, stderr := call(t, args...)
	if status != 0 {
		t.Fatalf("%v: status %d, %s", args, status, stderr)
	}
	if err := json.Unmarshal([]byte(stdout), into); err != nil {
		t.Fatalf("%v: %v", args, err)
	}
}
