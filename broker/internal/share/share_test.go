package share

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/grouprecord"
	"github.com/muster-io/muster/internal/kafka/private"
)

func ack(first, last int64, types ...int8) Acknowledgement {
	return Acknowledgement{FirstOffset: first, LastOffset: last, AcknowledgeTypes: types}
}

// newBench returns a world with Kafka's settings, whose log has batches of the given sizes.
func newBench(t *testing.T, batches ...int64) *world {
	w := newWorld(t, 0)
	w.settings = Settings{LockDuration: 30 * time.Second, DeliveryLimit: 5, MaxLocks: 2000}
	for _, n := range batches {
		w.log.add(n, false)
	}
	return w
}

// take acquires all that it can for the first holder, and returns ranges such as "0-7#2".
func (w *world) take() string {
	ranges, _ := w.log.acquire(w.window, w.holders[0], Want{Records: 1e6, BatchSize: 1e6}, &w.settings, w.now)
	var words []string
	for _, r := range ranges {
		words = append(words, fmt.Sprintf("%d-%d#%d", r.FirstOffset, r.LastOffset, r.DeliveryCount))
	}
	return strings.Join(words, " ")
}

// send stores acknowledgements of the first holder.
func (w *world) send(acks ...Acknowledgement) error {
	if err := CheckAcknowledgements(acks, true); err != nil {
		return err
	}
	c, err := w.window.Acknowledge(w.holders[0], acks, &w.settings, w.now)
	if c != nil {
		w.commit(w.table.Write(testKey(), c, w.now))
		w.window.Settle(c, true, w.now)
	}
	return err
}

func (w *world) mustSend(acks ...Acknowledgement) {
	w.Helper()
	if err := w.send(acks...); err != nil {
		w.Fatal(err)
	}
}

func (w *world) wantTake(want ...string) {
	w.Helper()
	for _, want := range want {
		if got := w.take(); got != want {
			w.Fatalf("acquired %q, want %q", got, want)
		}
	}
}

func (w *world) describe() private.SharePartition {
	s, _ := w.table.Get(testKey())
	p := s.Summary(&w.log, w.log.end, private.MaxDeadLetters).SharePartition
	w.window.Describe(&p, &w.settings)
	return p
}

func TestRefusedAcknowledgementsChangeNothing(t *testing.T) {
	w := newBench(t, 10)
	w.take()
	for want, all := range map[error][]Acknowledgement{
		kerr.InvalidRequest: {ack(5, 4, Accept), ack(1, 4, Accept), ack(3, 4), ack(3, 5, Accept, Accept), ack(3, 3, 5), ack(3, 3, -1),
			ack(3, 10, Accept), ack(3, math.MaxInt64, Accept), ack(math.MinInt64, math.MaxInt64, Accept)},
		kerr.InvalidRecordState: {ack(2, 3, Accept), ack(3, 3, Renew)},
	} {
		for _, a := range all {
			if err := w.send(ack(0, 2, Accept), a); !errors.Is(err, want) || w.describe().InFlight != 10 {
				t.Errorf("%v: %v with %d records in flight, want %v", a, err, w.describe().InFlight, want)
			}
		}
	}
	if err := CheckAcknowledgements([]Acknowledgement{ack(0, 0, Renew)}, false); !errors.Is(err, kerr.InvalidRequest) {
		t.Errorf("a renewal without IsRenewAck: %v", err)
	}
}

func TestFailingRecordsComeInSmallerPortions(t *testing.T) {
	w := newBench(t, 8)
	for _, round := range [][]string{{"0-7#1"}, {"0-7#2"}, {"0-7#3"}, {"0-3#4", "4-7#4"}} {
		w.wantTake(round...)
		w.mustSend(ack(2, 7, Release))
		if len(round) == 1 {
			w.mustSend(ack(0, 1, Release))
		}
	}
	w.log.add(2, false)
	w.wantTake("2-2#5", "3-3#5")

	w = newBench(t, 2)
	for range 3 {
		w.take()
		w.mustSend(ack(1, 1, Release))
	}
	w.mustSend(ack(0, 0, Release))
	w.wantTake("0-0#2", "1-1#4")
}

func TestPatience(t *testing.T) {
	w := newBench(t, 2000)
	w.take()
	for _, c := range []struct {
		holder    int
		logEnd    int64
		age, want time.Duration
	}{{0, 2000, 0, time.Minute}, {1, 2001, 0, time.Minute}, {0, 2001, 0, minPatience}, {0, 2001, time.Second, time.Second}} {
		if got := w.window.Patience(w.holders[c.holder], time.Minute, c.logEnd, &w.settings, w.now.Add(c.age)); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestDescription(t *testing.T) {
	w := newBench(t, 100, 5)
	w.settings.MaxLocks = 100
	w.now = w.now.Add(time.Minute)
	full := w.now.UnixMilli()
	w.take()
	w.now = w.now.Add(time.Second)
	w.mustSend(ack(1, 2, Release), ack(3, 3, Reject))
	w.take()
	w.mustSend(ack(1, 1, Accept))
	want := private.SharePartition{End: 105, Finished: 2, Lag: 103, FinishedMs: full + 1000, InFlight: 98, Redelivered: 1, GivenUp: 1, FullMs: full,
		Oldest: &private.ShareRecord{Deliveries: 1, Member: "m"}, Failing: &private.ShareRecord{Offset: 2, Deliveries: 2, Member: "m"},
		DeadLetters: []private.DeadLetter{{Offset: 3, AtMs: full + 1000, Deliveries: 1, Rejected: true, Member: "m"}}}
	if got := w.describe(); !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

func TestLargestStateFitsABatch(t *testing.T) {
	w := newBench(t, 1e6)
	w.holders[0].Member = strings.Repeat("m", MaxMemberIDBytes)
	idle := w.memory.Used.Load()
	w.wantTake("0-39999#1", "")
	w.mustSend(ack(0, MaxRecordLocks-1, slices.Repeat([]int8{Release, Reject}, MaxRecordLocks/2)...))
	size := func() int { return len(w.records[len(w.records)-1].Value) }
	if size() < 20*MaxRecordLocks || size() > 1<<20-math.MaxInt16 {
		t.Errorf("the snapshot has %d bytes", size())
	}
	w.take()
	w.mustSend(ack(2, 2, Reject))
	if size() > 200 {
		t.Errorf("one acknowledgement writes %d bytes", size())
	}
	rest := []Acknowledgement{ack(0, 0, Accept)}
	for offset := int64(4); offset < MaxRecordLocks; offset += 2 {
		rest = append(rest, ack(offset, offset, Accept))
	}
	w.mustSend(rest...)
	if kept := w.memory.Used.Load() - idle; kept > 20_000 {
		t.Errorf("%d bytes are kept for finished records", kept)
	}
}

func TestTightMemoryStopsGrowthButNotProgress(t *testing.T) {
	w := newBench(t, 1000, 1000, 1000)
	w.take()
	w.memory.Charge(&w.ballast, 1<<30)
	if err := w.send(ack(0, 999, slices.Repeat([]int8{Release, Accept}, 500)...)); err != ErrMemory {
		t.Errorf("an acknowledgement of 1,000 pieces: %v", err)
	}
	w.mustSend(ack(0, 1999, Reject))
	w.wantTake("2000-2015#1")
	w.mustSend(ack(2000, 2015, slices.Repeat([]int8{Release, Accept}, 8)...))
	if p := w.describe(); len(p.DeadLetters) != 1 || p.GivenUp != 2000 {
		t.Errorf("%d dead letters are kept of %d", len(p.DeadLetters), p.GivenUp)
	}
	if _, err := w.table.Initialize(Key{Group: "new"}, 1, 0, &w.log, w.now); err != ErrMemory {
		t.Errorf("a new share-partition: %v", err)
	}
}

func TestInitialize(t *testing.T) {
	w := newBench(t, 100)
	w.log.start = 3
	w.commit(w.table.Delete(testKey()), nil)
	if _, _, err := w.table.Open(testKey(), &w.log, 0, w.now); err != ErrNoState {
		t.Errorf("Open without state: %v", err)
	}
	for _, step := range []struct {
		epoch        int32
		offset, want int64
		err          error
	}{
		{4, StartOfLog, 3, nil}, {5, 10, 10, nil}, {5, 20, 10, nil}, {4, 20, 10, kerr.FencedStateEpoch}, {4, StartByPolicy, 10, kerr.FencedStateEpoch},
		{4, StartOfLog, 10, nil}, {6, StartOfLog, 10, nil}, {6, StartByPolicy, 10, nil},
		{6, -3, 10, kerr.InvalidRequest}, {6, math.MaxInt64, 10, kerr.InvalidRequest}, {6, 500, 500, nil},
	} {
		records, err := w.table.Initialize(testKey(), step.epoch, step.offset, &w.log, w.now)
		w.commit(records, nil)
		if got := w.describe().Start; got != step.want || !errors.Is(err, step.err) {
			t.Errorf("%+v: start %d, %v", step, got, err)
		}
	}
}

func TestLogOfAnOlderEpochIsReadFromItsStart(t *testing.T) {
	s := Stored{Epochs: Epochs{Leader: 3}, start: 50}
	if got := s.under(&fakeLog{start: 7, end: 90}); got.start != 7 {
		t.Errorf("start %d, want 7", got.start)
	}
}

// An update of a snapshot that is damaged may belong to another state epoch.
func TestUpdateNeedsItsSnapshot(t *testing.T) {
	w := newBench(t, 10)
	before := slices.Clone(w.records)
	w.reset()
	w.take()
	w.mustSend(ack(0, 9, Accept))
	w.table = NewTable(w.memory)
	w.commit(append(before, lastOf(w.records, 1)...), nil)
	if got := w.describe().Start; got != 0 {
		t.Errorf("start %d, want 0", got)
	}
}

func FuzzShareState(f *testing.F) {
	s := Stored{start: 2, marks: []span[mark]{{2, 4, mark{available, 1}}, {6, 6, mark{archiving, 5}}}}
	s.history.DeadLetters = []private.DeadLetter{{Offset: 6, Member: "m"}}
	v := s.value(s.marks, time.Time{})
	snapshot := grouprecord.Encode(v)
	v.Update = true
	f.Add(snapshot, grouprecord.Encode(v))
	v.Batches[0].State = int8(acquired)
	f.Add(snapshot, grouprecord.Encode(v))
	f.Fuzz(func(t *testing.T, snapshot, update []byte) {
		w := newBench(t, 10)
		w.table.Apply(0, testKey().encode(false), append([]byte{}, snapshot...))
		w.table.Apply(1, testKey().encode(true), update)
		w.open()
		w.take()
		w.settings.DeliveryLimit = 1
		if c := w.window.Release(w.holders[0], &w.settings, w.now); c != nil {
			w.commit(w.table.Write(testKey(), c, w.now)) // fails unless the table can read it
		}
		w.describe()
	})
}
