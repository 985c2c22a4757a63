package leaders_test

import (
	"bytes"
	"maps"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// lastTombstone requires that partition 0 ends with a tombstone, and returns it.
func (w *world) lastTombstone(when string) record {
	w.t.Helper()
	log := w.leader(0).log(0)
	end := log.HighWatermark()
	if all := w.offsetsOf(0, 0); len(all) < 2 || all[len(all)-2] != end-1 {
		w.t.Fatalf("%s, a new reader gets the records and the end %v", when, all)
	}
	records, _, err := read(log, end-1, 1)
	if err != nil || len(records) != 1 || records[0].value != nil {
		w.t.Fatalf("%s, the record before the end is %+v: %v", when, records, err)
	}
	if got := w.readAll(0); !maps.Equal(got, map[offsets.Key]int64{{Group: "stays", Topic: "t"}: 1}) {
		w.t.Fatalf("%s, a new reader finds %v", when, got)
	}
	return records[0]
}

func (w *world) endWithTombstone() {
	w.must(w.leader(0).commit("stays", 1, 1, ""))
	w.must(w.leader(0).commit("gone", 1, 1, ""))
	w.must(w.leader(0).deleteGroup("gone"))
}

func (w *world) restartLeader() {
	id := w.leader(0).id
	w.kill(id)
	w.start(id)
	time.Sleep(2 * time.Second)
}

func TestLastTombstoneIsAlwaysServed(t *testing.T) {
	inWorld(t, 1, 1, registry.StoreEtcd, func(w *world) {
		w.endWithTombstone()
		want := w.lastTombstone("at first")
		check := func(when string) {
			if got := w.lastTombstone(when); got.offset != want.offset || !bytes.Equal(got.key, want.key) {
				t.Fatalf("%s, the last record is %+v, want %+v", when, got, want)
			}
		}
		w.restartLeader()
		check("after a change of leader")
		w.moveTo(registry.StoreDisk)
		check("on disk")
		w.moveTo(registry.StoreEtcd)
		check("back in etcd")
	})
}

// Older versions keep only the offset of the last tombstone, and ignore the key of an earlier one.
func TestLostLastTombstoneIsReplaced(t *testing.T) {
	key := coordkeys.Prefix(root, offsetsTopic, 0) + ".tombstone"
	stale := coordkeys.Record{Key: offsets.AppendKey(nil, offsets.Key{Group: "stays", Topic: "t"})}
	for _, op := range []registry.Op{registry.Delete(key), registry.Put(key, stale.Encode(), 0)} {
		inWorld(t, 1, 1, registry.StoreEtcd, func(w *world) {
			w.endWithTombstone()
			w.write(op)
			w.restartLeader()
			w.lastTombstone("in etcd")
			w.moveTo(registry.StoreDisk)
			w.lastTombstone("on disk")
		})
	}
}

func TestLastTombstoneOutlivesCompaction(t *testing.T) {
	inWorld(t, 1, 1, registry.StoreDisk, func(w *world) {
		w.endWithTombstone()
		want := w.lastTombstone("at first")
		w.compactLog(true)
		if got := w.lastTombstone("after compaction"); got.offset != want.offset {
			t.Errorf("the last record is %+v, want %+v", got, want)
		}
	})
}

func TestLogOnDiskGetsALastRecord(t *testing.T) {
	inWorld(t, 1, 1, registry.StoreDisk, func(w *world) {
		w.endWithTombstone()
		w.compactLog(false)
		w.restartLeader()
		w.lastTombstone("after the compaction of an older version")
	})
}

// compactLog compacts all of partition 0 on disk, twice so that its tombstones are due.
func (w *world) compactLog(keepLast bool) {
	log := w.leader(0).log(0).(*partition.Local)
	w.must(log.Roll())
	for range 2 {
		_, err := log.Compact(w.ctx, storage.CompactOptions{Now: time.Now().UnixMilli(), KeepLast: keepLast})
		w.must(err)
		time.Sleep(time.Second)
	}
	if dirt, err := log.Dirt(); err != nil || dirt.TombstonesDue != 0 {
		w.t.Errorf("the log would be compacted again and again: %+v, %v", dirt, err)
	}
}
