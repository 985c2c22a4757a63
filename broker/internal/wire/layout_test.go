package wire

import (
	"encoding/binary"
	"math"
	"math/rand/v2"
	"reflect"
	"runtime"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/anyreq"
	"github.com/muster-io/muster/internal/testkit/isolate"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// everyRequest calls f for each key and version that the codec knows.
func everyRequest(f func(key, version int16)) {
	for key := range int16(kmsg.MaxKey + 1) {
		if req := kmsg.RequestForKey(key); req != nil {
			for version := range req.MaxVersion() + 1 {
				f(key, version)
			}
		}
	}
}

func seeded(t *testing.T) *rand.Rand {
	t.Helper()
	seed := soak.Seed(t)
	return rand.New(rand.NewPCG(seed, 0))
}

// The layout is right if a walk over any request ends where the request does.
func TestLayoutsAreThoseOfTheCodec(t *testing.T) {
	m := anyreq.Maker{Rand: seeded(t)}
	everyRequest(func(key, version int16) {
		l := learnLayout(key, version)
		for range 50 {
			req := m.Request(key, version)
			w := walker{rest: req.AppendTo(nil), flexible: req.IsFlexible()}
			if w.structure(l); w.err != nil || len(w.rest) > 0 {
				t.Fatalf("%s version %d: %v, %d bytes left of %x\nlayout %+v", kmsg.NameForKey(key), version, w.err, len(w.rest), req.AppendTo(nil), l)
			}
		}
	})
}

// allocated is how many bytes f allocates, whether or not they are garbage at once.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// claim puts a frame of req into the start of zeros, up to the length of an array, which
// it makes n. The zeros that follow are the shortest elements there are. It returns how
// many bytes it has put there; none if the array is not in the version of req.
func claim(zeros []byte, req kmsg.Request, array reflect.Value, n int) int {
	array.Set(reflect.MakeSlice(array.Type(), 0, 0))
	without := frameOf(req, req.GetVersion())
	array.Set(reflect.MakeSlice(array.Type(), 1, 1))
	setDefault(array.Index(0))
	with := frameOf(req, req.GetVersion())
	at := 0
	for at < len(without) && with[at] == without[at] {
		at++
	}
	if at == len(without) {
		return 0
	}
	if req.IsFlexible() {
		return at + binary.PutUvarint(zeros[copy(zeros, with[:at]):], uint64(n)+1)
	}
	at -= 3 // it is the last byte of the length that differs
	binary.BigEndian.PutUint32(zeros[copy(zeros, with[:at]):], uint32(n))
	return at + 4
}

// eachArray calls f with every array in v, of which each that is around it has one element.
func eachArray(v reflect.Value, f func(reflect.Value)) {
	switch {
	case v.Kind() == reflect.Struct && v.Type() != tagsType:
		for i := range v.NumField() {
			eachArray(v.Field(i), f)
		}
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() != reflect.Uint8:
		f(v)
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		setDefault(v.Index(0))
		eachArray(v.Index(0), f)
		v.SetZero()
	}
}

// Whatever an array claims, at any place of any request, decoding stays below 64 MiB and
// four times the frame; garbage is counted as well, so the heap cannot have been larger.
func TestMemoryIsBoundedWhateverIsClaimed(t *testing.T) {
	soak.Only(t, "decodes hundreds of the largest frames")
	if race.Enabled {
		t.Skip("memory is measured without the race detector")
	}
	if !isolate.Run(t, nil) {
		return
	}
	s := New(Options{})
	everyRequest(func(key, version int16) {
		if version == 0 {
			s.Register(key, 0, kmsg.RequestForKey(key).MaxVersion(), empty)
		}
	})
	arrays, refused, most := 0, 0, uint64(0)
	frame := make([]byte, MaxFrame)
	everyRequest(func(key, version int16) {
		layouts := s.table.entries[key].layouts
		if version > 0 && reflect.DeepEqual(layouts[version], layouts[version-1]) {
			return // the same again
		}
		req := kmsg.RequestForKey(key)
		req.SetVersion(version)
		eachArray(reflect.ValueOf(req).Elem(), func(array reflect.Value) {
			for _, n := range []int{maxElements - 2, MaxFrame / 2, math.MaxInt32 - 1} {
				used := claim(frame, req, array, n)
				if used == 0 {
					return
				}
				arrays++
				var err error
				cost := allocated(func() { _, _, err = s.table.decode(frame) })
				clear(frame[:used])
				if most = max(most, cost); cost > uint64(64<<20+4*len(frame)) {
					t.Errorf("%s version %d, %s of %d: %d bytes allocated", kmsg.NameForKey(key), version, array.Type(), n, cost)
				}
				if err != nil {
					refused++
				}
			}
		})
	})
	t.Logf("%d frames, %d refused, at most %d bytes allocated", arrays, refused, most)
	if arrays < 500 || refused == 0 || most < 1<<20 {
		t.Error("the frames are not what they are meant to be")
	}
}

// Tagged fields that the codec does not know cost it a map for each struct.
func TestMemoryOfUnknownTagsIsBounded(t *testing.T) {
	s := everyVersion(Options{})
	for _, topics := range []int{1000, 50_000, maxElements} {
		req := kmsg.NewPtrMetadataRequest()
		req.Topics = make([]kmsg.MetadataRequestTopic, topics)
		for i := range req.Topics {
			req.Topics[i].UnknownTags.Set(100, nil)
		}
		frame := frameOf(req, 9)
		cost, err := s.table.entries[3].layouts[9].measure(req.AppendTo(nil), true)
		if err != nil {
			t.Fatal(err)
		}
		var refused error
		spent := allocated(func() { _, _, refused = s.table.decode(frame) })
		t.Logf("%d topics: %d bytes allocated, %d expected, %v", topics, spent, cost, refused)
		if refused == nil && spent > uint64(cost) || spent > maxDecoded {
			t.Errorf("%d topics: %d bytes allocated, %d expected, %v", topics, spent, cost, refused)
		}
	}
}

func BenchmarkMeasure(b *testing.B) {
	for _, key := range []int16{0, 1} {
		req := sample(key)
		version := req.MaxVersion()
		req.SetVersion(version)
		l, body := learnLayout(key, version), req.AppendTo(nil)
		b.Run(kmsg.NameForKey(key), func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := l.measure(body, true); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func BenchmarkRegister(b *testing.B) {
	for b.Loop() {
		everyVersion(Options{})
	}
}

// decode is what a connection does with a frame, without its loans.
func (t *table) decode(frame []byte) (header, kmsg.Request, error) {
	h, req, body, _, err := t.measure(frame)
	if err == nil {
		err = h.read(req, body)
	}
	return h, req, err
}
