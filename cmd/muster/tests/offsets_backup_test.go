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
	c.want(0, "topics alter __consumer_offsets --config muster.store=disk")
	c.until(func() (bool, string) {
		_, out := c.call("", "topics describe __consumer_offsets")
		return strings.Count(out, " disk ") >= 3 && !strings.Contains(out, " etcd "), out
	})
	file := filepath.Join(t.TempDir(), "hourly.backup")
	c.want(0, "registry backup "+file)
	c.want(1, "offsets import "+file+" --group records", "on the daemons' disks")
	c.want(0, "offsets import "+file+" --group both", "on the daemons' disks", "3 unchanged")
}

func TestABackupSaysThatOffsetsAreInKafka(t *testing.T) {
	f := newFront(t)
	for group, store := range map[string]string{"keys": "registry", "records": "topic"} {
		f.want(0, "offsets reset "+group+" --topic orders --to-offset 0 --execute --store "+store)
	}
	file := filepath.Join(t.TempDir(), "hourly.backup")
	f.want(0, "registry backup "+file)
	const gap = "cannot have the offsets that are committed to Kafka"
	f.want(1, "offsets import "+file+" --group records", "no offsets of group records", gap)

	f.want(0, "offsets delete keys --store registry")
	f.want(1, "offsets import "+file+" --group keys --group records", gap)
	f.want(0, "offsets import "+file+" --group keys", "2 offsets written", "restores only offsets", gap)
}
