//go:build integration

package tests

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/registry"
)

func TestOneGroupComesBackFromABackup(t *testing.T) {
	parallel(t)
	c := startTrio(t, func(*broker.Config) {})
	for range 3 {
		c.produce()
	}
	c.want(0, "topics create refunds")
	for group, store := range map[string]string{"keys": "registry", "records": "topic", "both": "both", "migrated": "registry"} {
		c.want(0, "offsets reset "+group+" --topic orders --topic refunds --to-latest --execute --store "+store)
	}
	c.want(0, "offsets migrate advance migrated", "dual")
	c.want(0, "offsets migrate advance migrated", "topic")
	c.want(0, "offsets reset migrated --topic orders --to-earliest --execute") // the registry keeps larger offsets
	c.want(0, "topics alter __consumer_offsets --config muster.store=etcd")
	c.until(func() (bool, string) {
		_, out := c.call("", "topics describe __consumer_offsets")
		return strings.Contains(out, "3 partitions in etcd"), out
	})
	file := filepath.Join(t.TempDir(), "hourly.backup")
	c.want(0, "registry backup "+file)

	export := func(group, store string) string {
		return c.want(0, "offsets export "+group+" --format json --store "+store)
	}
	for group, store := range map[string]string{"keys": "registry", "records": "topic", "both": "both", "migrated": "topic"} {
		before := export(group, store)
		c.want(0, "groups delete "+group, "muster offsets import FILE.backup --group "+group)
		c.want(0, "offsets import "+file+" --dry-run --group "+group, "would be written")
		c.want(1, "offsets export "+group)
		c.want(0, "offsets import "+file+" --group "+group, "restores only offsets")
		if after := export(group, "both"); after != before {
			t.Errorf("group %s has %s, want %s", group, after, before)
		}
	}
	c.want(2, "offsets import "+file, "--group")
	c.want(1, "offsets import "+file+" --group kyes", "no offsets of group kyes", "both, keys, migrated, records")
	c.want(1, "offsets reset keys --from-file "+file, "only muster offsets import")

	c.produce()
	c.want(0, "offsets reset keys --topic orders --to-latest --execute")
	c.want(0, "offsets import "+file+" --group keys", "3 kept")
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for form, saved := range asEditorsSave(string(text)) {
		if status, out := c.call(saved, "offsets import - --group keys --backwards --dry-run"); status != 0 || !strings.Contains(out, "3 offsets would be written") {
			t.Errorf("%s: %s", form, out)
		}
	}

	c.raiseEpoch("orders", 1)
	c.want(0, "topics delete refunds")
	c.until(func() (bool, string) {
		status, out := c.call("", "topics create refunds")
		return status == 0, out
	})
	c.want(1, "offsets import "+file+" --group keys --backwards", "topic refunds has another id")
	c.want(0, "offsets import "+file+" --group keys --backwards --skip-missing", "3 offsets written", "the leader epoch of orders:1 has risen")
}

func (c *trio) raiseEpoch(topic string, partition int32) {
	c.t.Helper()
	d := c.daemons[0]
	kv, _, err := registry.GetKey(c.t.Context(), d.Registry(), d.Config.Root.PartitionState(topic, partition))
	if err != nil || kv == nil {
		c.t.Fatal(kv, err)
	}
	_, _, state, _, _ := d.Config.Root.ParsePartitionState(*kv)
	state.LeaderEpoch++
	value, _ := state.EncodeOver(kv.Value)
	plant(c.t, d.Registry(), kv.Key, string(value), 0)
}

func TestABackupSaysThatOffsetsAreOnDisk(t *testing.T) {
	parallel(t)
	c := startTrio(t, func(*broker.Config) {})
	c.want(0, "offsets reset records --topic orders --to-latest --execute --store topic")
	c.want(0, "offsets reset both --topic orders --to-latest --execute --store both")
	c.want(0, "offsets reset keys --topic orders --to-latest --execute --store registry")
	c.want(0, "topics alter __consumer_offsets --config muster.store=disk")
	c.until(func() (bool, string) {
		_, out := c.call("", "topics describe __consumer_offsets")
		return strings.Count(out, " disk ") >= 3 && !strings.Contains(out, " etcd "), out
	})
	file := filepath.Join(t.TempDir(), "hourly.backup")
	c.want(0, "registry backup "+file)
	c.want(1, "offsets import "+file+" --group records", "on the daemons' disks")
	c.want(0, "offsets import "+file+" --group both", "on the daemons' disks", "3 unchanged")
	if out := c.want(1, "offsets import "+file+" --group kyes", "it has those of both, keys"); strings.Contains(out, "cannot have") {
		t.Errorf("a misspelt group is blamed on the disks: %s", out)
	}
	if out := c.want(0, "offsets import "+file+" --group keys", "3 unchanged"); strings.Contains(out, "disks") {
		t.Errorf("a group of the registry is warned of the disks: %s", out)
	}
}

func TestABackupSaysThatOffsetsAreInKafka(t *testing.T) {
	f := newFront(t)
	for group, store := range map[string]string{"keys": "registry", "records": "topic", "both": "both"} {
		f.want(0, "offsets reset "+group+" --topic orders --to-offset 0 --execute --store "+store)
	}
	file := filepath.Join(t.TempDir(), "hourly.backup")
	f.want(0, "registry backup "+file)
	const gap = "cannot have the offsets that are committed to Kafka"
	f.want(1, "offsets import "+file+" --group records", "no offsets of group records", gap)

	f.want(0, "offsets delete keys --store registry")
	f.want(1, "offsets import "+file+" --group keys --group records", gap)
	f.want(0, "offsets import "+file+" --group keys", "2 offsets written", "restores only offsets")
	f.want(0, "offsets import "+file+" --group both", "2 unchanged", gap)
}

func TestCheckpointsComeBackWithoutALog(t *testing.T) {
	f := newFront(t)
	checkpointsComeBack(t, f.want)
	d, _ := startDaemon(t, daemonConfig(t))
	checkpointsComeBack(t, func(status int, args string, parts ...string) string {
		t.Helper()
		got, stdout, stderr := call(t, strings.Fields(args+" --etcd-endpoints "+d.EtcdEndpoints()[0])...)
		if got != status {
			t.Fatalf("%s: status %d, want %d: %s%s", args, got, status, stdout, stderr)
		}
		says(t, stdout+stderr, parts...)
		return stdout + stderr
	})
}

func checkpointsComeBack(t *testing.T, want func(status int, args string, parts ...string) string) {
	dir := t.TempDir() + "/"
	want(0, "topics create shards --no-log --partitions 2")
	want(0, "offsets reset crawl --topic shards --to-offset 77 --execute")
	want(0, "registry backup "+dir+"backup")
	want(0, "offsets export crawl --format json --file "+dir+"json")
	want(0, "offsets export crawl --file "+dir+"lines", "only --format json")
	for _, source := range []string{"backup", "json"} {
		restore := "offsets import " + dir + source + " --group crawl"
		for _, flags := range []string{"", " --out-of-range nearest", " --to-earliest"} {
			want(0, "topics delete shards")
			want(0, restore+" --create-missing"+flags, "topic shards created with 2 partitions and no log", "2 offsets written")
			want(0, "offsets export crawl", "0:77", "1:77")
			want(0, "topics describe shards", "no log")
		}
		want(0, restore, "2 unchanged")
		want(0, restore+" --to-earliest", "--to-earliest does not change the checkpoints of shards")
	}
	want(0, "offsets reset crawl --topic shards --to-offset 99 --execute")
	if out := want(0, "offsets import "+dir+"lines", "2 kept"); strings.Contains(out, "records") {
		t.Errorf("checkpoints count no records: %s", out)
	}

	want(0, "topics delete shards")
	want(1, "offsets import "+dir+"lines --create-missing", "--no-log")
	want(0, "topics create shards --partitions 2")
	for _, source := range []string{"backup", "json"} {
		want(1, "offsets import "+dir+source+" --group crawl --clamp", "checkpoints", "--no-log")
	}
}

func TestABackupsOffsetsOfALogAreNoCheckpoints(t *testing.T) {
	parallel(t)
	c := startTrio(t, func(*broker.Config) {})
	c.produce()
	c.want(0, "offsets reset keys --topic orders --to-latest --execute")
	file := filepath.Join(t.TempDir(), "hourly.backup")
	c.want(0, "registry backup "+file)
	c.want(0, "topics delete orders")
	c.until(func() (bool, string) {
		status, out := c.call("", "topics create orders --no-log --partitions 3")
		return status == 0, out
	})
	c.want(1, "offsets import "+file+" --group keys --to-earliest", "topic orders has no log now")
}
