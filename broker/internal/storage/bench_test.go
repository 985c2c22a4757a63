package storage_test

import (
	"bytes"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/muster-io/muster/broker/internal/storage"
)

func openBench(b *testing.B, dir string) *storage.Log {
	b.Helper()
	l, _, err := storage.Open(dir, storage.Options{}, 0)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		if err := l.Close(); err != nil {
			b.Error(err)
		}
	})
	return l
}

// BenchmarkAppendSynced appends on the disk of this machine and waits until the
// batch is synced. window is how many appends are under way in each log at once.
func BenchmarkAppendSynced(b *testing.B) {
	for _, c := range []struct{ logs, window, bytes int }{
		{1, 1, 1000}, {1, 5, 16_000}, {6, 1, 16_000}, {6, 5, 16_000}, {6, 5, 100_000},
	} {
		b.Run(fmt.Sprintf("logs=%d/window=%d/bytes=%d", c.logs, c.window, c.bytes), func(b *testing.B) {
			batch := plain(10, 1000, c.bytes/10)
			var logs []*storage.Log
			for i := range c.logs {
				logs = append(logs, openBench(b, filepath.Join(b.TempDir(), fmt.Sprint(i))))
			}
			b.SetBytes(int64(len(batch)))
			b.ResetTimer()
			var done atomic.Int64
			var wg sync.WaitGroup
			for _, l := range logs {
				for range c.window {
					wg.Go(func() {
						own := append([]byte(nil), batch...)
						for done.Add(1) <= int64(b.N) {
							at, err := l.Append(own, 0, 0)
							if err == nil {
								err = l.AwaitDurable(b.Context(), at.Next)
							}
							if err != nil {
								b.Error(err)
								return
							}
						}
					})
				}
			}
			wg.Wait()
		})
	}
}

// BenchmarkAppendShared appends 150 bytes to one of many logs and waits until they are
// synced, with a journal for all logs and without.
func BenchmarkAppendShared(b *testing.B) {
	const logs = 50
	for _, journaled := range []bool{false, true} {
		for _, appenders := range []int{16, 64} {
			b.Run(fmt.Sprintf("journal=%v/appenders=%d", journaled, appenders), func(b *testing.B) {
				dir := b.TempDir()
				var journal *storage.Journal
				if journaled {
					journal = openBenchJournal(b, filepath.Join(dir, "journal"))
				}
				var open [logs]*storage.Log
				for i := range open {
					l, _, err := storage.Open(filepath.Join(dir, fmt.Sprint(i)), storage.Options{Journal: journal, JournalID: storage.JournalID{Partition: int32(i)}}, 0)
					if err != nil {
						b.Fatal(err)
					}
					b.Cleanup(func() {
						if err := l.Close(); err != nil {
							b.Error(err)
						}
					})
					open[i] = l
				}
				batch := plain(1, 1000, 75)
				b.SetBytes(int64(len(batch)))
				b.ResetTimer()
				var done atomic.Int64
				var wg sync.WaitGroup
				for range appenders {
					wg.Go(func() {
						for n := done.Add(1); n <= int64(b.N); n = done.Add(1) {
							l := open[n*7919%logs]
							at, err := l.Append(bytes.Clone(batch), 0, 0)
							if err == nil {
								err = l.AwaitDurable(b.Context(), at.Next)
							}
							if err != nil {
								b.Error(err)
								return
							}
						}
					})
				}
				wg.Wait()
				b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "appends/s")
			})
		}
	}
}

func openBenchJournal(b *testing.B, dir string) *storage.Journal {
	b.Helper()
	j, err := storage.OpenJournal(dir, storage.JournalOptions{})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		if err := j.Close(); err != nil {
			b.Error(err)
		}
	})
	return j
}

// BenchmarkAppend leaves out the disk: what checking and bookkeeping cost.
func BenchmarkAppend(b *testing.B) {
	for _, records := range []int{1, 100} {
		b.Run(fmt.Sprintf("records=%d", records), func(b *testing.B) {
			l := openBench(b, b.TempDir())
			batch := plain(records, 1000, 100)
			b.SetBytes(int64(len(batch)))
			b.ReportAllocs()
			for b.Loop() {
				if _, err := l.Append(batch, 0, 0); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func BenchmarkRead(b *testing.B) {
	l := openBench(b, b.TempDir())
	const batches = 4000
	batch := plain(10, 1000, 1600)
	for range batches {
		if _, err := l.Append(batch, 0, 0); err != nil {
			b.Fatal(err)
		}
	}
	if err := l.AwaitDurable(b.Context(), l.End()); err != nil {
		b.Fatal(err)
	}
	for _, maxBytes := range []int{1, 100_000, 1 << 20} {
		b.Run(fmt.Sprintf("bytes=%d", maxBytes), func(b *testing.B) {
			b.ReportAllocs()
			i := int64(0)
			for b.Loop() {
				i += 7919
				got, err := l.Read(i*10%(batches*10-1000), l.End(), maxBytes)
				if err != nil {
					b.Fatal(err)
				}
				b.SetBytes(int64(len(got)))
			}
		})
	}
}

// BenchmarkRegion reads a log from its start to its end, as a consumer does: each region
// begins where the last one ended.
func BenchmarkRegion(b *testing.B) {
	for _, batchBytes := range []int{1000, 16_000} {
		for _, maxBytes := range []int{16_000, 1 << 20} {
			b.Run(fmt.Sprintf("batch=%d/bytes=%d", batchBytes, maxBytes), func(b *testing.B) {
				l := openBench(b, b.TempDir())
				batch := plain(10, 1000, batchBytes/10)
				for range 40_000_000 / batchBytes {
					if _, err := l.Append(batch, 0, 0); err != nil {
						b.Fatal(err)
					}
				}
				if err := l.AwaitDurable(b.Context(), l.End()); err != nil {
					b.Fatal(err)
				}
				b.ReportAllocs()
				next := int64(0)
				for b.Loop() {
					r, err := l.Region(next, maxBytes)
					if err != nil {
						b.Fatal(err)
					}
					if next = r.Next(); next == l.End() {
						next = 0
					}
					r.Release()
				}
			})
		}
	}
}

// BenchmarkCompact compacts a million records of 100 bytes in batches of 20: to few
// keys, of which each batch loses nearly all, and to as many keys as there are records.
func BenchmarkCompact(b *testing.B) {
	const records, perBatch = 1_000_000, 20
	for _, keys := range []int{100, records} {
		b.Run(fmt.Sprintf("keys=%d", keys), func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				l := openBench(b, b.TempDir())
				for i := 0; i < records; i += perBatch {
					batch := make([]keyed, perBatch)
					for j := range batch {
						batch[j] = keyed{ts: int64(i), key: fmt.Sprintf("key-%08d", (i+j)%keys), value: fmt.Sprintf("%080d", i)}
					}
					appendTo(b, l, keyedBatch(storage.CodecNone, -1, -1, batch))
				}
				if err := l.Roll(); err != nil {
					b.Fatal(err)
				}
				b.StartTimer()
				done, err := l.Compact(b.Context(), storage.CompactOptions{})
				if err != nil || done.RecordsAfter != int64(keys) {
					b.Fatalf("%+v, %v", done, err)
				}
				b.SetBytes(done.BytesBefore)
			}
		})
	}
}
