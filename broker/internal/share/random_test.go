package share

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// fakeLog is a log of batches without records. Offsets between them were compacted away.
type fakeLog struct {
	batches    []span[bool] // true for a void one
	start, end int64
	epochEnds  []int64
}

func (l *fakeLog) Start() int64       { return l.start }
func (l *fakeLog) LeaderEpoch() int32 { return int32(len(l.epochEnds)) }

func (*fakeLog) GapEnd() int64 { return 0 }

func (l *fakeLog) EpochEnd(epoch int32) (int32, int64) {
	if epoch < 0 || int(epoch) >= len(l.epochEnds) {
		return -1, -1
	}
	return epoch, slices.Min(l.epochEnds[epoch:])
}

func (l *fakeLog) add(n int64, void bool) {
	l.batches, l.end = append(l.batches, span[bool]{l.end, l.end + n - 1, void}), l.end+n
}

func (l *fakeLog) hasRecord(offset int64) bool {
	return offset >= l.start && slices.ContainsFunc(l.batches, func(b span[bool]) bool { return b.first <= offset && offset <= b.last && !b.v })
}

// acquire does what the driver does for a fetch.
func (l *fakeLog) acquire(w *Window, h *Session, want Want, s *Settings, now time.Time) ([]Acquired, *Change) {
	from, ok := w.Next(s)
	if !ok {
		return nil, nil
	}
	a := w.Acquire(from, want, s)
	for _, b := range l.batches {
		if b.last >= from && a.More() {
			a.Offer(b.first, b.last, b.v)
		}
	}
	return a.Finish(h, now)
}

// A write is a Change with the marks that the model expects of it.
type write struct {
	*Change
	marks   map[int64]mark
	givenUp []int64
}

// durable is the model of what is stored.
type durable struct {
	marks   map[int64]mark
	givenUp []int64
}

// A world runs both machines beside a model that has an entry for each offset.
type world struct {
	*testing.T
	*rand.Rand
	now      time.Time
	settings Settings
	memory   Memory
	ballast  int // memory that others use
	log      fakeLog
	holders  [3]*Session

	table   *Table
	window  *Window
	records []coordinator.Record // of the state topic

	begun, stored []write // before Table.Write, and before Window.Settle
	live          map[int64]flight
	disk          durable
	pausedUntil   time.Time
	everTight     bool // dead letters may have been forgotten
}

func testKey() Key { return Key{"g", Partition{uuid.UUID{1}, 2}} }

func newWorld(t *testing.T, seed uint64) *world {
	w := &world{T: t, Rand: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(1e9, 0), memory: Memory{new(atomic.Int64), 1 << 30}, disk: durable{marks: map[int64]mark{}}}
	w.settings = Settings{LockDuration: 30 * time.Second, DeliveryLimit: 2 + w.IntN(5), MaxLocks: 5 + w.IntN(150), Renew: true, DeadLetterTopic: []string{"", "dlq"}[w.IntN(2)]}
	w.table = NewTable(w.memory)
	w.commit(w.table.Initialize(testKey(), 1, StartByPolicy, &w.log, w.now))
	w.open()
	return w
}

func (w *world) apply(records []coordinator.Record, err error) {
	if err != nil {
		w.Fatal(err)
	}
	for i, r := range records {
		if _, _, err := w.table.decode(r.Key, r.Value); err != nil {
			w.Fatal(err)
		}
		w.table.Apply(int64(len(w.records)+i), r.Key, r.Value)
	}
}

func (w *world) commit(records []coordinator.Record, err error) {
	w.apply(records, err)
	w.records = append(w.records, records...)
	w.table.Committed(int64(len(w.records)))
}

func (w *world) open() {
	s, records, err := w.table.Open(testKey(), &w.log, w.log.end, w.now)
	w.commit(records, err)
	w.window, w.live, w.begun, w.stored, w.pausedUntil = NewWindow(s, w.memory, w.now), map[int64]flight{}, nil, nil, time.Time{}
	for offset, m := range w.disk.marks {
		w.live[offset] = flight{mark: m}
	}
	for i := range w.holders {
		w.holders[i] = &Session{"m"}
	}
}

// crash restarts from a partly compacted state topic, and perhaps from a log that has lost its tail.
func (w *world) crash() {
	w.table.Close()
	w.window.Close()
	var kept []coordinator.Record
	for i, r := range w.records {
		if w.IntN(3) == 0 || !slices.ContainsFunc(w.records[i+1:], func(later coordinator.Record) bool { return bytes.Equal(later.Key, r.Key) }) {
			kept = append(kept, r)
		}
	}
	w.table, w.records = NewTable(w.memory), kept
	for i, r := range kept {
		if err := w.table.Load(int64(i), r.Key, r.Value); err != nil || len(w.table.undo) > 0 {
			w.Fatalf("a load keeps %d old states: %v", len(w.table.undo), err)
		}
	}
	late := w.begun
	if n := len(w.log.batches) - 1 - w.IntN(4); n > 0 && w.IntN(3) == 0 && w.log.batches[n-1].last >= w.log.start {
		end := w.log.batches[n-1].last + 1
		w.log.batches, w.log.end, w.log.epochEnds = w.log.batches[:n], end, append(w.log.epochEnds, end)
		maps.DeleteFunc(w.disk.marks, func(offset int64, _ mark) bool { return offset >= end })
		w.disk.givenUp = slices.DeleteFunc(w.disk.givenUp, func(offset int64) bool { return offset >= end })
		w.produce()
		w.checkStored()
		w.open()
		w.wantFenced(late, kerr.FencedLeaderEpoch)
		return
	}
	w.open()
}

func (w *world) reset() {
	offset, late := w.Int64N(w.log.end+1), w.begun
	w.commit(w.table.Initialize(testKey(), w.window.Epochs().State+1, offset, &w.log, w.now))
	w.disk = durable{marks: map[int64]mark{}}
	for below := range offset {
		w.disk.marks[below] = mark{state: archived}
	}
	w.window.Close()
	w.open()
	w.wantFenced(late, kerr.FencedStateEpoch)
}

func (w *world) wantFenced(late []write, want error) {
	for _, c := range late {
		if _, err := w.table.Write(testKey(), c.Change, w.now); err != want {
			w.Fatalf("a late write got %v, want %v", err, want)
		}
	}
}

func (w *world) produce() {
	if w.IntN(8) == 0 {
		w.log.end += w.Int64N(9)
	}
	w.log.add(1+w.Int64N(20), w.IntN(8) == 0)
}

// begin checks that a change has exactly the expected marks.
func (w *world) begin(c *Change, want write) {
	if got := marksOf(c); !maps.Equal(got, want.marks) {
		w.Fatalf("change %v, want %v", got, want.marks)
	}
	for offset := range want.marks {
		w.edit(offset, func(f *flight) { f.writing = true })
	}
	if c != nil {
		want.Change = c
		w.begun = append(w.begun, want)
	}
}

func marksOf(c *Change) map[int64]mark {
	marks := map[int64]mark{}
	for _, s := range cmp.Or(c, &Change{}).targets {
		for offset := s.first; offset <= s.last; offset++ {
			marks[offset] = s.v.mark
		}
	}
	return marks
}

func (w *world) edit(offset int64, change func(*flight)) {
	f := w.live[offset]
	change(&f)
	w.live[offset] = f
}

// skip takes a change that no member has asked for.
func (w *world) skip(c *Change) {
	marks := marksOf(c)
	for offset := range marks {
		if f := w.live[offset]; w.log.hasRecord(offset) || f.state != available || f.writing || w.now.Before(w.pausedUntil) {
			w.Fatalf("offset %d is skipped: %+v", offset, f)
		}
	}
	w.begin(c, write{marks: marks})
}

func (w *world) start() (offset int64) {
	for s := w.live[0].state; s == acknowledged || s == archived; s = w.live[offset].state {
		offset++
	}
	return offset
}

func (w *world) fetch() {
	h, want := w.holders[w.IntN(3)], Want{1 + w.IntN(60), w.IntN(2) == 0, w.IntN(30)}
	w.skip(w.window.Trim(w.log.start))
	ranges, c := w.log.acquire(w.window, h, want, &w.settings, w.now)
	slack, n, start := 19, 0, w.start() // the rest of a batch
	if want.Exact {
		slack = 0
	}
	for _, r := range ranges {
		for offset := r.FirstOffset; offset <= r.LastOffset; offset++ {
			n++
			switch f := w.live[offset]; {
			case f.state != available || f.writing || !w.log.hasRecord(offset) || w.now.Before(w.pausedUntil):
				w.Fatalf("offset %d is delivered: %+v", offset, f)
			case r.DeliveryCount != f.deliveries+1 || int(r.DeliveryCount) > w.settings.DeliveryLimit:
				w.Fatalf("delivery %d of offset %d: %+v", r.DeliveryCount, offset, f)
			case n > want.Records+slack || f.deliveries == 0 && offset >= start+int64(w.settings.MaxLocks+slack) || w.ballast > 0 && offset >= start+tightLocks:
				w.Fatalf("%v from start %d for %+v", ranges, start, want)
			}
			w.live[offset] = flight{mark: mark{acquired, r.DeliveryCount}, holder: h, deadline: w.now.Add(w.settings.LockDuration)}
		}
	}
	w.skip(c)
}

// end adds the end of a delivery to the expected write.
func (w *world) end(want *write, offset int64, how int8) {
	m := mark{[]state{Gap: archived, Accept: acknowledged, Release: available, Reject: archived}[how], w.live[offset].deliveries}
	if how == Reject || how == Release && int(m.deliveries) == w.settings.DeliveryLimit {
		m.state, want.givenUp = archived, append(want.givenUp, offset)
		if w.settings.DeadLetterTopic != "" {
			m.state = archiving
		}
	}
	want.marks[offset] = m
}

func (w *world) acknowledge() {
	h, start, want, refused := w.holders[w.IntN(3)], w.start(), write{marks: map[int64]mark{}}, false
	var acks []Acknowledgement
	var renewed []int64
	how, wrong, variety := int8(w.IntN(5)), start-3+w.Int64N(200), 1+w.IntN(10)
	for offset := max(0, start-3); offset <= w.log.end; offset++ {
		held := w.live[offset].holder == h && !w.live[offset].writing
		if offset != wrong && (!held || w.IntN(6) == 0) {
			continue
		}
		if w.IntN(variety) == 0 {
			how = int8(w.IntN(5))
		}
		if n := len(acks) - 1; n >= 0 && acks[n].LastOffset == offset-1 {
			acks[n].LastOffset, acks[n].AcknowledgeTypes = offset, append(acks[n].AcknowledgeTypes, how)
		} else {
			acks = append(acks, ack(offset, offset, how))
		}
		switch {
		case !held:
			refused = offset >= start
		case how == Renew:
			renewed = append(renewed, offset)
		default:
			w.end(&want, offset, how)
		}
	}
	c, err := w.window.Acknowledge(h, acks, &w.settings, w.now)
	if refused != (err != nil) && (err != ErrMemory || w.ballast == 0) || CheckAcknowledgements(acks, true) != nil {
		w.Fatalf("%v: %v, want a refusal: %t", acks, err, refused)
	}
	if err == nil {
		w.begin(c, want)
		for _, offset := range renewed {
			w.edit(offset, func(f *flight) { f.deadline = w.now.Add(w.settings.LockDuration) })
		}
	}
}

func (w *world) expired() write {
	want := write{marks: map[int64]mark{}}
	for offset := range w.log.end {
		if f := w.live[offset]; f.holder != nil && !f.writing && !f.deadline.After(w.now) && !w.now.Before(w.pausedUntil) {
			w.end(&want, offset, Release)
		}
	}
	return want
}

func (w *world) wait() {
	w.now = w.now.Add(time.Duration(w.IntN(12)) * time.Second)
	var c *Change
	if at := w.window.Deadline(); !at.IsZero() && !at.After(w.now) {
		c = w.window.Expire(&w.settings, w.now)
	}
	w.begin(c, w.expired())
}

func (w *world) closeSession() {
	h := &w.holders[w.IntN(3)]
	for offset, f := range w.live {
		if f.holder == *h {
			w.edit(offset, func(f *flight) { f.deadline = w.now })
		}
	}
	w.begin(w.window.Release(*h, &w.settings, w.now), w.expired())
	*h = &Session{"m"}
}

func (w *world) copyLetters() {
	letters, want := w.window.Uncopied(1+w.IntN(20), &w.settings), write{marks: map[int64]mark{}}
	for _, d := range letters {
		if f := w.live[d.Offset]; f.state == archiving && !f.writing {
			want.marks[d.Offset] = mark{archived, f.deliveries}
		}
	}
	w.begin(w.window.Copied(letters), want)
}

func (w *world) store() {
	for _, c := range w.begun {
		w.commit(w.table.Write(testKey(), c.Change, w.now))
		maps.Copy(w.disk.marks, c.marks)
		w.disk.givenUp = lastOf(append(w.disk.givenUp, c.givenUp...), private.MaxDeadLetters)
	}
	w.begun, w.stored = nil, append(w.stored, w.begun...)
}

func (w *world) failAppend() {
	for _, c := range w.begun {
		w.apply(w.table.Write(testKey(), c.Change, w.now))
		w.window.Settle(c.Change, false, w.now)
		w.pausedUntil = w.now.Add(writePause)
		for offset := range c.marks {
			w.edit(offset, func(f *flight) { f.writing = false })
		}
	}
	w.table.Committed(int64(len(w.records)))
	w.table.Revert(int64(len(w.records)))
	w.begun = nil
}

// settle ends stored writes in any order, as their goroutines do.
func (w *world) settle() {
	w.stored = slices.DeleteFunc(w.stored, func(c write) bool {
		if w.IntN(3) == 0 {
			return false
		}
		w.window.Settle(c.Change, true, w.now)
		for offset, m := range c.marks {
			w.live[offset] = flight{mark: m}
		}
		return true
	})
}

func (w *world) checkWindow() {
	if w.window.start != w.start() {
		w.Fatalf("the window starts at %d, want %d", w.window.start, w.start())
	}
	for f := range covering(w.window.flights, w.window.start, w.log.end) {
		f.v.rejected = false
		for offset := f.first; offset <= f.last; offset++ {
			if f.v != w.live[offset] {
				w.Fatalf("offset %d is %+v, want %+v", offset, f.v, w.live[offset])
			}
		}
	}
}

func (w *world) checkStored() Summary {
	s, _ := w.table.Get(testKey())
	got, start, lag := s.Summary(&w.log, w.log.end, private.MaxDeadLetters), w.log.end, int64(0)
	for offset := range w.log.end {
		if s := w.disk.marks[offset].state; s != acknowledged && s != archived {
			start = min(start, offset)
			if offset >= w.log.start {
				lag++
			}
		}
	}
	var letters []int64
	for _, d := range got.DeadLetters {
		letters = append(letters, d.Offset)
	}
	if got.Start != start || got.Lag != lag || !w.everTight && !slices.Equal(letters, w.disk.givenUp) {
		w.Fatalf("stored %+v, want start %d, lag %d and the dead letters %v", got, start, lag, w.disk.givenUp)
	}
	return got
}

func TestShareMachinesAgainstAModel(t *testing.T) {
	for _, seed := range soak.Seeds(t, soak.Rounds(30, 2000)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := newWorld(t, seed)
			usual := []func(){w.fetch, w.fetch, w.acknowledge, w.acknowledge, w.wait, w.store, w.settle, w.copyLetters}
			rare := []func(){w.produce, w.produce, w.produce, w.closeSession, w.failAppend}
			rarest := []func(){w.crash, w.crash, w.crash, w.reset, func() { w.log.start = min(w.log.end, max(w.log.start, w.start()+w.Int64N(30))) },
				func() { w.memory.Charge(&w.ballast, w.IntN(2)<<30); w.everTight = w.everTight || w.ballast > 0 }}
			events := slices.Concat(slices.Repeat(usual, 20), slices.Repeat(rare, 6), rarest)
			for range 400 {
				events[w.IntN(len(events))]()
				w.checkWindow()
				w.checkStored()
			}
			for i := 0; w.window.start < w.log.end; i++ {
				usual[w.IntN(len(usual))]()
				if i > 50_000 {
					t.Fatalf("offset %d is never finished", w.window.start)
				}
			}
			w.checkStored()
			w.window.Close()
			w.commit(w.table.Delete(testKey()), nil)
			last := map[string]bool{}
			for _, r := range w.records {
				last[string(r.Key)] = r.Value != nil
			}
			if left := w.memory.Used.Load() - int64(w.ballast); left != 0 || len(w.table.undo) > 0 || slices.Contains(slices.Collect(maps.Values(last)), true) {
				t.Errorf("%d bytes and the keys %v are left", left, last)
			}
		})
	}
}
