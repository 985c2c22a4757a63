package tests

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	registrycmd "github.com/muster-io/muster/cmd/muster/internal/commands/registry"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

// Looking at the tree: paths are shown as they can be given again, escapes
// included; ephemeral keys are marked; long lists are counted.
func TestRegistryLooks(t *testing.T) {
	st := live.store
	root, err := registry.ParseRoot("/looks")
	if err != nil {
		t.Fatal(err)
	}
	session := keptAlive(t, st)
	odd := root.Group("a b/€\n")
	plant(t, st, odd.ID("c:1"), `{"version":1}`, session.Lease())
	for n := range int32(5) {
		plant(t, st, odd.Offset(registry.Partition{Topic: "t", Home: 1, Number: n}), fmt.Sprint(n), 0)
	}
	plant(t, st, root.Topic("t"), "bad\x1b[31m", 0)
	plant(t, st, "/looks2/x", "not ours", 0)
	cmd := func(args ...string) (int, string, string) {
		return ask(t, "", append(append([]string{"registry"}, args...), "--registry-root", "/looks")...)
	}
	const group = "/consumers/a%20b%2F%E2%82%AC%0A"
	status, out, _ := cmd("tree", "--limit", "2")
	want := `brokers/
  topics/
    t = "bad\x1b[31m"
consumers/
  a%20b%2F%E2%82%AC%0A/
    ids/
      c:1 = {"version":1}  (lease ` + registry.LeaseText(session.Lease()) + `)
    offsets/
      t/
        1-0 = 0
        1-1 = 1
        … and 3 more keys
`
	if status != 0 || out != want {
		t.Errorf("tree: status %d\n%s\nwant\n%s", status, out, want)
	}
	if _, out, _ = cmd("tree", "--limit", "0", group+"/offsets"); strings.Count(out, "\n") != 9 || strings.Contains(out, "more") {
		t.Errorf("tree of a path:\n%s", out)
	}
	_, out, _ = cmd("tree", "-o", "json", group)
	nodes := parse[[]map[string]any](t, out)
	if len(nodes) != 6 || nodes[0]["lease"] != registry.LeaseText(session.Lease()) || nodes[1]["lease"] != nil || nodes[1]["value"] != "0" {
		t.Errorf("%v", nodes)
	}
	if status, out, _ = cmd("ls", group); status != 0 || out != "ids/\noffsets/\n" {
		t.Errorf("ls: %s", out)
	}
	_, out, _ = cmd("ls", "--long", "-o", "json", group)
	if got := fmt.Sprint(parse[[]registrycmd.Entry](t, out)[1].Keys); got != "5" {
		t.Errorf("ls --long: %s", out)
	}
	_, out, _ = cmd("get", group+"/ids/c:1", "-o", "json")
	if n := parse[map[string]any](t, out); fmt.Sprint(n["value"]) != "map[version:1]" || n["create_revision"] != n["mod_revision"] || n["lease"] == nil {
		t.Errorf("get: %s", out)
	}
	if _, out, _ = cmd("get", "/brokers/topics/t"); out != `"bad\x1b[31m"`+"\n" {
		t.Errorf("get: %q", out)
	}
	for _, args := range []string{"get /nosuch", "tree /nosuch", "ls /nosuch", "ls /consum"} {
		if status, _, stderr := cmd(strings.Fields(args)...); status != 1 || !strings.Contains(stderr, "no key /") {
			t.Errorf("%s: status %d, %s", args, status, stderr)
		}
	}
}

// Other programs can write any bytes into keys and values.
func TestRegistryEscapesForeignText(t *testing.T) {
	st := live.store
	const value = "a\u009b31m\u202eb"
	plant(t, st, "/foreign/d\x1b[2J\n/k\xff\t", value, 0)
	plant(t, st, "/foreign/plain", value, 0)
	for args, lines := range map[string]int{"tree": 3, "ls": 2, "ls --long": 3} {
		_, out, _ := ask(t, "", strings.Fields("registry "+args+" --registry-root /foreign")...)
		if strings.ContainsAny(out, "\x1b\u009b\u202e\ufffd") || strings.Count(out, "\n") != lines {
			t.Errorf("%s: %q", args, out)
		}
	}
	if _, out, _ := ask(t, "", "registry", "get", "/foreign/plain"); out != value+"\n" {
		t.Errorf("get into a pipe: %q", out)
	}
}

func TestRegistryTakesZooKeepersPaths(t *testing.T) {
	parallel(t)
	cfg := daemonConfig(t)
	cfg.Root, cfg.ZooKeeperListen = "/kafka", daemontest.Address(t)
	d, st := startDaemon(t, cfg)
	cluster := []string{"--etcd-endpoints", d.EtcdEndpoints()[0], "--registry-root", "/kafka"}
	want := func(status int, text string, args ...string) {
		t.Helper()
		got, out, stderr := call(t, append(args, cluster...)...)
		if got != status || !strings.Contains(out+stderr, text) {
			t.Errorf("%q: status %d, want %d and %q in\n%s%s", args, got, status, text, out, stderr)
		}
	}
	const group, escaped = "/consumers/50% off", "/consumers/50%25%20off"
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	// Neither the topic nor the group exists yet.
	watches := map[string]<-chan string{}
	for _, path := range []string{group + "/offsets/orders/1", escaped + "/offsets/orders/1-1", group + "/app/state"} {
		lines, ended := startWatch(t, ctx, append(cluster, path, "--count", "1", "-o", "json")...)
		defer ended()
		watches[path] = lines
	}
	want(0, "created", "topics", "create", "orders", "--partitions", "2")
	c := zk.Dial(t, d.ZooKeeperAddress())
	for _, n := range [][2]string{{""}, {"/ids"}, {"/app"}, {"/app/state", "4711"}, {"/offsets"}, {"/offsets/orders"}, {"/offsets/orders/0", "42"}, {"/offsets/orders/1", "4711"}} {
		c.Must(zk.Create("/kafka"+group+n[0], n[1], zk.Persistent))
	}
	for path, lines := range watches {
		if line := <-lines; !strings.Contains(line, "4711") {
			t.Errorf("watch %s: %q", path, line)
		}
	}
	for _, g := range []string{group, escaped, "/kafka" + group} {
		for _, partition := range []string{"0", "1-0", "7-0"} {
			want(0, "42\n", "registry", "get", g+"/offsets/orders/"+partition)
		}
		want(0, "1-0 = 42\n", "registry", "tree", g+"/offsets/orders/0")
		want(0, "offsets/\nZooKeeper clients also see: app/, ids\n", "registry", "ls", g)
		want(0, "", "registry", "ls", g+"/ids")
		want(0, "state\n", "registry", "ls", g+"/app")
		want(0, "4711\n", "registry", "get", g+"/app/state")
		want(1, "only children: 1-0, 1-1\n", "registry", "get", g+"/offsets/orders")
		want(1, "no key "+g+"/offsets/orders/2", "registry", "get", g+"/offsets/orders/2")
	}
	want(1, "consumers/", "registry", "get", "/")
	want(0, "  50%25%20off/\n    offsets/  (2 keys)\n", "registry", "tree", "/consumers", "--depth", "2")
	want(0, "\nconsumers/  (2 keys)\n", "registry", "tree", "--depth", "1")
	want(0, `"keys": 2`, "registry", "tree", group, "--depth", "2", "-o", "json")
	want(0, "1-0 = 42", "registry", "tree", group, "--depth", "3")
	want(2, "--depth -1", "registry", "tree", "--depth", "-1")

	plant(t, st, "/kafka"+escaped+"/offsets/orders/0", "literal", 0)
	want(0, "literal\n", "registry", "get", escaped+"/offsets/orders/0")
}
