package coordinator

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
)

// mute is a machine that costs nothing.
type mute struct{ records, committed int64 }

func (m *mute) Apply(int64, []byte, []byte)      { m.records++ }
func (m *mute) Load(int64, []byte, []byte) error { m.records++; return nil }
func (m *mute) Committed(offset int64)           { m.committed = offset }
func (m *mute) Revert(int64)                     {}

// BenchmarkSubmit has 64 submitters of one record each, that wait for the answer.
func BenchmarkSubmit(b *testing.B) {
	b.Run("log=none", func(b *testing.B) {
		log := newMemLog()
		log.auto, log.keep = true, false
		benchmarkSubmit(b, log)
	})
	b.Run("log=local", func(b *testing.B) {
		log, _, err := partition.OpenLocal(partition.LocalOptions{Dir: b.TempDir() + "/log-0", TopicID: storage.TopicID{1}})
		if err != nil {
			b.Fatal(err)
		}
		benchmarkSubmit(b, log)
		if err := log.Close(); err != nil {
			b.Fatal(err)
		}
	})
}

func benchmarkSubmit(b *testing.B, log partition.Partition) {
	var appends atomic.Int64
	loaded := make(chan struct{})
	r := New(Options[*mute]{
		New: func(int32) *mute { return &mute{} },
		Listener: Listener{
			Loaded:   func(Loaded) { close(loaded) },
			Appended: func(Appended) { appends.Add(1) },
		},
	})
	defer r.Close()
	r.Lead(0, log)
	<-loaded
	var n atomic.Int64
	b.SetParallelism(32) // times two processors
	b.ReportAllocs()
	b.ResetTimer()
	b.RunParallel(func(pb *testing.PB) {
		key, value := []byte("group topic "+strconv.FormatInt(n.Add(1), 10)), make([]byte, 40)
		for pb.Next() {
			call := r.Submit(0, func(*mute, time.Time) Result {
				return Result{Records: []Record{{Key: key, Value: value}}}
			})
			if err := call.Wait(context.Background()); err != nil {
				b.Error(err)
				return
			}
		}
	})
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "ops/s")
	b.ReportMetric(float64(b.N)/float64(appends.Load()), "ops/append")
}

// BenchmarkLoad reads a million records in batches of one, as a topic has them to which
// single commits were made.
func BenchmarkLoad(b *testing.B) {
	const records = 1_000_000
	log, _, err := partition.OpenLocal(partition.LocalOptions{Dir: b.TempDir() + "/log-0", TopicID: storage.TopicID{1}})
	if err != nil {
		b.Fatal(err)
	}
	value := make([]byte, 40)
	for i := range records {
		if _, err := log.Append(batchOf(record("group topic "+strconv.Itoa(i), value))); err != nil {
			b.Fatal(err)
		}
	}
	if err := log.AwaitHighWatermark(b.Context(), records); err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for b.Loop() {
		loaded := make(chan Loaded, 1)
		r := New(Options[*mute]{
			New:      func(int32) *mute { return &mute{} },
			Listener: Listener{Loaded: func(l Loaded) { loaded <- l }},
		})
		r.Lead(0, log)
		if l := <-loaded; l.Records != records {
			b.Fatalf("%d records were loaded", l.Records)
		}
		r.Close()
	}
	if err := log.Close(); err != nil {
		b.Fatal(err)
	}
}
