//go:build integration

package tests

import (
	"maps"
	"strings"
	"testing"

	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/testkit/daemontest"
)

// Wrong use is status 2 with one line that says what is wrong; a daemon that
// cannot start is status 1.
func TestExitStatus(t *testing.T) {
	parallel(t)
	for _, c := range []struct {
		args   string
		status int
		says   string
	}{
		{"nosuch", 2, `no command "nosuch"`},
		{"topics nosuch", 2, `no command "nosuch"`},
		{"topics create", 2, "want one argument, the topic's name"},
		{"topics create a b", 2, "want one argument"},
		{"topics create a --partitions 0", 2, "--partitions 0: want 1 to 20000"},
		{"topics create a --partitions x", 2, "partitions"},
		{"topics create a --replication-factor 3 --etcd-endpoints http://" + daemontest.Address(t), 2, "replication factor above 1"},
		{"topics list --nosuch", 2, "nosuch"},
		{"topics list -o xml", 2, `--output "xml": want table, wide, json or yaml`},
		{"topics list --etcd-endpoints http://127.0.0.1:1", 1, "no etcd at http://127.0.0.1:1"},
		{"produce", 2, "want one topic"},
		{"consume --group g --topic t --format %q", 2, "unknown token %q"},
		{"consume --group g --topic t --set fetch.size=1", 2, "unknown setting"},
		{"consume --group g --topic t --set auto.commit.interval.ms=x", 2, "number of milliseconds"},
		{"consume --group g", 2, "want either --topic"},
		{"consume --group g --topic t --include t", 2, "want either --topic"},
		{"consume --group g --exclude t --streams 0", 2, "--streams"},
		{"consume --group g --topic t --set auto.commit.enable=no", 2, "true or false"},
		{"consume --group g --topic t --set num.streams=0", 2, "want a number from 1"},
		{"consume --group g --include a( --etcd-endpoints http://127.0.0.1:1", 2, "invalid topic filter"},
		{"consume --group g --topic t --strategy best --etcd-endpoints http://127.0.0.1:1", 2, `"best": want range`},
		{"consume --group g --topic t --set auto.offset.reset=first --etcd-endpoints http://127.0.0.1:1", 2, `"first": want largest`},
		{"run --group g --topic t --strategy best --etcd-endpoints http://127.0.0.1:1 -- true", 2, `"best": want range`},
		{"run --group g --topic t --on-exit wait --etcd-endpoints http://127.0.0.1:1 -- true", 2, `on exit "wait"`},
		{"groups describe g --registry-root kc", 2, "--registry-root"},
		{"offsets reset g", 2, "want one of --to-earliest"},
		{"offsets reset g --to-latest --to-offset 4", 2, "want one of --to-earliest"},
		{"offsets reset g --to-offset -4", 2, "--to-offset"},
		{"offsets reset g --to-time noon", 2, "--to-time"},
		{"offsets reset g --to-latest --topic t:x", 2, "TOPIC:PARTITION"},
		{"offsets reset g --to-latest --store nosuch", 2, `store "nosuch"`},
		{"offsets reset g --from-file /nonexistent", 1, "/nonexistent"},
		{"offsets show", 2, "the group's name"},
		{"offsets import", 2, "want one of a file"},
		{"offsets import f --zookeeper a:1", 2, "want one of a file"},
		{"offsets import --zookeeper a:x", 2, "--zookeeper"},
		{"offsets import f --skip-missing --create-missing", 2, "want one of --skip-missing"},
		{"offsets export --format csv", 2, `--format "csv"`},
		{"offsets export --store both", 2, "--format json"},
		{"groups list --log-level loud", 2, "--log-level"},
		{"server --nosuch", 1, "nosuch"},
		{"server --broker-id x", 1, "broker-id"},
		{"server --listen nowhere:port", 1, "--listen"},
		{"server surplus", 1, `unexpected argument "surplus"`},
		{"server --config /nonexistent", 1, "--config"},
	} {
		status, _, stderr := spawn(t, "", strings.Fields(c.args)...)
		if status != c.status || !strings.Contains(stderr, c.says) {
			t.Errorf("%s: status %d, want %d; stderr %q, want %q", c.args, status, c.status, stderr, c.says)
		}
		if strings.Count(strings.TrimRight(stderr, "\n"), "\n") > 0 {
			t.Errorf("%s: more than a line: %q", c.args, stderr)
		}
	}
}

// Settings for topics come one by one or with commas, which a value may have itself.
func TestTopicDefaultsFlag(t *testing.T) {
	got, err := settings.TopicDefaults([]string{"segment.bytes=5, cleanup.policy=compact,delete,segment.ms=6", "segment.ms=7"})
	want := map[string]string{"segment.bytes": "5", "cleanup.policy": "compact,delete", "segment.ms": "7"}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("%v, %v", got, err)
	}
	for _, text := range []string{"x", "=1", "a=1,=2", ""} {
		if got, err := settings.TopicDefaults([]string{text}); err == nil {
			t.Errorf("%q gave %v", text, got)
		}
	}
}

func TestConfigFile(t *testing.T) {
	file := t.TempDir() + "/muster.conf"
	for content, says := range map[string]string{
		"broker.id=-4\n":                    "--broker-id -4",
		"# nothing\n\nnum_partitions = 0\n": "--num-partitions 0",
		"broker.id=1\nnosuch=1\n":           `line 2: unknown setting "nosuch"`,
		"broker.id\n":                       `line 1: broker.id="": want a whole number`,
		"broker-id=x\n":                     "line 1: broker-id",
		"topic-config=segment.bytes=2000000\ntopic.config=retention.hours=2\n": `"retention.hours": no such setting`,
		"topic-config=retention\n": `--topic-config "retention": want NAME=VALUE`,
	} {
		write(t, file, content)
		if status, _, stderr := call(t, "server", "--config", file); status != 1 || !strings.Contains(stderr, says) {
			t.Errorf("%q: status %d, %q", content, status, stderr)
		}
	}
	// The command line wins over the file.
	write(t, file, "broker.id=-4\n")
	if _, _, stderr := call(t, "server", "--config", file, "--broker-id", "-5"); !strings.Contains(stderr, "--broker-id -5") {
		t.Error(stderr)
	}
	t.Setenv("MUSTER_BROKER_ID", "-6")
	if _, _, stderr := call(t, "server", "--config", file); !strings.Contains(stderr, "--broker-id -6") {
		t.Error(stderr)
	}
}
