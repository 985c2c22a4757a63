//go:build integration

package tests

import (
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/registry"
)

// The address that a server has registered leads to a laptop's own daemon.
func TestCommandsRefuseAnotherCluster(t *testing.T) {
	parallel(t)
	start := func() *upstreamtest.Daemon {
		return upstreamtest.Start(t, daemontest.Defaults(func(c *broker.Config) {
			c.DataDir = t.TempDir()
			c.Listen = "127.0.0.1:0"
			c.SessionTimeout = registry.MaxTTL
			c.OffsetsTopicPartitions = 1
			c.EtcdListenClient = "http://" + daemontest.Address(t)
			c.EtcdListenPeer = "http://" + daemontest.Address(t)
		}))
	}
	server, laptop := start(), start()
	at := func(t *testing.T, d *upstreamtest.Daemon, want int, stdin, command string) string {
		t.Helper()
		status, out, stderr := feed(t, stdin, append(strings.Fields(command), "--etcd-endpoints="+d.EtcdEndpoints()[0])...)
		if status != want {
			t.Errorf("%s: status %d, want %d\n%s%s", command, status, want, out, stderr)
		}
		return out + stderr
	}
	for d, records := range map[*upstreamtest.Daemon]string{server: "1\n2\n3\n4\n", laptop: "private\n"} {
		at(t, d, 0, "", "topics create orders --partitions 1")
		at(t, d, 0, records, "produce orders")
	}
	at(t, server, 0, "orders,0,2\n", "offsets import - --group shop --store registry")
	for command, suggested := range map[string]string{
		"offsets reset shop --to-offset 3 --execute": "muster offsets undo shop\n(" + flagsNote,
		"offsets migrate status shop":                "muster offsets migrate shop",
		"offsets migrate status shop -o json":        "muster offsets migrate shop",
	} {
		if out := at(t, server, 0, "", command); !strings.Contains(out, suggested+" --etcd-endpoints "+server.EtcdEndpoints()[0]) {
			t.Errorf("%s does not suggest %q with its cluster:\n%s", command, suggested, out)
		}
	}
	if out := at(t, server, 1, "", "brokers describe 9"); !strings.Contains(out, "muster brokers list ("+flagsNote+" --etcd-endpoints ") {
		t.Errorf("an error suggests a command without its cluster: %s", out)
	}

	// The server's keys are copied to a root that no daemon repairs.
	kvs, _, err := registry.List(t.Context(), server.Registry(), "/", 0)
	if err != nil {
		t.Fatal(err)
	}
	port := func(d *upstreamtest.Daemon) string { return `"port":` + strings.TrimPrefix(d.Address(), "127.0.0.1:") }
	for _, kv := range kvs {
		plant(t, server.Registry(), "/far"+kv.Key, strings.ReplaceAll(string(kv.Value), port(server), port(laptop)), kv.Lease)
	}
	// This runs alone, because a member that is just joining is a reason to check again.
	if out := at(t, server, 1, "", "doctor --settle 1ms --registry-root /far"); regexp.MustCompile(`checking again in [1-9]`).MatchString(out) {
		t.Errorf("the doctor waits for the daemon's lease:\n%s", out)
	}
	var running sync.WaitGroup
	for _, command := range []string{"consume orders --from-beginning -e", "consume orders -G reader --from-beginning -e", "produce orders",
		"offsets reset shop --to-latest --execute", "offsets lag shop", "groups describe shop", "status --settle 1ms"} {
		running.Go(func() {
			out := at(t, server, 1, "stray\n", command+" --registry-root /far")
			if !strings.Contains(out, laptop.Address()+" belongs to another cluster") || strings.Contains(out, "private") {
				t.Errorf("%s printed:\n%s", command, out)
			}
		})
	}
	running.Wait()
	if out := at(t, laptop, 0, "", "consume orders --from-beginning -e"); out != "private\n" {
		t.Errorf("the laptop's log has %q", out)
	}
	if out := at(t, server, 0, "", "registry get /consumers/shop/offsets/orders/1-0 --registry-root /far"); out != "3\n" {
		t.Errorf("the server's offset is %q, want 3", out)
	}
}

// The tools add their cluster to the commands that they suggest, and to nothing that a user has written.
func TestUsersTextIsNotRewritten(t *testing.T) {
	parallel(t)
	const root, name, id, reason = "/users-text", "muster topics list", "muster users list", "muster acls list was red"
	s := newStage(t, root)
	s.paths = s.root.Group(name)
	s.topic("t", 2)
	plant(t, s.st, s.paths.ID(id), `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1","strategy":["range"],"obeys":true}`, s.lease)
	s.claimed(id, "t", time.Now(), id+" joined", 0)
	plant(t, s.st, s.paths.Offset(s.partition("t", 1)), "5", 0)
	plant(t, s.st, s.paths.Paused(), `{"version":1,"pauses":[{"topic":"t","partitions":[1],"by":"ops","reason":"`+reason+`","timestamp":"1"}]}`, 0)
	rewritten := regexp.MustCompile(`muster (topics list|users list|acls list( was red)?)( [a-z]+)* --etcd-endpoints`)
	for _, command := range []string{"groups describe", "groups history", "groups plan", "offsets show", "offsets lag", "groups resume"} {
		for _, format := range []string{"table", "json"} {
			_, out, stderr := ask(t, "", append(strings.Fields(command), name, "-o", format, "--registry-root", root)...)
			if rewritten.MatchString(out+stderr) || !strings.Contains(out+stderr, "muster ") {
				t.Errorf("%s -o %s:\n%s%s", command, format, out, stderr)
			}
		}
	}
}

// A suggested command runs in the same shell, so it needs no flag that the environment supplies.
func TestAdviceLeavesOutWhatTheEnvironmentSays(t *testing.T) {
	endpoint := live.daemon.EtcdEndpoints()[0]
	flags := " --etcd-endpoints " + endpoint + " --registry-root /advice-env"
	file := filepath.Join(t.TempDir(), "prod.profile")
	write(t, file, "etcd-endpoints="+endpoint+"\nregistry-root=/advice-env\n")
	for _, c := range []struct{ endpoints, root, given, want string }{
		{endpoint, "/advice-env", "", ""},
		{endpoint, "/advice-env/", flags, ""},
		{"http://127.0.0.1:1", "/other", flags, flags},
		{endpoint, "/advice-env", " --profile " + file, " --profile " + file},
	} {
		t.Setenv("MUSTER_ETCD_ENDPOINTS", c.endpoints)
		t.Setenv("MUSTER_REGISTRY_ROOT", c.root)
		_, _, stderr := call(t, strings.Fields("cutover ignore --undo unknown"+c.given)...)
		want := "see: muster cutover ignore\n"
		if c.want != "" {
			want = "see: muster cutover ignore (" + flagsNote + c.want + ")\n"
		}
		if !strings.HasSuffix(stderr, want) {
			t.Errorf("%+v: got %q, want the end %q", c, stderr, want)
		}
	}
}
