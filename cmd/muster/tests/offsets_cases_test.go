//go:build integration

package tests

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// Field cases of offsets, by the commands alone, on a daemon that can be restarted.

// restart stops the daemon, with its etcd, and starts it on the same directory.
func (p *migrationStage) restart() {
	p.t.Helper()
	if err := p.daemon.Close(); err != nil {
		p.t.Fatal(err)
	}
	p.daemon = daemontest.Start(p.t, p.config)
}

// ends runs a command that is to end with that status, and returns what it prints.
func (p *migrationStage) ends(status int, command string) string {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), 2*time.Minute)
	defer cancel()
	got, out := p.muster(ctx, strings.Fields(command)...)
	if got != status {
		p.t.Fatalf("%s: status %d, %s", command, got, out)
	}
	return out
}

// sets puts a text into the registry where an offset belongs.
func (p *migrationStage) sets(group, topic string, n int32, inRegistry string) {
	p.t.Helper()
	plant(p.t, p.st, registry.Root("").Group(group).Offset(registry.Partition{Topic: topic, Home: 1, Number: n}), inRegistry, 0)
}

// inBoth tells what a group has, as TOPIC-PARTITION REGISTRY TOPIC.
func (p *migrationStage) inBoth(group string) (list []string) {
	p.t.Helper()
	var c transfer.Comparison
	if err := json.Unmarshal([]byte(p.ends(0, "offsets show "+group+" -o json")), &c); err != nil {
		p.t.Fatal(err)
	}
	for _, r := range c.Rows {
		list = append(list, fmt.Sprintf("%s-%d %s %s", r.Topic, r.Partition, output.Or(r.Registry, "none"), output.Or(r.InTopic, "none")))
	}
	return list
}

func (p *migrationStage) keysOf(group string) map[string]string {
	p.t.Helper()
	kvs, _, err := registry.List(p.t.Context(), p.st, registry.Root("").Group(group).Offsets(), 0)
	if err != nil {
		p.t.Fatal(err)
	}
	found := map[string]string{}
	for _, kv := range kvs {
		found[kv.Key] = fmt.Sprintf("%s at %d", kv.Value, kv.ModRevision)
	}
	return found
}

// Field case 20: a topic that was made anew begins without an offset, and its lag is not
// counted from the old one's.
func TestCase20Lag(t *testing.T) {
	parallel(t)
	p := newMigrationStage(t)
	for _, store := range []string{"registry", "topic"} {
		p.imports(store, "/consumers/g/offsets/orders/0:7000\n/consumers/g/offsets/orders/1:3\n")
	}
	p.ends(0, "topics delete orders")
	// The daemon has still to put the old one away.
	p.eventually(func() string {
		_, err := registry.CreateTopic(t.Context(), p.st, "", registry.TopicSpec{Name: "orders", Partitions: 2, ReplicationFactor: 1}, []int32{1})
		if err != nil {
			return err.Error()
		}
		return ""
	})
	awaitTopic(t, p.st, "", "orders", 2) // else the offset could be that of the one and the log that of the other
	p.eventually(func() string {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		switch status, out := p.muster(ctx, "offsets", "lag", "g"); {
		case status == cmdline.ExitFailed && strings.Contains(out, "nothing is committed"):
			return ""
		case strings.Contains(out, "-7000"):
			t.Fatalf("the lag is counted from the old topic:\n%s", out)
			return ""
		default:
			return out
		}
	})
}

// imports runs an import of lines.
func (p *migrationStage) imports(store, lines string) {
	p.t.Helper()
	var out strings.Builder
	ctx, cancel := context.WithTimeout(p.t.Context(), 2*time.Minute)
	defer cancel()
	args := []string{"muster", "offsets", "import", "-", "--store", store, "--out-of-range", "keep", "--etcd-endpoints", p.daemon.EtcdEndpoints()[0]}
	if status := app.Run(ctx, args, strings.NewReader(lines), &out, &out); status != 0 {
		p.t.Fatalf("import: status %d, %s", status, out.String())
	}
}

// Field case 27: where there is nothing nothing is written, and what is no offset is
// named and stays as it is.
func TestCase27(t *testing.T) {
	parallel(t)
	p := newMigrationStage(t)
	p.ends(0, "topics create gaps --partitions 6")
	for n, text := range map[int32]string{0: "42", 2: "", 3: " ", 4: "-1", 5: "abc"} {
		p.sets("g", "gaps", n, text)
	}
	before := p.keysOf("g")
	out := p.ends(1, "offsets migrate g")
	says(t, out, "gaps:0 copied (none -> 42)\n", "gaps:3 unusable", "gaps:4 unusable", "gaps:5 unusable")
	if strings.Contains(out, "gaps:1") || strings.Contains(out, "gaps:2") {
		t.Errorf("what is not there was migrated:\n%s", out)
	}
	wants(t, "in the topic", strings.Split(strings.TrimSpace(p.ends(0, "offsets export g --store topic")), "\n"), "/consumers/g/offsets/gaps/1-0:42")
	says(t, p.ends(1, "offsets export g --store registry"), "/1-0:42\n", "muster: 3 records could not be read and had to be skipped")
	if after := p.keysOf("g"); !maps.Equal(after, before) {
		t.Errorf("the registry has %v, had %v", after, before)
	}
}

// Field case 28: run twice a migration takes nothing back; under another name it is
// refused while somebody is alive, and a dry run writes nothing.
func TestCase28(t *testing.T) {
	parallel(t)
	p := newMigrationStage(t)
	p.sets("g", "orders", 0, "100")
	p.sets("g", "orders", 1, "200")
	says(t, p.ends(0, "offsets migrate g"), "orders:0 copied (none -> 100)\n", "orders:1 copied (none -> 200)\n")
	p.imports("topic", "/consumers/g/offsets/orders/0:150\n")
	says(t, p.ends(0, "offsets migrate g"), "orders:0 kept (150 >= 100)\n")
	// A copy of what the group has is of the store that it goes by.
	says(t, p.ends(0, "offsets export g"), "/1-0:150\n", "/1-1:200\n")
	says(t, p.ends(0, "offsets export"), "/1-0:150\n", "/1-1:200\n")
	says(t, p.ends(0, "offsets export g --store registry"), "/1-0:100\n")
	wants(t, "after the second run", p.inBoth("g"), "orders-0 100 150", "orders-1 200 200", "orders-2 none none")

	session := keptAlive(t, p.st)
	member := registry.Root("").Group("g").ID("c1")
	plant(t, p.st, member, `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`, session.Lease())
	says(t, p.ends(1, "offsets migrate g --to g2"), "c1")
	if _, err := p.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(member)}}); err != nil {
		t.Fatal(err)
	}
	says(t, p.ends(0, "offsets migrate g --to g2 --dry-run"), "orders:0 copied (none -> 150)\n")
	says(t, p.ends(1, "offsets show g2"), "nothing is committed")
	p.ends(0, "offsets migrate g --to g2")
	wants(t, "the other name", p.inBoth("g2"), "orders-0 none 150", "orders-1 none 200", "orders-2 none none")
	wants(t, "the group itself", p.inBoth("g"), "orders-0 100 150", "orders-1 200 200", "orders-2 none none")
}

// A name that nobody knows is a typing error, in whatever direction it is to go.
func TestMigrateNobody(t *testing.T) {
	parallel(t)
	p := newMigrationStage(t)
	for _, command := range []string{"migrate nobody", "migrate advance nobody", "migrate rollback nobody", "migrate nobody --dry-run", "migrate rollback nobody --dry-run"} {
		out := p.ends(1, "offsets "+command)
		says(t, out, "there is no such group")
		if strings.Contains(out, "migration unfinished") {
			t.Errorf("%s names a phase of a group that does not exist:\n%s", command, out)
		}
	}
	// Asked for by status it is shown, since a group may be about to come.
	says(t, p.ends(0, "offsets migrate status nobody"), "not ready", "there is no such group")
}

// Field cases 53 and 56, after a restart: groups of either store are listed as they were,
// and what was deleted stays away.
func TestCase56Restart(t *testing.T) {
	parallel(t)
	p := newMigrationStage(t)
	p.imports("registry", "/consumers/mix/offsets/orders/0:10\n/consumers/old/offsets/orders/0:2\n/consumers/olddead/offsets/orders/0:2\n")
	p.imports("topic", "/consumers/mix/offsets/orders/0:90\n/consumers/simple/offsets/orders/0:3\n/consumers/dead/offsets/orders/0:3\n")
	p.ends(0, "groups delete dead olddead")
	list := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		status, out := p.muster(ctx, "groups", "list", "-o", "json")
		if status != 0 {
			return fmt.Errorf("status %d, %s", status, out)
		}
		var found []groups.Summary
		if err := json.Unmarshal([]byte(out), &found); err != nil {
			return err
		}
		var got []string
		for _, g := range found {
			got = append(got, fmt.Sprintf("%s %d %s", g.Group, g.Offsets, output.Or(g.TopicOffsets, "null")))
		}
		if want := []string{"mix 1 1", "old 1 0", "simple 0 1"}; !slices.Equal(got, want) {
			return fmt.Errorf("listed are %q, want %q", got, want)
		}
		return nil
	}
	if err := list(); err != nil {
		t.Error(err)
	}
	p.restart()
	p.eventually(func() string { // the coordinator loads
		if err := list(); err != nil {
			return err.Error()
		}
		return ""
	})
	for _, group := range []string{"dead", "olddead"} {
		says(t, p.ends(1, "offsets show "+group), "nothing is committed")
		says(t, p.ends(1, "groups delete "+group), "not found")
	}
	wants(t, "mix", p.inBoth("mix"), "orders-0 10 90", "orders-1 none none", "orders-2 none none")
}
