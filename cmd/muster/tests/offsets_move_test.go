//go:build integration

package tests

import (
	"os"
	"strings"
	"testing"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// offsetsSay runs an offsets command on the live daemon and checks its status and outputs.
func offsetsSay(t *testing.T, status int, stdin, command string, parts ...string) string {
	t.Helper()
	got, out, stderr := askTold(t, stdin, strings.Fields("offsets "+command)...)
	if got != status {
		t.Errorf("%s: status %d, want %d: %s%s", command, got, status, stderr, out)
	}
	says(t, stderr+out, parts...)
	return out
}

func TestImportComparesWithTheLog(t *testing.T) {
	filled(t, takeLive(t), "short", 5, 5)
	t.Cleanup(func() { groupGone(t, "past") })
	const file = "/consumers/past/offsets/short/0:100\n/consumers/past/offsets/short/1:5\n"
	for _, flags := range []string{"--dry-run", "--store registry", "--store topic"} {
		offsetsSay(t, 1, file, "import - "+flags, "line 1", "100 is outside of the log, 0 to 5", "--out-of-range")
	}
	offsetsSay(t, 1, "/consumers/past/offsets/unmade/0:1\n", "import - --create-missing", "outside of the log")
	offsetsSay(t, 1, "/consumers/past/offsets/unmade/0:0\n", "import -", "does not exist", "--create-missing")
	offsetsSay(t, 1, "", "show past", "nothing is committed")

	offsetsSay(t, 0, file, "import - --out-of-range keep", "outside of the log", "2 offsets written")
	toKafka := "export past --store registry --kafka " + live.daemon.Address()
	offsetsSay(t, 1, "", toKafka, "outside of the log", "--out-of-range")
	offsetsSay(t, 0, "", toKafka+" --clamp --dry-run", "clamped", "2 offsets would be written")

	offsetsSay(t, 0, "", "reset past --to-offset 2 --execute")
	offsetsSay(t, 1, "", "undo past --execute", "100 is outside of the log", "--out-of-range")
	offsetsSay(t, 0, "", "export past", "1-0:2\n", "1-1:2\n")
	offsetsSay(t, 0, "", "undo past --execute --out-of-range earliest")
	offsetsSay(t, 0, "", "export past", "1-0:0\n", "1-1:5\n")
}

func TestOffsetFilesAsArgumentsOrFlags(t *testing.T) {
	filled(t, live.store, "saved", 5)
	committed(t, "registry", "saver saved 0 3", "saver.txt saved 0 4")
	t.Chdir(t.TempDir())
	offsetsSay(t, 0, "", "export saver saver.txt", ":3\n", ":4\n")
	offsetsSay(t, 1, "", "export saver svaer", "nothing is committed", "--file")
	offsetsSay(t, 0, "", "export saver out.txt", "wrote 1 offset")
	offsetsSay(t, 1, "", "export saver.txt out.txt", "exists", "--file")
	offsetsSay(t, 0, "", "import --file out.txt", "1 unchanged")
	offsetsSay(t, 1, "", "import -", "no offsets")
	offsetsSay(t, 0, `{"version":1,"offsets":[]}`, "import -", "no offsets") // complete, unlike an empty file
	offsetsSay(t, 2, "", "export saver -o yaml", "-o json")
	offsetsSay(t, 0, "", "export saver --file dry.txt --dry-run", "would write 1 offset")
	write(t, "out.txt", "") // as mktemp leaves it
	offsetsSay(t, 0, "", "export saver out.txt", "wrote 1 offset")
	if files, _ := os.ReadDir("."); len(files) != 1 {
		t.Errorf("files: %v", files)
	}
}

func TestImportGoesToTheStoreInUse(t *testing.T) {
	st := takeLive(t)
	filled(t, st, "routed", 5)
	committed(t, "registry", "in-registry routed 0 1", "in-both routed 0 1", "moved routed 0 1")
	committed(t, "topic", "in-topic routed 0 1", "in-both routed 0 1")
	plant(t, st, registry.Root("").Group("moved").Migration(), `{"version":1,"phase":"topic"}`, 0)
	for _, c := range []struct{ group, store, flags, stored, note string }{
		{"in-registry", "", "", "3,none", ""},
		{"in-registry", "topic", "", "3,3", "--store registry"},
		{"in-topic", "", "", "none,3", "go to the topic"},
		{"in-topic", "", "--store registry", "3,3", ""},
		{"in-both", "", "", "3,1", "--store both"},
		{"moved", "", "", "1,3", "go to the topic"},
		{"moved", "registry", "", "3,3", "--store topic"},
	} {
		file := "TOPIC,PARTITION,OFFSET,STORE\nrouted,0,3," + c.store
		status, _, stderr := ask(t, file, strings.Fields("offsets import - --group "+c.group+" "+c.flags)...)
		if status != 0 || !strings.Contains(stderr, c.note) || c.note == "" && strings.Contains(stderr, c.group) {
			t.Errorf("%+v: status %d, %s", c, status, stderr)
		}
		offsetsSay(t, 0, "", "show -o csv "+c.group, "routed,0,1,"+c.stored+",")
	}
	offsetsSay(t, 0, "", "lag moved", "the effective lag is that in the topic")
}

func TestImportReadsOurOutputs(t *testing.T) {
	filled(t, takeLive(t), "-cells", 5, 5)
	t.Cleanup(func() { groupGone(t, "=1+1") })
	offsetsSay(t, 0, `{"version":1,"offsets":[{"group":"=1+1","topic":"-cells","partition":0,"store":"topic","offset":3,"metadata":"=SUM(1,2)"},
		{"group":"=1+1","topic":"-cells","partition":1,"offset":2}]}`, "import -")
	want := offsetsSay(t, 0, "", "export =1+1 --format json")
	for _, command := range []string{"show =1+1 -o csv", "show =1+1 -o json", "lag =1+1 -o json"} {
		file := offsetsSay(t, 0, "", command)
		offsetsSay(t, 0, file, "reset =1+1 --from-file -")
		offsetsSay(t, 0, "", "delete =1+1")
		offsetsSay(t, 0, file, "import - --group =1+1")
		offsetsSay(t, 0, "", "export =1+1 --format json", want)
	}
}

func TestResetSaysWhatItUnderstood(t *testing.T) {
	filled(t, takeLive(t), "timed", 5)
	t.Cleanup(func() { groupGone(t, "shpo") })
	offsetsSay(t, 0, "", "reset shpo --topic timed --to-time 4102444800 --execute",
		"no such group yet", "2100-01-01T00:00:00Z", "\n[1] no record is at or after that time")
	offsetsSay(t, 0, "", "reset shpo --to-earliest --dry-run", "nothing was changed")
	offsetsSay(t, 2, "", "reset shpo --to-earliest --dry-run --execute", "want one of")
	offsetsSay(t, 2, "", "undo shpo --dry-run --execute", "want one of")
	offsetsSay(t, 0, "", "export shpo", ":5\n")
	offsetsSay(t, 0, "", "reset shpo --to-time 1969-12-31T23:59:59.999Z -o json", `"after": 0`)
}

func TestOffsetsWhileABrokerIsDown(t *testing.T) {
	p := newMigrationStage(t)
	rec, err := registry.CreateTopic(t.Context(), p.st, "", registry.TopicSpec{Name: registry.OffsetsTopic, Partitions: 2, ReplicationFactor: 1}, []int32{1, 2})
	if err != nil {
		t.Fatal(err)
	}
	near, far := "a", "b"
	if rec.Partitions[offsets.PartitionOf(near, 2)][0] == 2 {
		near, far = far, near
	}
	p.ends(0, "topics create later --partitions 1")
	awaitTopic(t, p.st, "", "later", 1) // so the daemon knows the earlier topic too
	p.imports("topic", "/consumers/"+near+"/offsets/orders/0:4\n")
	p.sets(far, "orders", 0, "3")
	for command, status := range map[string]int{"show": 1, "lag": 1, "migrate status": 0} {
		out := atDefaultEndpoint(p.ends(status, "offsets "+command+" "+far))
		says(t, out, "broker 2 ", " 3 ", "unknown")
		if strings.Count(out, "unknown") < 3 || strings.Contains(out, "etcd") || strings.Contains(out, "nothing") {
			t.Errorf("%s:\n%s", command, out)
		}
	}
	says(t, p.ends(1, "offsets show -o json "+far), `"differ": null`, `"topic_error"`)
	says(t, p.ends(0, "offsets export "+far), ":3\n") // it uses the registry
	says(t, p.ends(1, "offsets export"), ":3\n", ":4\n", "broker 2 ")

	t.Chdir(t.TempDir())
	write(t, "one", far+",orders,0,0")
	says(t, p.ends(0, "offsets import one"), "cannot tell", "broker 2 ", "1 kept")
	write(t, "backup", "complete")
	for _, format := range []string{"lines", "json"} {
		says(t, p.ends(1, "offsets export --file backup --format "+format), "2 offsets to backup.partial")
		says(t, p.ends(1, "offsets import backup.partial"), "incomplete")
	}
	if data, _ := os.ReadFile("backup"); string(data) != "complete" {
		t.Errorf("the earlier export was replaced by %q", data)
	}
}
