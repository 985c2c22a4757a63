package coordinator

import (
	"encoding/binary"
	"hash/crc32"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// toy is a map. It notes what is forbidden: offsets that do not rise, or a state that
// is told to be committed and is then reverted.
type toy struct {
	state     map[string]string // all that was applied
	shown     map[string]string // what is committed
	tail      []applied         // not committed yet
	committed int64
	next      int64
	faults    []string
	applies   int
}

type applied struct {
	offset     int64
	key, value string
	deleted    bool
	before     string
	existed    bool
}

func newToy(int32) *toy { return &toy{state: map[string]string{}, shown: map[string]string{}} }

func (t *toy) Load(offset int64, key, value []byte) error {
	t.Apply(offset, key, value)
	return nil
}

func (t *toy) Apply(offset int64, key, value []byte) {
	if offset < t.next {
		t.faults = append(t.faults, "an offset is not above the one before it")
	}
	t.next = offset + 1
	t.applies++
	a := applied{offset: offset, key: string(key), value: string(value), deleted: value == nil}
	a.before, a.existed = t.state[a.key]
	t.tail = append(t.tail, a)
	set(t.state, a)
}

func set(m map[string]string, a applied) {
	if a.deleted {
		delete(m, a.key)
		return
	}
	m[a.key] = a.value
}

func (t *toy) Committed(offset int64) {
	if offset < t.committed {
		t.faults = append(t.faults, "the high watermark goes back")
	}
	t.committed = offset
	t.next = max(t.next, offset)
	for len(t.tail) > 0 && t.tail[0].offset < offset {
		set(t.shown, t.tail[0])
		t.tail = t.tail[1:]
	}
}

func (t *toy) Revert(offset int64) {
	if offset < t.committed {
		t.faults = append(t.faults, "what is committed is reverted")
	}
	for len(t.tail) > 0 {
		last := t.tail[len(t.tail)-1]
		if last.offset < offset {
			break
		}
		t.tail = t.tail[:len(t.tail)-1]
		if last.existed {
			t.state[last.key] = last.before
		} else {
			delete(t.state, last.key)
		}
	}
	t.next = offset
}

// put is an operation that writes.
func put(key, value string) func(*toy, time.Time) Result {
	return func(*toy, time.Time) Result {
		return Result{Records: []Record{{Key: []byte(key), Value: []byte(value)}}}
	}
}

// look copies the newest state and the one that is shown.
func look(state, shown *map[string]string) func(*toy, time.Time) Result {
	return func(t *toy, _ time.Time) Result {
		*state, *shown = maps.Clone(t.state), maps.Clone(t.shown)
		return Result{}
	}
}

func record(key string, value []byte) kmsg.Record { return kmsg.Record{Key: []byte(key), Value: value} }

// batchOf encodes with franz-go's encoder, not ours.
func batchOf(records ...kmsg.Record) []byte {
	var body []byte
	for i := range records {
		r := records[i]
		r.OffsetDelta = int32(i)
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		body = r.AppendTo(body)
	}
	return rawBatch(0, len(records), body)
}

// rawBatch is a batch around records as they are.
func rawBatch(attributes int16, n int, records []byte) []byte {
	b := kmsg.RecordBatch{
		Length: int32(49 + len(records)), Magic: 2, Attributes: attributes, LastOffsetDelta: int32(n - 1),
		ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1, NumRecords: int32(n), Records: records,
	}
	out := b.AppendTo(nil)
	binary.BigEndian.PutUint32(out[17:], crc32.Checksum(out[21:], crc32.MakeTable(crc32.Castagnoli)))
	return out
}
