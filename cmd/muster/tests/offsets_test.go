package tests

import (
	"bytes"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// filled makes a topic on the live daemon with so many records in each partition.
func filled(t *testing.T, st registry.Store, topic string, records ...int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	remove := func(ctx context.Context) {
		if _, err := registry.DeleteTopic(ctx, st, "", topic, registry.DeleteOptions{}); err != nil && !errors.Is(err, registry.ErrNoTopic) {
			t.Error(err)
		}
	}
	remove(ctx)
	spec := registry.TopicSpec{Name: topic, Partitions: int32(len(records)), ReplicationFactor: 1}
	if _, err := registry.CreateTopic(ctx, st, "", spec, []int32{1}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { remove(context.Background()) })
	awaitTopic(t, st, "", topic, len(records))
	k, err := kgo.NewClient(kgo.SeedBrokers(live.daemon.Address()), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	var list []*kgo.Record
	for p, n := range records {
		for range n {
			list = append(list, &kgo.Record{Topic: topic, Partition: int32(p), Value: []byte("x")})
		}
	}
	if err := k.ProduceSync(ctx, list...).FirstErr(); err != nil {
		t.Fatal(err)
	}
}

// untold is what a reset says of a partition whose log no broker has told of in time. It is
// refused as a whole then, and nothing is done.
var untold = regexp.MustCompile("no.broker.tells.of.its.log")

// askTold is ask until brokers tell of their logs: they have few seconds for that.
func askTold(t *testing.T, stdin string, args ...string) (status int, stdout, stderr string) {
	t.Helper()
	for range 5 {
		if status, stdout, stderr = ask(t, stdin, args...); !untold.MatchString(stdout) {
			break
		}
	}
	return status, stdout, stderr
}

// must runs a command that is to succeed, and returns what it prints.
func must(t *testing.T, stdin string, args ...string) string {
	t.Helper()
	status, out, stderr := askTold(t, stdin, args...)
	if status != 0 {
		t.Fatalf("%v: status %d, %s", args, status, stderr)
	}
	return out
}

// committed puts offsets into a store, as lines GROUP TOPIC PARTITION OFFSET, and takes
// the groups away at the end.
func committed(t *testing.T, store string, lines ...string) {
	t.Helper()
	var b strings.Builder
	for _, l := range lines {
		f := strings.Fields(l)
		fmt.Fprintf(&b, "/consumers/%s/offsets/%s/%s:%s\n", f[0], f[1], f[2], f[3])
		t.Cleanup(func() { groupGone(t, f[0]) })
	}
	must(t, b.String(), "offsets", "import", "-", "--store", store, "--out-of-range", "keep")
}

func groupGone(t *testing.T, group string) {
	var b strings.Builder
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	args := []string{"muster", "groups", "delete", group, "--etcd-endpoints", live.daemon.EtcdEndpoints()[0]}
	if status := app.Run(ctx, args, strings.NewReader(""), &b, &b); status != 0 && !strings.Contains(b.String(), "not found") {
		t.Errorf("delete group %s: %s", group, b.String())
	}
}

// asked runs a command that asks for the ends of logs until they are all known: brokers have
// few seconds to tell them.
func asked[T any](t *testing.T, known func(T) bool, args ...string) (v T) {
	t.Helper()
	for range 5 {
		if v = parse[T](t, must(t, "", append(args, "-o", "json")...)); known(v) {
			return v
		}
	}
	t.Fatalf("%v: the ends of logs are not known: %+v", args, v)
	return v
}

func knownEnds(n int) func(transfer.Lag) bool {
	return func(l transfer.Lag) bool {
		for _, r := range l.Rows {
			if r.LogEnd != nil {
				n--
			}
		}
		return n <= 0
	}
}

// Field case 51: whatever the length of names, and with blanks in values, every row of a
// table has as many words as its header; JSON has one string a field, and so has CSV.
func TestCase51(t *testing.T) {
	st := takeLive(t)
	topic := strings.Repeat("t", 249)
	filled(t, st, topic, 2)
	document := fmt.Sprintf(`{"version":1,"offsets":[{"group":"long","topic":%q,"partition":0,"store":"topic","offset":1,"metadata":"a b\tc"}]}`, topic)
	must(t, document, "offsets", "import", "-")
	t.Cleanup(func() { groupGone(t, "long") })
	member := strings.Repeat("m", 111) + "/10.0.0.5 x"
	session := keptAlive(t, st)
	paths := registry.Root("").Group("long")
	clearAfter(t, st, paths.IDs())
	clearAfter(t, st, paths.Owners())
	plant(t, st, paths.Owner(registry.Partition{Topic: topic, Home: 1}), member+"-0", session.Lease())
	plant(t, st, paths.ID(member), fmt.Sprintf(`{"version":1,"subscription":{%q:1},"pattern":"static","timestamp":"1"}`, topic), session.Lease())
	for _, command := range []string{"offsets show long", "offsets lag long", "groups describe long", "groups list", "offsets reset long --to-latest --clamp"} {
		out := must(t, "", strings.Fields(command)...)
		header := 0
		for line := range strings.Lines(out) {
			n := len(strings.Fields(line))
			switch {
			case strings.HasPrefix(line, "TOPIC ") || strings.HasPrefix(line, "GROUP ") || strings.HasPrefix(line, "MEMBER "):
				header = n
			case n == 0:
				header = 0
			case header > 0 && n != header:
				t.Errorf("%s: %d words, %d in the header: %s", command, n, header, line)
			}
		}
		if command != "groups list" && !strings.Contains(out, topic) {
			t.Errorf("%s: the topic is cut: %s", command, out)
		}
	}
	for _, command := range []string{"offsets show long", "offsets lag long", "groups describe long", "groups list"} {
		rows, err := csv.NewReader(strings.NewReader(must(t, "", append(strings.Fields(command), "-o", "csv")...))).ReadAll()
		if err != nil || len(rows) < 2 {
			t.Errorf("%s as CSV: %d rows, %v", command, len(rows), err)
			continue
		}
		row := map[string]string{}
		for i, head := range rows[0] {
			row[head] = rows[1][i]
		}
		if command == "offsets show long" && (row["TOPIC"] != topic || row["METADATA"] != "a b\tc") ||
			command == "offsets lag long" && row["OWNER"] != member+"-0" || command == "groups describe long" && row["OWNER"] != member+"-0" {
			t.Errorf("%s as CSV: %q", command, row)
		}
	}
	if status, _, _ := ask(t, "", "offsets", "reset", "long", "--to-latest", "-o", "csv"); status != cmdline.ExitWrongUse {
		t.Errorf("a reset as CSV: status %d", status)
	}
	got := parse[transfer.Comparison](t, must(t, "", "offsets", "show", "long", "-o", "json"))
	if r := got.Rows[0]; output.Or(r.Metadata, "") != "a b\tc" || output.Or(r.Owner, "") != member+"-0" || r.Committed == nil {
		t.Errorf("%+v", r)
	}
}

// Field case 52: zero, none and unknown are three things.
func TestCase52(t *testing.T) {
	st := takeLive(t)
	filled(t, st, "orders52", 5, 12, 9)
	committed(t, "registry", "g52 orders52 0 0", "g52 orders52 1 12")
	l := asked(t, knownEnds(3), "offsets", "lag", "g52")
	var got []string
	for _, r := range l.Rows {
		got = append(got, fmt.Sprintf("%s:%s", output.Or(r.Registry, "null"), output.Or(r.RegistryLag, "null")))
	}
	if fmt.Sprint(got) != "[0:5 12:0 null:null]" {
		t.Errorf("%v", got)
	}
	if want := (transfer.Total{Committed: 2, Lag: 5, Unknown: 1}); l.Registry != want {
		t.Errorf("total %+v, want %+v", l.Registry, want)
	}
	var out string
	for range 5 { // as asked does
		if out = must(t, "", "offsets", "lag", "g52"); !strings.Contains(out, "unknown for 3 partitions") {
			break
		}
	}
	for _, says := range []string{"in the registry: lag 5, unknown for 1 partition\n", "in the topic: nothing committed\n"} {
		if !strings.Contains(out, says) {
			t.Errorf("%q is not in\n%s", says, out)
		}
	}
}

// Field case 53 for what is in the topic: really gone, and said if it is not there. The
// rest is in TestCase53.
func TestCase53Topic(t *testing.T) {
	st := takeLive(t)
	filled(t, st, "orders53", 9)
	committed(t, "topic", "dead orders53 0 7", "oldlive53 orders53 0 7")
	lease := keptAlive(t, st).Lease()
	id := registry.Root("").Group("oldlive53").ID("c1")
	plant(t, st, id, `{"version":1,"subscription":{"orders53":1},"pattern":"static","timestamp":"1"}`, lease)
	for _, command := range []string{"groups delete oldlive53", "offsets delete oldlive53"} {
		if status, _, stderr := ask(t, "", strings.Fields(command)...); status != cmdline.ExitFailed || !strings.Contains(stderr, "c1") {
			t.Errorf("%s: status %d, %s", command, status, stderr)
		}
	}
	if out := must(t, "", "offsets", "export", "--store", "topic", "oldlive53"); !strings.HasSuffix(out, ":7\n") {
		t.Errorf("the refused group has %s", out)
	}
	if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(id)}}); err != nil {
		t.Fatal(err)
	}
	must(t, "", "groups", "delete", "dead")
	if out := must(t, "", "groups", "list"); strings.Contains(out, "dead") {
		t.Errorf("it is still listed:\n%s", out)
	}
	for _, command := range []string{"groups delete dead", "offsets delete dead", "offsets show dead", "offsets lag dead", "groups describe dead", "groups delete nosuch"} {
		if status, out, stderr := ask(t, "", strings.Fields(command)...); status != cmdline.ExitFailed || !strings.Contains(stderr, "not found") && !strings.Contains(stderr, "nothing is committed") {
			t.Errorf("%s: status %d, %s%s", command, status, out, stderr)
		}
	}
}

// Field case 54: one bad row hides no other, and past the end is below zero.
func TestCase54(t *testing.T) {
	st := takeLive(t)
	filled(t, st, "orders54", 3, 3)
	filled(t, st, "pay54", 100)
	committed(t, "topic", "g54 pay54 0 120")
	paths := registry.Root("").Group("g54")
	plant(t, st, paths.Offset(registry.Partition{Topic: "gone54", Home: 1}), "9", 0)
	lease := keptAlive(t, st).Lease()
	clearAfter(t, st, paths.IDs())
	clearAfter(t, st, paths.Owners())
	plant(t, st, paths.ID("c1"), `{"version":1,"subscription":{"orders54":1},"pattern":"static","timestamp":"1"}`, lease)
	for n := range int32(2) {
		plant(t, st, paths.Owner(registry.Partition{Topic: "orders54", Home: 1, Number: n}), "c1-0", lease)
	}
	want := []string{"gone54/0 9 null - - null none", "orders54/0 null null 3 null null c1-0", "orders54/1 null null 3 null null c1-0", "pay54/0 null 120 100 null -20 none"}
	l := asked(t, knownEnds(3), "offsets", "lag", "g54")
	var got []string
	for _, r := range l.Rows {
		lag := output.Or(r.RegistryLag, "null")
		if r.LogEnd == nil {
			lag = "-"
		}
		got = append(got, fmt.Sprintf("%s/%d %s %s %s %s %s %s", r.Topic, r.Partition, output.Or(r.Registry, "null"), output.Or(r.InTopic, "null"), output.Or(r.LogEnd, "-"),
			lag, output.Or(r.TopicLag, "null"), output.Or(r.Owner, "none")))
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("lag:\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	d := asked(t, func(d groups.Description) bool { return len(d.Partitions) == 4 && d.Partitions[3].TopicLag != nil }, "groups", "describe", "g54")
	if r := d.Partitions[3]; *r.TopicLag != -20 || *r.Lag != -20 || output.Or(d.Partitions[1].Owner, "") != "c1-0" || output.Or(d.Partitions[0].Offset, "") != "9" {
		t.Errorf("describe: %+v", d.Partitions)
	}
}

// Field case 56: a name in both stores, and groups that only have offsets.
func TestCase56(t *testing.T) {
	st := takeLive(t)
	filled(t, st, "orders56", 100)
	committed(t, "registry", "mix orders56 0 10", "old orders56 0 20")
	committed(t, "topic", "mix orders56 0 90", "simple orders56 0 30")
	listed := map[string]string{}
	for _, g := range parse[[]groups.Summary](t, must(t, "", "groups", "list", "-o", "json")) {
		listed[g.Group] = fmt.Sprintf("%d %s", g.Offsets, output.Or(g.TopicOffsets, "null"))
	}
	for name, want := range map[string]string{"mix": "1 1", "old": "1 0", "simple": "0 1"} {
		if listed[name] != want {
			t.Errorf("%s is listed with %q offsets, want %q", name, listed[name], want)
		}
	}
	l := asked(t, knownEnds(1), "offsets", "lag", "mix")
	if r := l.Rows[0]; *r.RegistryLag != 90 || *r.TopicLag != 10 || l.Registry.Lag != 90 || l.InTopic.Lag != 10 {
		t.Errorf("%+v", l)
	}
	c := parse[transfer.Comparison](t, must(t, "", "offsets", "show", "mix", "-o", "json"))
	if r := c.Rows[0]; c.Differ != 1 || *r.Difference != 80 {
		t.Errorf("%+v", c)
	}
	d := asked(t, func(d groups.Description) bool { return len(d.Partitions) == 1 && d.Partitions[0].LogEnd != nil }, "groups", "describe", "simple")
	if r := d.Partitions[0]; d.State != groups.StateEmpty || *r.InTopic != 30 || *r.TopicLag != 70 || r.InRegistry != nil || *r.Offset != 30 || *r.Lag != 70 {
		t.Errorf("%+v", d)
	}
}

// A group in both stores is reset in both, and undone in both.
func TestResetInBothStores(t *testing.T) {
	st := takeLive(t)
	filled(t, st, "orders57", 10, 10)
	committed(t, "registry", "both orders57 0 4")
	committed(t, "topic", "both orders57 0 6", "both orders57 1 2")
	stand := func() string {
		t.Helper()
		var list []string
		for _, r := range parse[transfer.Comparison](t, must(t, "", "offsets", "show", "both", "-o", "json")).Rows {
			list = append(list, output.Or(r.Registry, "none")+"/"+output.Or(r.InTopic, "none"))
		}
		return strings.Join(list, " ")
	}
	known := func(p transfer.Plan) bool { return p.Rows[0].LogEnd != nil && p.Rows[1].LogEnd != nil }
	asked(t, known, "offsets", "reset", "both", "--shift-by", "-1")
	if got := stand(); got != "4/6 none/2" {
		t.Errorf("without --execute: %s", got)
	}
	must(t, "", "offsets", "reset", "both", "--shift-by", "-1", "--execute")
	if got := stand(); got != "5/5 1/1" { // from the larger of both
		t.Errorf("reset: %s", got)
	}
	must(t, "", "offsets", "undo", "both", "--execute")
	if got := stand(); got != "4/6 none/2" {
		t.Errorf("undone: %s", got)
	}
	if status, out, _ := askTold(t, "", "offsets", "reset", "both", "--to-offset", "11", "--execute"); status != cmdline.ExitFailed || !strings.Contains(out, "outside") || stand() != "4/6 none/2" {
		t.Errorf("outside of the log: status %d, %s: %s", status, out, stand())
	}
	file := filepath.Join(t.TempDir(), "saved")
	must(t, "", "offsets", "export", "both", "--format", "json", "--file", file)
	must(t, "", "offsets", "delete", "both", "--topic", "orders57:0")
	if got := stand(); got != "none/none none/2" {
		t.Errorf("deleted: %s", got)
	}
	must(t, "", "offsets", "import", file)
	if got := stand(); got != "4/6 none/2" {
		t.Errorf("imported: %s", got)
	}
	if _, err := os.Stat(file + ".part"); !os.IsNotExist(err) {
		t.Error("a part of the file is left", err)
	}
}

// A signal that ends a reset says what was done, and that it can be run again; nothing is
// left that an owner would obey later.
func TestResetInterrupted(t *testing.T) {
	st := takeLive(t)
	filled(t, st, "orders58", 10, 10)
	committed(t, "registry", "cut orders58 0 4", "cut orders58 1 4")
	paths := registry.Root("").Group("cut")
	clearAfter(t, st, paths.IDs())
	clearAfter(t, st, paths.Owners())
	session := keptAlive(t, st)
	p := registry.Partition{Topic: "orders58", Home: 1, Number: 1}
	plant(t, st, paths.Owner(p), "c1-0", session.Lease())
	plant(t, st, paths.ID("c1"), `{"version":1,"subscription":{"orders58":1},"pattern":"static","timestamp":"1"}`, session.Lease())
	asked(t, func(p transfer.Plan) bool { return p.Rows[0].LogEnd != nil && p.Rows[1].LogEnd != nil }, "offsets", "reset", "cut", "--to-earliest", "--clamp")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	go func() {
		for ctx.Err() == nil { // a watch that cannot begin in time ends
			for res := range st.WatchKey(ctx, paths.Reset(p), 1) {
				if len(res.Events) > 0 && !res.Events[0].Deleted {
					cancel()
				}
			}
		}
	}()
	var status int
	var out, errOut bytes.Buffer
	args := []string{"muster", "offsets", "reset", "cut", "--to-earliest", "--execute", "--wait", "50s", "--etcd-endpoints", live.daemon.EtcdEndpoints()[0]}
	for range 5 { // as askTold does
		out.Reset()
		errOut.Reset()
		if status = app.Run(ctx, args, strings.NewReader(""), &out, &errOut); !untold.MatchString(out.String()) {
			break
		}
	}
	if status != cmdline.ExitFailed || !strings.Contains(errOut.String(), "interrupted; the finished changes remain, and the command can be run again") || !strings.Contains(errOut.String(), " of 2 partitions were set") ||
		!strings.Contains(out.String(), "unanswered:c1-0") {
		t.Errorf("status %d, %s%s", status, out.String(), errOut.String())
	}
	if kv, _, err := registry.GetKey(t.Context(), st, paths.Reset(p)); err != nil || kv != nil {
		t.Errorf("the request is left: %v, %v", kv, err)
	}
	if got := must(t, "", "offsets", "export", "cut"); got != "/consumers/cut/offsets/orders58/1-0:0\n/consumers/cut/offsets/orders58/1-1:4\n" {
		t.Errorf("committed: %s", got)
	}
}
