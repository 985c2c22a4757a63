package messageset_test

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/messageset"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

var oldCodecs = []int8{storage.CodecNone, storage.CodecGzip, storage.CodecSnappy, storage.CodecLz4}

// What old producers send is what clients of today read, in every format and compression.
func TestOldMessagesBecomeRecords(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 1))
		magic, codec := int8(r.IntN(2)), oldCodecs[r.IntN(4)]
		want := randomEntries(r, 1+r.IntN(40), 0, 0)
		set := oldSet(t, magic, codec, want)
		if magic == 0 {
			for i := range want {
				want[i].timestamp = -1
			}
		}
		if r.IntN(2) == 0 { // two of them
			more := randomEntries(r, 1+r.IntN(5), int64(len(want)), 0)
			set = append(set, oldSet(t, magic, storage.CodecNone, more)...)
			for _, e := range more {
				if magic == 0 {
					e.timestamp = -1
				}
				want = append(want, e)
			}
		}
		set = append(set, make([]byte, r.IntN(12))...) // stray bytes, as 0.8.2 allows
		before := bytes.Clone(set)
		maxBytes := 500 + r.IntN(20_000)
		batches, err := messageset.ToBatches(set, maxBytes)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if !bytes.Equal(set, before) {
			t.Fatalf("seed %d: the message set was changed", seed)
		}
		got, codecs := readNew(t, batches)
		compare(t, fmt.Sprintf("seed %d, format %d, codec %d", seed, magic, codec), got, want)
		if codecs[0] != codec {
			t.Fatalf("seed %d: codec %d became %d", seed, codec, codecs[0])
		}
	}
}

func TestASetBecomesOneBatch(t *testing.T) {
	const arrival = 1234
	for seed := range uint64(100) {
		r := rand.New(rand.NewPCG(seed, 2))
		var set []byte
		var want []entry
		var first int8
		for range 1 + r.IntN(3) {
			magic, codec, more := int8(r.IntN(2)), oldCodecs[r.IntN(4)], randomEntries(r, 1+r.IntN(10), int64(len(want)), 0)
			set, first = append(set, oldSet(t, magic, codec, more)...), cmp.Or(first, codec)
			for _, e := range more {
				if magic == 0 || e.timestamp == -1 {
					e.timestamp = arrival
				}
				want = append(want, e)
			}
		}
		batch, err := messageset.ToBatch(make([]byte, r.IntN(20_000)), set, arrival)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		var h recordbatch.Header
		h.Load(batch)
		h.Seal(batch)
		got, codecs := readNew(t, batch)
		compare(t, fmt.Sprintf("seed %d", seed), got, want)
		if len(codecs) != 1 || codecs[0] != first {
			t.Fatalf("seed %d: batches with codecs %v, want one with %d", seed, codecs, first)
		}
	}
}

func TestTheWrappersOfOneBatchShareALimit(t *testing.T) {
	wrapper := oldSet(t, 0, storage.CodecSnappy, []entry{{value: make([]byte, 1<<20)}})
	if _, err := messageset.ToBatch(nil, bytes.Repeat(wrapper, 65), 0); !errors.Is(err, kerr.MessageTooLarge) {
		t.Errorf("65 MiB in all: %v", err)
	}
}

func TestBatchesOfPlainMessagesStayBelowTheLimit(t *testing.T) {
	var all []entry
	for range 1000 {
		all = append(all, entry{value: make([]byte, 100)})
	}
	b, err := messageset.ToBatches(oldSet(t, 0, 0, all), 10_000)
	if err != nil {
		t.Fatal(err)
	}
	_, codecs := readNew(t, b)
	if len(codecs) < 11 || len(codecs) > 15 {
		t.Fatalf("%d batches", len(codecs))
	}
	for len(b) > 0 {
		n := 12 + int(b[10])<<8 + int(b[11])
		if n > 10_000 {
			t.Fatalf("a batch of %d bytes", n)
		}
		b = b[n:]
	}
}

func TestBadMessagesAreRefused(t *testing.T) {
	one := entry{timestamp: 5, key: []byte("k"), value: []byte("v")}
	good := oldMessage(0, 0, one)
	wrap := func(magic, codec int8, inner []byte) []byte {
		b, err := storage.Compress(codec, inner)
		if err != nil {
			t.Fatal(err)
		}
		return oldMessage(magic, codec, entry{value: b})
	}
	broken := bytes.Clone(good)
	broken[len(broken)-1]++
	length := bytes.Clone(good)
	length[11] = 3
	for name, c := range map[string]struct {
		set  []byte
		want *kerr.Error
	}{
		"CRC":                        {broken, kerr.CorruptMessage},
		"CRC of the second":          {append(bytes.Clone(good), broken...), kerr.CorruptMessage},
		"CRC in a wrapper":           {wrap(0, 1, broken), kerr.CorruptMessage},
		"impossible size":            {length, kerr.CorruptMessage},
		"nothing whole":              {good[:20], kerr.CorruptMessage},
		"no messages are no batches": {nil, nil},
		"cut off in a wrapper":       {wrap(0, 1, good[:len(good)-1]), kerr.CorruptMessage},
		"wrapper in a wrapper":       {wrap(0, 1, wrap(0, 1, good)), kerr.CorruptMessage},
		"mixed formats":              {wrap(1, 2, good), kerr.CorruptMessage},
		"empty wrapper":              {wrap(0, 1, nil), kerr.CorruptMessage},
		"null wrapper":               {oldMessage(0, 1, entry{}), kerr.CorruptMessage},
		"not compressed at all":      {oldMessage(0, 1, one), kerr.CorruptMessage},
		"zstd":                       {oldMessage(1, 4, one), kerr.UnsupportedCompressionType},
		"log append time":            {oldMessage(1, 8, one), kerr.InvalidTimestamp},
		"a time before 1969":         {oldMessage(1, 0, entry{timestamp: -2}), kerr.InvalidTimestamp},
		"log append time, gzip":      {oldMessage(1, 9, one), kerr.InvalidTimestamp},
		"a bomb of 65 MiB in gzip":   {wrap(0, 1, make([]byte, 65<<20)), kerr.CorruptMessage},
		"a bomb of 65 MiB in lz4":    {wrap(1, 3, make([]byte, 65<<20)), kerr.CorruptMessage},
		"magic 1 as long as 0":       {magicOf(good, 1), kerr.CorruptMessage},
		"magic 2 in a set of old":    {magicOf(good, 2), kerr.CorruptMessage},
		"magic -1 in a set of olds":  {magicOf(good, 255), kerr.CorruptMessage},
	} {
		if testing.Short() && strings.HasPrefix(name, "a bomb") {
			continue
		}
		b, err := messageset.ToBatches(c.set, math.MaxInt)
		if c.want == nil {
			if err != nil || len(b) != 0 {
				t.Errorf("%s: %d bytes, %v", name, len(b), err)
			}
			continue
		}
		if !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

// consumed is what an old consumer gets that asks again and again, until it is at end.
func consumed(t *testing.T, b []byte, w messageset.Wanted, end int64) []entry {
	t.Helper()
	var all []entry
	for w.Offset < end {
		set, err := messageset.FromBatches(b, w)
		if err != nil {
			t.Fatal(err)
		}
		if len(set.Messages) > w.MaxBytes && !w.Whole {
			t.Fatalf("%d bytes for %d", len(set.Messages), w.MaxBytes)
		}
		got := readOld(t, w.Magic, set.Messages, w.Offset)
		if set.Next <= w.Offset || len(got) > 0 && got[len(got)-1].offset >= set.Next {
			t.Fatalf("offset %d, at most %d bytes: %d records, next %d", w.Offset, w.MaxBytes, len(got), set.Next)
		}
		all = append(all, got...)
		w.Offset = set.Next
	}
	return all
}

// An old consumer gets each record once, whatever batches the log has and however little it
// asks for, as long as that is more than one message takes.
func TestRecordsBecomeOldMessages(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 2))
		magic := int8(r.IntN(2))
		var log []byte
		var want []entry
		next := int64(r.IntN(100))
		for range 1 + r.IntN(6) {
			entries := randomEntries(r, 1+r.IntN(30), next, r.IntN(3))
			next = entries[len(entries)-1].offset + 1 + int64(r.IntN(3)) // compaction has taken the last
			attributes := int16(oldCodecs[r.IntN(4)])
			switch r.IntN(6) {
			case 0:
				attributes |= 1 << 3
			case 1:
				attributes = 1<<5 | 1<<4
			}
			b := newBatch(t, attributes, next-1, entries)
			if r.IntN(6) == 0 {
				b = seal(append(b[:57:57], 0, 0, 0, 0)) // emptied
				attributes = 1 << 5
			}
			log = append(log, b...)
			if attributes&(1<<5) != 0 {
				continue
			}
			latest := int64(-1)
			for _, e := range entries {
				latest = max(latest, e.timestamp)
			}
			for _, e := range entries {
				if attributes&(1<<3) != 0 {
					e.timestamp = latest
				}
				if magic == 0 {
					e.timestamp = -1
				}
				want = append(want, e)
			}
		}
		from := int64(r.IntN(int(next)))
		for len(want) > 0 && want[0].offset < from {
			want = want[1:]
		}
		w := messageset.Wanted{Magic: magic, Offset: from, MaxBytes: 6500 + r.IntN(50_000), Pieces: r.IntN(2) == 0}
		if w.Whole = r.IntN(3) == 0; w.Whole {
			w.MaxBytes = r.IntN(5000)
		}
		compare(t, fmt.Sprintf("seed %d, format %d", seed, magic), consumed(t, log, w, next), want)
	}
}

// A compressed batch that is larger than what an old consumer asks for would stop it for good.
func TestALargeBatchComesInPieces(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	var all []entry
	for i := range 200 {
		value := make([]byte, 1000)
		for i := range value {
			value[i] = byte(r.Uint32())
		}
		all = append(all, entry{int64(i), -1, nil, value})
	}
	for _, codec := range oldCodecs {
		b := newBatch(t, int16(codec), 199, all)
		w := messageset.Wanted{MaxBytes: 20_000, Pieces: true}
		compare(t, fmt.Sprint("codec ", codec), consumed(t, b, w, 200), all)
		set, err := messageset.FromBatches(b, w)
		if err != nil || set.Next < 9 || !set.Cut {
			t.Errorf("codec %d: up to %d, cut %v, %v", codec, set.Next, set.Cut, err)
		}
		w.MaxBytes = 500 // less than a message: all that can be had is a piece of it
		set, err = messageset.FromBatches(b, w)
		if err != nil || set.Next != 0 || !set.Cut || len(set.Messages) != 500 {
			t.Errorf("codec %d: %d bytes, next %d, %v", codec, len(set.Messages), set.Next, err)
		}
		w.Pieces = false
		set, err = messageset.FromBatches(b, w)
		if err != nil || set.Next != 0 || !set.Cut || len(set.Messages) != 0 {
			t.Errorf("codec %d: without pieces: %d bytes, next %d, %v", codec, len(set.Messages), set.Next, err)
		}
		w.Whole = true
		set, err = messageset.FromBatches(b, w)
		if err != nil || set.Next < 1 || len(readOld(t, 0, set.Messages, 0)) != int(set.Next) {
			t.Errorf("codec %d: whole: next %d, %v", codec, set.Next, err)
		}
	}
}

func TestWhatAnOldConsumerCannotReadEndsTheSet(t *testing.T) {
	one := []entry{{0, 5, nil, []byte("one")}}
	two := []entry{{1, 5, nil, []byte("two")}}
	garbage := newBatch(t, storage.CodecNone, 1, two)
	garbage[22] = storage.CodecGzip
	unknown := bytes.Clone(garbage)
	unknown[22] = 5
	for name, c := range map[string]struct {
		batch []byte
		want  *kerr.Error
	}{
		"codec 5":    {unknown, kerr.UnsupportedCompressionType},
		"garbage":    {garbage, kerr.CorruptMessage},
		"half":       {garbage[:70], kerr.CorruptMessage},
		"few bytes":  {garbage[:7], kerr.CorruptMessage},
		"no records": {garbage[:61], kerr.CorruptMessage},
	} {
		set, err := messageset.FromBatches(append(newBatch(t, 0, 0, one), c.batch...), messageset.Wanted{MaxBytes: 1000})
		if err != nil || set.Next != 1 {
			t.Errorf("%s after a good one: next %d, %v", name, set.Next, err)
		}
		if _, err := messageset.FromBatches(c.batch, messageset.Wanted{MaxBytes: 1000}); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

func magicOf(message []byte, magic byte) []byte {
	b := bytes.Clone(message)
	b[16] = magic
	return recrc(b)
}

func FuzzMessageSets(f *testing.F) {
	e := []entry{{0, 5, []byte("k"), []byte("v")}, {1, 6, nil, []byte(strings.Repeat("x", 100))}}
	for _, magic := range []int8{0, 1} {
		for _, codec := range oldCodecs {
			f.Add(oldSet(f, magic, codec, e))
		}
	}
	for _, codec := range oldCodecs {
		f.Add(newBatch(f, int16(codec), 1, e))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, magic := range []int8{0, 1} {
			_, _ = messageset.FromBatches(b, messageset.Wanted{Magic: magic, MaxBytes: 50})
		}
		for at := 0; len(b)-at >= 26; { // else no mutation gets past the CRC
			n := 12 + int(b[at+10])<<8 + int(b[at+11])
			if n < 26 || n > len(b)-at {
				break
			}
			recrc(b[at : at+n])
			at += n
		}
		batches, err := messageset.ToBatches(b, 100)
		if err != nil || len(batches) == 0 {
			return
		}
		want, _ := readNew(t, batches)
		set, err := messageset.FromBatches(batches, messageset.Wanted{Magic: 1, MaxBytes: math.MaxInt})
		if err != nil {
			t.Fatal(err)
		}
		got := readOld(t, 1, set.Messages, 0)
		for i := range got {
			got[i].offset = int64(i) // the log has not set them
		}
		compare(t, "there and back", got, want)
	})
}
