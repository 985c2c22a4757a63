package txn

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets"
)

// offsetsWorld has the pending and the plain offsets of one group, beside a model that needs no log.
type offsetsWorld struct {
	*testing.T
	*rand.Rand
	memory  Memory
	account *Account
	now     time.Time
	pending *Offsets
	table   *offsets.Table
	records []offsets.Record

	last      int64 // offsets rise, so the largest is the one that arrived last
	numbers   [3]int32
	open      [3]map[offsets.Key]int64 // by producer
	committed map[offsets.Key]int64
}

func (w *offsetsWorld) load() {
	w.account.Close()
	records := w.records
	w.pending, w.table, w.records = NewOffsets(w.account), offsets.NewTable(100), nil
	w.apply(records)
	w.sync()
	w.pending.Loaded(w.now)
}

func (w *offsetsWorld) apply(records []offsets.Record) {
	for _, r := range records {
		if txnrecord.KeyType(r.Key) != txnrecord.KeyPending {
			w.table.Apply(int64(len(w.records)), r.Key, r.Value)
		} else if err := w.pending.Apply(int64(len(w.records)), r.Key, r.Value); err != nil {
			w.Fatal(err)
		}
		w.records = append(w.records, r)
	}
}

func (w *offsetsWorld) sync() {
	w.table.Committed(int64(len(w.records)))
	w.pending.Committed(int64(len(w.records)))
}

// fail applies records whose append then fails.
func (w *offsetsWorld) fail(records []offsets.Record) {
	n := len(w.records)
	w.apply(records)
	w.table.Revert(int64(n))
	w.pending.Revert(int64(n))
	w.records = w.records[:n]
}

func keyOf(p int32) offsets.Key { return offsets.Key{Group: "g", Topic: "t", Partition: p} }

func (w *offsetsWorld) commit(k offsets.Key) []offsets.Record {
	w.last++
	return []offsets.Record{{Key: offsets.AppendKey(nil, k), Value: offsets.AppendValue(nil, offsets.Value{Offset: w.last, Expiry: offsets.NoExpiry})}}
}

// check compares what a stable fetch reads with the model.
func (w *offsetsWorld) check(synced bool) {
	for p := range int32(3) {
		k := keyOf(p)
		open := slices.ContainsFunc(w.open[:], func(own map[offsets.Key]int64) bool { return own[k] > 0 })
		v, _ := w.table.Fetch("g", "t", uuid.Nil, p)
		if unstable := w.pending.Unstable(k); !unstable && (open || v.Offset != w.committed[k]) || unstable && synced && !open {
			w.Fatalf("violation: partition %d has offset %d, unstable %v; want %d, %v", p, v.Offset, unstable, w.committed[k], open)
		}
	}
}

func (w *offsetsWorld) end(producer int64) {
	m := partition.Marker{ProducerID: producer, Number: w.numbers[producer], Commit: w.IntN(3) > 0}
	late := Verified{producer, m.Number, w.now}
	for k, offset := range w.open[producer] {
		if m.Commit {
			w.committed[k] = max(w.committed[k], offset)
		}
	}
	clear(w.open[producer])
	w.numbers[producer]++
	switch records, _, _ := w.pending.End(m, w.now); w.IntN(3) {
	case 0:
		w.fail(records)
	case 1:
		w.apply(records[:w.IntN(len(records)+1)])
		w.load()
	}
	w.check(false)
	records, _, _ := w.pending.End(m, w.now)
	w.apply(records)
	w.check(false)
	for range w.IntN(4) { // other markers, a repeated one or a load come before a late commit
		w.now = w.now.Add(time.Duration(1+w.IntN(100)) * time.Second)
		w.pending.End(partition.Marker{ProducerID: 10 + w.Int64N(100)}, w.now)
		if w.IntN(5) == 0 {
			w.load()
		}
		w.pending.End(partition.Marker{ProducerID: producer, Number: m.Number - 1}, w.now)
	}
	if w.pending.Hold(w.commit(keyOf(0)), late) == nil {
		w.Fatal("violation: an offset is accepted after its marker")
	}
}

func (w *offsetsWorld) step() {
	switch producer, k := w.Int64N(3), keyOf(w.Int32N(3)); w.IntN(8) {
	case 0:
		w.apply(w.pending.Overtake(w.commit(k), k))
		w.committed[k] = w.last
	case 1:
		records, _, _ := w.pending.End(partition.Marker{ProducerID: producer, Number: w.numbers[producer] - 1}, w.now)
		w.apply(records)
	case 2, 3:
		w.end(producer)
	default:
		records := w.commit(k)
		if err := w.pending.Hold(records, Verified{producer, w.numbers[producer], w.now}); err != nil {
			w.Fatal("violation: ", err)
		}
		if w.IntN(5) == 0 {
			w.fail(records)
		} else {
			w.apply(records)
			w.open[producer][k] = w.last
		}
	}
	w.sync()
	w.check(true)
}

func TestRandomOffsets(t *testing.T) {
	for _, seed := range soak.Seeds(t, soak.Rounds(50, 1000)) {
		w := &offsetsWorld{T: t, Rand: rand.New(rand.NewPCG(seed, 0)), memory: Memory{Limit: 1 << 20}, now: time.UnixMilli(1e12),
			numbers: [3]int32{1, 1, 1}, open: [3]map[offsets.Key]int64{{}, {}, {}}, committed: map[offsets.Key]int64{}}
		w.account = &Account{Memory: &w.memory}
		w.load()
		for range 150 {
			w.step()
		}
		records, _ := w.pending.DropGroup("g")
		w.apply(records)
		w.sync()
		if w.pending.Has("g") || len(w.pending.producers) > 0 || w.memory.Used.Load() != 0 {
			t.Fatalf("violation: SEED=%d leaves %d bytes", seed, w.memory.Used.Load())
		}
	}
}
