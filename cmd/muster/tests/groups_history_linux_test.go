//go:build integration

package tests

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/registrytest"
)

// BenchmarkHistoryOfTheCluster reports the processor time of the command, for 1,000 groups with 12 offsets and
// one entry for each hour. Half of the groups have a new entry, and the others have rested for two days.
func BenchmarkHistoryOfTheCluster(b *testing.B) {
	b.Run("20 entries", func(b *testing.B) { benchmarkHistory(b, 20, "--since 10m", "-o table", "-o json") })
	b.Run("1000 entries", func(b *testing.B) { benchmarkHistory(b, history.Kept, "--since 10m") })
}

func benchmarkHistory(b *testing.B, entries int, variants ...string) {
	srv := registrytest.Start(b)
	plantHistories(b, srv.Store, 1000, entries)
	for _, flags := range variants {
		b.Run(flags, func(b *testing.B) {
			var used time.Duration
			began := ownProcessorTime(b)
			for b.Loop() {
				cmd := exec.Command(os.Args[0], strings.Fields("groups history "+flags+" --etcd-endpoints "+srv.Endpoint)...)
				cmd.Env = append(os.Environ(), asMuster+"=1")
				if _, err := cmd.Output(); err != nil {
					b.Fatal(err)
				}
				used += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
			}
			b.ReportMetric(used.Seconds()/float64(b.N), "cpu-s/op")
			b.ReportMetric((ownProcessorTime(b)-began).Seconds()/float64(b.N), "etcd-cpu-s/op")
		})
	}
}

// ownProcessorTime includes that of the embedded etcd.
func ownProcessorTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func plantHistories(b *testing.B, st registry.Store, size, entries int) {
	daemon := registry.Put(registry.Root("").Broker(1), []byte(`{"version":1,"host":"127.0.0.1","port":1,"jmx_port":-1,"timestamp":"1"}`), 0)
	if _, err := st.Txn(b.Context(), registry.Txn{Then: []registry.Op{daemon}}); err != nil {
		b.Fatal(err)
	}
	if _, err := registry.CreateTopic(b.Context(), st, "", registry.TopicSpec{Name: "orders", Partitions: 12, NoLog: true}, nil); err != nil {
		b.Fatal(err)
	}
	for g := range size {
		paths := registry.Root("").Group(fmt.Sprint("group-", g))
		var ops []registry.Op
		var names []string
		for n := range int32(12) {
			p := registry.Partition{Topic: "orders", Number: n}
			names, ops = append(names, p.Name()), append(ops, registry.Put(paths.Offset(p), []byte("7"), 0))
		}
		for i := range entries {
			member := fmt.Sprint("worker-", i/2)
			rec := registry.HistoryRecord{Member: member, Action: registry.ActionClaimed, Partitions: map[string][]string{"orders": names}, Causes: history.Of(member, history.Joined)}
			if i%2 == 1 {
				rec.Action, rec.Causes = registry.ActionReleased, history.Of(member, history.Left)
			}
			ops = append(ops, history.Put(paths, rec, time.Now().Add(time.Duration(i+1-entries-g%2*48)*time.Hour).UnixMilli(), 1))
		}
		for part := range slices.Chunk(ops, registry.MaxTxnOps) {
			if _, err := st.Txn(b.Context(), registry.Txn{Then: part}); err != nil {
				b.Fatal(err)
			}
		}
	}
}
