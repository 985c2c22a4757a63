package rawfetch

import (
	"bytes"
	"encoding/binary"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"runtime"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

type recorder struct {
	net.Conn
	written []byte
	answers bytes.Buffer
}

func (r *recorder) Read(p []byte) (int, error) { return r.answers.Read(p) }

func (r *recorder) Write(p []byte) (int, error) {
	r.written = p
	return len(p), nil
}

func TestEveryVersionOfFetchReadsCommitted(t *testing.T) {
	req, format := kmsg.NewPtrFetchRequest(), kmsg.NewRequestFormatter(kmsg.FormatterClientID("shop"))
	req.Topics = []kmsg.FetchRequestTopic{{Topic: "orders"}}
	for req.Version = range req.MaxVersion() + 1 {
		var sent recorder
		req.IsolationLevel = 0
		_, _ = (&conn{socket: &socket{Conn: &sent, open: t.Context()}, committed: true, links: NewLinks(slog.New(slog.DiscardHandler))}).Write(format.AppendRequest(nil, req, 7))
		req.IsolationLevel = 1
		if want := format.AppendRequest(nil, req, 7); !bytes.Equal(sent.written, want) {
			t.Errorf("version %d: sent %x, want %x", req.Version, sent.written, want)
		}
	}
}

func batchOf(offset, producer int64, attributes int16) []byte {
	b := (&recordbatch.Record{Value: []byte("value")}).Append(make([]byte, recordbatch.HeaderSize))
	(&recordbatch.Header{BaseOffset: offset, ProducerID: producer, Attributes: attributes, NumRecords: 1}).Seal(b)
	return b
}

func TestOnlyAbortedBatchesAreEmptied(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		var data []byte
		var list []kmsg.FetchResponseTopicPartitionAbortedTransaction
		var want, got []int64
		aborts := map[int64]bool{} // by the producer of each open transaction
		for offset := range int64(60) {
			producer, attributes := random.Int64N(3), int16(recordbatch.Transactional)
			switch _, open := aborts[producer]; {
			case open && random.IntN(3) == 0:
				attributes |= recordbatch.Control
				delete(aborts, producer)
			case open:
			case random.IntN(3) == 0:
				attributes = 0
			case random.IntN(2) == 0:
				aborts[producer] = false
			default:
				aborts[producer] = true
				list = slices.Insert(list, 0, kmsg.FetchResponseTopicPartitionAbortedTransaction{ProducerID: producer, FirstOffset: offset})
			}
			data = append(data, batchOf(offset, producer, attributes)...)
			if attributes&recordbatch.Control == 0 && !aborts[producer] {
				want = append(want, offset)
			}
		}
		var next int64
		for b, rest := Cut(emptyAborted(data, client.NewAborts(list))); b != nil; b, rest = Cut(rest) {
			records, err := NewOpener(1<<10).Open(t.Context(), b, nil)
			if err != nil || b.Verify() != nil || b.First() != next {
				t.Fatalf("seed %d: batch %d after %d: %v, %v", seed, b.First(), next, err, b.Verify())
			}
			next = b.Next()
			if records.Valid {
				got = append(got, records.Offset)
			}
		}
		if !slices.Equal(got, want) || next != 60 {
			t.Fatalf("seed %d: records %v up to %d, want %v", seed, got, next, want)
		}
	}
}

func TestDamagedBatchDoesNotPassForAborted(t *testing.T) {
	data := batchOf(0, 1, recordbatch.Transactional)
	data[len(data)-2]++
	b, _ := Cut(emptyAborted(data, client.NewAborts([]kmsg.FetchResponseTopicPartitionAbortedTransaction{{ProducerID: 1}})))
	if b.Verify() == nil {
		t.Error("the damage is hidden")
	}
}

func TestEveryVersionOfFetchGetsEnvelopes(t *testing.T) {
	var broker recorder
	c := &conn{socket: &socket{Conn: &broker, open: t.Context()}, shelf: NewShelf(), links: NewLinks(slog.New(slog.DiscardHandler))}
	sent := [][]byte{slices.Concat(batchOf(0, 0, 0), batchOf(1, 0, 0)), nil, batchOf(5, 0, 0)}
	for version := range new(kmsg.FetchResponse).MaxVersion() + 1 {
		res := kmsg.FetchResponse{Version: version, Topics: make([]kmsg.FetchResponseTopic, 1)}
		for _, batches := range sent {
			res.Topics[0].Partitions = append(res.Topics[0].Partitions, kmsg.FetchResponseTopicPartition{RecordBatches: slices.Concat(batches, []byte("cut"))})
		}
		header := 8
		if res.IsFlexible() {
			header++
		}
		frame := res.AppendTo(make([]byte, header))
		binary.BigEndian.PutUint32(frame, uint32(len(frame)-4))
		broker.answers.Write(frame)
		c.beginRequest(0, requestKind{kmsg.Fetch, version})
		frame, _ = io.ReadAll(c)
		if err := res.ReadFrom(frame[header:]); err != nil || int(binary.BigEndian.Uint32(frame)) != len(frame)-4 {
			t.Fatalf("version %d: error %v in %x", version, err, frame)
		}
		for i, want := range sent {
			p, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{DisableCRCValidation: true}, &res.Topics[0].Partitions[i], nil, nil)
			p = redeemed(c.shelf, p)
			var got []byte
			p.EachRecord(func(r *kgo.Record) { got = append(got, r.Value...) })
			if p.Err != nil || !bytes.Equal(got, want) {
				t.Errorf("version %d, partition %d: %x, error %v; want %x", version, i, got, p.Err, want)
			}
		}
	}
}

func redeemed(s *Shelf, p kgo.FetchPartition) kgo.FetchPartition {
	list := []kgo.FetchPartition{p}
	s.Redeem(kgo.Fetches{{Topics: []kgo.FetchTopic{{Partitions: list}}}})
	return list[0]
}

func TestShelfKeepsTheNewestResponsesOfEachBroker(t *testing.T) {
	s := NewShelf()
	keep := func(broker string, offset int64) kgo.FetchPartition {
		return kgo.FetchPartition{Records: []*kgo.Record{{Value: s.keep(broker, [][]byte{batchOf(offset, 0, 0)})[0]}}}
	}
	other, oldest, older := keep("b", 1), keep("a", 2), keep("a", 3)
	s.keep("a", nil) // a response without records takes no place
	newest := keep("a", 4)
	for offset, p := range map[int64]kgo.FetchPartition{1: other, 3: older, 4: newest} {
		if p = redeemed(s, p); p.Err != nil || !bytes.Equal(p.Records[0].Value, batchOf(offset, 0, 0)) {
			t.Errorf("offset %d: %+v", offset, p)
		}
	}
	p := redeemed(s, oldest)
	if dropped, ok := p.Err.(*DroppedError); !ok || dropped.First != 2 || len(p.Records) > 0 {
		t.Errorf("the dropped response gives %+v", p)
	}
	for serial, batches := range s.responses {
		if batches[0] != nil {
			t.Errorf("response %d is kept after it was taken", serial)
		}
	}
}

// The cursor reads what kmsg reads, and panics at nothing.
func FuzzCursor(f *testing.F) {
	f.Add((&kmsg.Record{Key: []byte{}, TimestampDelta64: -300, Headers: []kmsg.Header{{Key: "h"}}}).AppendTo(nil)[1:])
	f.Add((&kmsg.Record{Value: []byte("value"), OffsetDelta: 200}).AppendTo(nil)[1:])
	f.Fuzz(func(t *testing.T, body []byte) {
		(&Cursor{data: body}).Advance()
		c := Cursor{data: append(binary.AppendVarint(nil, int64(len(body))), body...)}
		c.Advance()
		var want kmsg.Record
		if err := want.ReadFrom(c.data); err != nil {
			if c.Valid {
				t.Fatalf("accepted despite %v", err)
			}
			return
		}
		same := func(a, b []byte) bool { return bytes.Equal(a, b) && (a == nil) == (b == nil) }
		if !c.Valid || !same(c.Key(), want.Key) || !same(c.Value(), want.Value) || c.Offset != int64(want.OffsetDelta) ||
			c.timeDelta != want.TimestampDelta64 || c.NumHeaders != len(want.Headers) {
			t.Fatalf("read %+v, want %+v", c, want)
		}
	})
}

// A partition whose records wait must not keep those of the other partitions in memory.
func TestBatchesKeepNoOtherPartitionsAlive(t *testing.T) {
	const responses, busyBytes = 40, 512 << 10
	busy := (&recordbatch.Record{Value: make([]byte, busyBytes)}).Append(make([]byte, recordbatch.HeaderSize))
	(&recordbatch.Header{NumRecords: 1}).Seal(busy)
	liveHeap := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	for _, others := range []int{0, 1, 2} {
		var broker recorder
		c := &conn{socket: &socket{Conn: &broker, open: t.Context()}, shelf: NewShelf(), links: NewLinks(slog.New(slog.DiscardHandler))}
		fetch := func(partitions ...[]byte) (first []byte) {
			res := kmsg.FetchResponse{Version: 11, Topics: make([]kmsg.FetchResponseTopic, 1)}
			for _, batches := range partitions {
				res.Topics[0].Partitions = append(res.Topics[0].Partitions, kmsg.FetchResponseTopicPartition{RecordBatches: batches})
			}
			frame := res.AppendTo(make([]byte, 8))
			binary.BigEndian.PutUint32(frame, uint32(len(frame)-4))
			broker.answers.Write(frame)
			c.beginRequest(0, requestKind{kmsg.Fetch, res.Version})
			_, _ = io.ReadAll(c)
			return c.shelf.responses[c.shelf.serial][0]
		}
		fetch(busy, busy, busy)
		before := liveHeap()
		var kept [][]byte
		for offset := range int64(responses) {
			fetch(busy, busy) // it leaves a large buffer behind
			kept = append(kept, fetch(append([][]byte{batchOf(offset, 0, 0)}, slices.Repeat([][]byte{busy}, others)...)...))
		}
		if grown := liveHeap() - before; grown > 4*busyBytes {
			t.Errorf("beside %d busy partitions, %d small batches keep %d KiB alive", others, len(kept), grown>>10)
		}
		for offset, got := range kept {
			if !bytes.Equal(got, batchOf(int64(offset), 0, 0)) {
				t.Fatalf("beside %d busy partitions, batch %d has been overwritten", others, offset)
			}
		}
	}
}
