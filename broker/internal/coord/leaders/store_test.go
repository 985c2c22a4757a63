package leaders_test

import (
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// moveTo changes the setting, and requires that all partitions follow.
func (w *world) moveTo(store string) {
	w.t.Helper()
	w.configure(registry.SettingStore, store)
	time.Sleep(5 * time.Second)
	w.wantStore(store)
}

func (w *world) wantStore(store string) {
	w.t.Helper()
	for p := range w.partitions {
		if state := w.state(p); state.InEtcd() != (store == registry.StoreEtcd) || w.leader(p).log(p) == nil {
			w.t.Fatalf("partition %d is not served from %s: %+v", p, store, state)
		}
	}
}

// offsetsOf returns the offsets of a partition's records from an offset on, and its end.
func (w *world) offsetsOf(p int32, from int64) (list []int64) {
	w.t.Helper()
	for log := w.leader(p).log(p); from < log.HighWatermark(); {
		records, next, err := read(log, from, 300)
		w.must(err)
		for _, r := range records {
			list = append(list, r.offset)
		}
		from = next
	}
	return append(list, from)
}

func (w *world) wantRecords(p int32, from int64, want ...int64) {
	w.t.Helper()
	if got := w.offsetsOf(p, from); !slices.Equal(got, want) {
		w.t.Fatalf("from offset %d, partition %d has the records and the end %v, want %v", from, p, got, want)
	}
}

func TestRecordsKeepTheirOffsetsInBothStores(t *testing.T) {
	inWorld(t, 1, 1, registry.StoreDisk, func(w *world) {
		for offset := range int64(3) {
			w.must(w.leader(0).commit("a", 2, offset, "")) // records 0 to 5
		}
		w.must(w.leader(0).commit("gone", 1, 1, ""))
		w.must(w.leader(0).deleteGroup("gone"))
		w.wantRecords(0, 5, 5, 6, 7, 8)

		w.moveTo(registry.StoreEtcd)
		w.wantRecords(0, 0, 4, 5, 7, 8)
		w.wantRecords(0, 6, 7, 8)
		w.kill(w.leader(0).id)
		time.Sleep(time.Second)
		w.must(w.leader(0).commit("a", 1, 3, ""))
		epoch := w.leader(0).log(0).LeaderEpoch()

		w.moveTo(registry.StoreDisk)
		w.wantRecords(0, 0, 5, 8, 9)
		n := w.leader(0)
		if _, end := n.log(0).EpochEnd(epoch - 1); end != 8 {
			t.Errorf("the epoch before the last record ends at %d, so a reader at 8 would go back", end)
		}
		if topic, _ := n.state.Snapshot().Topics.Get(offsetsTopic); !slices.Equal(topic.Partitions[0].Replicas, []int32{n.id}) || topic.Partitions[0].Home == n.id {
			t.Errorf("daemon %d leads %+v", n.id, topic.Partitions[0])
		}
		w.must(n.commit("a", 1, 4, ""))
		w.kill(n.id)
		w.start(n.id)
		time.Sleep(time.Second)
		w.wantRecords(0, 0, 5, 8, 9, 10)
		w.wantOffset(0, "a", 4)
	})
}

// The offsets of a batch and of a segment must differ by less than 2³¹.
func TestWideGaps(t *testing.T) {
	inWorld(t, 1, 1, registry.StoreEtcd, func(w *world) {
		const far = 10_000_000_000
		w.must(w.leader(0).commit("early", 1, 1, ""))
		w.write(registry.Put(coordkeys.Prefix(root, offsetsTopic, 0)+coordkeys.Last, []byte(strconv.Itoa(far)), 0))
		w.stop(w.leader(0).id)
		time.Sleep(time.Second)
		w.must(w.leader(0).commit("late", 1, 2, ""))
		for _, store := range []string{registry.StoreDisk, registry.StoreEtcd} {
			w.moveTo(store)
			w.wantRecords(0, 0, 0, far, far+1)
			w.wantOffset(0, "early", 1)
			w.wantOffset(0, "late", 2)
		}
	})
}

func TestReaderBehindTheTail(t *testing.T) {
	inWorld(t, 1, 1, registry.StoreEtcd, func(w *world) {
		n := w.leader(0)
		w.must(n.commit("gone", 1, 1, ""))
		w.must(n.commit("old", 1, 1, ""))
		w.must(n.deleteGroup("gone"))
		w.wantRecords(0, 0, 0, 1, 2, 3) // a reader at the end sees the tombstone
		want := map[offsets.Key]int64{{Group: "old", Topic: "t"}: 1}
		for round := range int64(3) {
			// Each is more than a transaction or the tail holds.
			w.must(n.commit("busy", 200, round, strings.Repeat("x", 8000)))
			for p := range int32(200) {
				want[offsets.Key{Group: "busy", Topic: "t", Partition: p}] = round
			}
			if got := w.readAll(0); !maps.Equal(got, want) {
				t.Fatalf("round %d: a new reader finds %v", round, got)
			}
		}
		if _, err := n.log(0).Read(n.log(0).End()+1, 1); !strings.Contains(err.Error(), kerr.OffsetOutOfRange.Message) {
			t.Errorf("a read beyond the end: %v", err)
		}
	})
}

func TestOffsetsByTime(t *testing.T) {
	inWorld(t, 1, 1, registry.StoreEtcd, func(w *world) {
		w.must(w.leader(0).commit("a", 1, 1, ""))
		w.stop(w.leader(0).id)
		time.Sleep(time.Minute)
		between := time.Now().UnixMilli()
		w.must(w.leader(0).commit("b", 1, 1, ""))
		log := w.leader(0).log(0)
		for ts, want := range map[int64]int64{0: 0, between: 1, between + 60_000: -1} {
			if at, ok, err := log.OffsetForTime(ts); err != nil || ok != (want >= 0) || ok && at.Offset != want {
				t.Errorf("at time %d: %+v, %v, %v; want offset %d", ts, at, ok, err, want)
			}
		}
		if at, ok, err := log.MaxTimestamp(); !ok || at.Offset != 1 || at.Epoch != log.LeaderEpoch() {
			t.Errorf("the latest record: %+v, %v, %v", at, ok, err)
		}
	})
}

// syncLarge forms a group whose record has at least a size, and returns the error of the sync.
func (w *world) syncLarge(group string, size int) error {
	n := w.leader(0)
	m := w.firstJoin(n, group)
	resp, err := n.groups.SyncGroup(&kmsg.SyncGroupRequest{Version: 2, Group: group, MemberID: m.id, Generation: m.generation,
		GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{MemberID: m.id, MemberAssignment: make([]byte, size)}}})(w.ctx)
	w.must(err)
	return kerr.ErrorForCode(resp.(*kmsg.SyncGroupResponse).ErrorCode)
}

func TestRecordTooLargeForEtcd(t *testing.T) {
	inWorld(t, 1, 1, registry.StoreDisk, func(w *world) {
		w.configure("max.message.bytes", "5000000")
		time.Sleep(time.Second)
		w.must(w.syncLarge("large", 1400<<10))
		w.configure(registry.SettingStore, registry.StoreEtcd)
		time.Sleep(memberSession / 2)
		w.wantStore(registry.StoreDisk)
		w.must(w.leader(0).commit("other", 1, 1, ""))

		time.Sleep(time.Minute) // the member expires
		w.wantStore(registry.StoreEtcd)
		w.must(w.syncLarge("largest", 1270<<10))
		w.wantError("the sync of a larger group", w.syncLarge("large", 1400<<10), kerr.UnknownServerError)
		w.must(w.leader(0).commit("other", 1, 2, ""))
	})
}

func TestManyAndNewPartitionsGetToEtcd(t *testing.T) {
	inWorld(t, 1, 130, registry.StoreEtcd, func(w *world) {
		_, err := registry.AddPartitions(w.ctx, w.etcd, root, offsetsTopic, 133, []int32{1, 2, 3})
		w.must(err)
		w.partitions = 133
		time.Sleep(5 * time.Second)
		w.wantStore(registry.StoreEtcd)
		w.stop(1)
		w.stop(2)
		time.Sleep(time.Second)
		w.wantCounts(map[int32]int{3: 133})
		// More partitions have records at once than a transaction compares.
		w.partitions = 130
		results := make(chan error)
		for p := range w.partitions {
			go func() { results <- w.node(3).commit(w.groupIn(p, 0), 3, 1, "") }()
		}
		for range w.partitions {
			if err := <-results; err != nil {
				t.Error(err)
			}
		}
	})
}

func TestPartitionsStayWithoutTheSetting(t *testing.T) {
	inEtcd(t, func(w *world) {
		_, err := registry.AlterTopicConfig(w.ctx, w.etcd, root, offsetsTopic, nil, []string{registry.SettingStore})
		w.must(err)
		w.kill(1)
		time.Sleep(time.Minute)
		w.wantStore(registry.StoreEtcd)
	})
}

// A switch that is still on its way must not take a partition from a daemon that has restarted.
func TestLateSwitchAfterARestart(t *testing.T) {
	inWorld(t, 1, 1, registry.StoreDisk, func(w *world) {
		id, held := w.leader(0).id, make(chan registry.Txn, 1)
		w.leader(0).link.holdSwitch.Store(&held)
		w.configure(registry.SettingStore, registry.StoreEtcd)
		late := <-held
		w.kill(id)
		w.start(id)
		w.node(id).link.full.Store(true) // so that no new move begins
		time.Sleep(time.Second)
		w.must(w.leader(0).commit("g", 1, 7, ""))
		_, err := w.etcd.Txn(w.ctx, late)
		w.must(err)
		w.node(id).link.full.Store(false)
		time.Sleep(5 * time.Second)
		w.wantStore(registry.StoreEtcd)
		w.wantOffset(0, "g", 7)
	})
}

// logsOnDisk returns the directories of all daemons' logs.
func (w *world) logsOnDisk() []string {
	found, err := filepath.Glob(filepath.Join(w.dir, "*", "logs", "*"))
	w.must(err)
	return found
}

// A daemon keeps the directory of a partition that is on another daemon's disk, without opening it.
func TestLogOfAFormerLeaderGoesWithTheNextMove(t *testing.T) {
	inWorld(t, 1, 1, registry.StoreDisk, func(w *world) {
		id, held := w.leader(0).id, make(chan registry.Txn, 1)
		w.must(w.leader(0).commit("g", 1, 7, ""))
		w.leader(0).link.holdSwitch.Store(&held)
		w.configure(registry.SettingStore, registry.StoreEtcd)
		late := <-held
		w.kill(id)
		_, err := w.etcd.Txn(w.ctx, late)
		w.must(err)
		time.Sleep(2 * sessionTimeout) // another daemon takes the partition
		w.moveTo(registry.StoreDisk)
		w.start(id)
		w.moveTo(registry.StoreEtcd)
		w.wantOffset(0, "g", 7)
		if left := w.logsOnDisk(); len(left) > 0 {
			t.Errorf("logs are left on disk: %q", left)
		}
	})
}

func TestFailedMoveToDiskLeavesNoLog(t *testing.T) {
	inWorld(t, 1, 1, registry.StoreEtcd, func(w *world) {
		n, held := w.leader(0), make(chan registry.Txn, 1)
		w.must(n.commit("g", 1, 7, ""))
		n.link.holdSwitch.Store(&held)
		w.configure(registry.SettingStore, registry.StoreDisk)
		<-held
		n.link.holdSwitch.Store(nil)
		w.configure(registry.SettingStore, registry.StoreEtcd)
		w.refuse(n, true) // another daemon takes the partition
		time.Sleep(time.Second)
		if len(w.logsOnDisk()) != 1 {
			t.Error("the log is gone before the result of the switch is known")
		}
		time.Sleep(time.Minute)
		w.wantStore(registry.StoreEtcd)
		w.wantOffset(0, "g", 7)
		if left := w.logsOnDisk(); len(left) > 0 {
			t.Errorf("logs are left on disk: %q", left)
		}
	})
}
