//go:build integration

package tests

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// BenchmarkCommitWithEpochs lets a consumer's commits to the registry take turns with commits of the offsets
// alone. The processor time is that of the daemon and its client together.
//
//	go test -tags=integration ./broker/tests -run '^$' -bench CommitWithEpochs -benchtime 20x
func BenchmarkCommitWithEpochs(b *testing.B) {
	const commitsPerTurn = 50
	st := openStore(b, daemontest.Start(b, config(b)))
	for _, partitions := range []int32{1, 10, 100} {
		b.Run(fmt.Sprint("partitions=", partitions), func(b *testing.B) {
			kinds := []struct {
				name      string
				topicID   uuid.UUID
				commits   []offsets.Commit
				took, cpu time.Duration
			}{{name: "plain"}, {name: "epochs", topicID: uuid.New()}}
			paths := func(kind string) registry.GroupPaths { return registry.Root("").Group(fmt.Sprint(kind, partitions)) }
			for i := range kinds {
				k := &kinds[i]
				for number := range partitions {
					p := registry.Partition{Topic: "bench", Home: 1, Number: number}
					res, err := st.Txn(b.Context(), registry.Txn{Then: []registry.Op{registry.Put(paths(k.name).Owner(p), []byte("c-0"), 0)}})
					if err != nil {
						b.Fatal(err)
					}
					k.commits = append(k.commits, offsets.Commit{Partition: p, Token: res.Revision, Epoch: offsets.EpochOf(0), TopicID: k.topicID})
				}
			}
			for b.Loop() {
				for i := range kinds {
					k := &kinds[i]
					store, began, used := offsets.NewRegistry(st, paths(k.name)), time.Now(), processorTime(b)
					for range commitsPerTurn {
						commitNext(b, store, k.commits)
					}
					k.took += time.Since(began)
					k.cpu += processorTime(b) - used
				}
			}
			for _, k := range kinds {
				b.ReportMetric(float64(k.took.Microseconds())/float64(b.N*commitsPerTurn), k.name+"-µs")
				b.ReportMetric(float64(k.cpu.Microseconds())/float64(b.N*commitsPerTurn), k.name+"-cpu-µs")
			}
		})
	}
}

func commitNext(b *testing.B, store offsets.Store, commits []offsets.Commit) {
	outcomes, err := store.Commit(b.Context(), commits)
	if err != nil {
		b.Fatal(err)
	}
	for i, out := range outcomes {
		if !out.Stored {
			b.Fatalf("%+v", out)
		}
		commits[i].Offset, commits[i].Previous = commits[i].Offset+1, out.Now.Revision
	}
}

func processorTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
