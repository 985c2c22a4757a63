//go:build integration

package tests

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
)

// BenchmarkOffsetCommit is the commits per second that are acknowledged, each connection
// waiting for the answer of one before it sends the next; offsets/s counts partitions.
//
//	go test -tags=integration ./broker/tests -run '^$' -bench BenchmarkOffsetCommit -benchtime 3s
func BenchmarkOffsetCommit(b *testing.B) {
	d := daemontest.Start(b, config(b))
	create(b, openStore(b, d), "bench", 100, 1)
	shown(b, d, "bench")
	for _, c := range []struct {
		version                         int16
		connections, groups, partitions int
	}{
		{0, 1, 1, 1}, {0, 16, 16, 1}, {0, 16, 16, 10},
		{2, 1, 1, 1}, {2, 16, 1, 1}, {2, 16, 16, 1}, {2, 64, 64, 1}, {2, 16, 16, 100}, {2, 64, 64, 100}, {8, 16, 16, 1},
	} {
		b.Run(fmt.Sprintf("version=%d/connections=%d/groups=%d/partitions=%d", c.version, c.connections, c.groups, c.partitions), func(b *testing.B) {
			commitInParallel(b, d, c.version, c.connections, c.groups, c.partitions)
		})
	}
}

func commitInParallel(b *testing.B, d *broker.Daemon, version int16, connections, groups, partitions int) {
	var sockets []*socket
	for i := range connections {
		s := dial(b, d)
		sockets = append(sockets, s)
		list := make([]at, partitions)
		for {
			resp := s.ask(commitRequest(version, fmt.Sprint("group-", i%groups), append(list[:0:0], at{topic: "bench"})...)).(*kmsg.OffsetCommitResponse)
			if resp.Topics[0].Partitions[0].ErrorCode == 0 {
				break
			}
			find := kmsg.NewPtrFindCoordinatorRequest()
			find.CoordinatorKey = fmt.Sprint("group-", i%groups)
			s.ask(find)
			time.Sleep(10 * time.Millisecond)
		}
	}
	b.ResetTimer()
	began := time.Now()
	var all sync.WaitGroup
	for i, s := range sockets {
		all.Go(func() {
			list := make([]at, partitions)
			for n := i; n < b.N; n += connections {
				for p := range list {
					list[p] = at{topic: "bench", number: int32((i + p) % 100), offset: int64(n)}
				}
				resp, err := s.try(commitRequest(version, fmt.Sprint("group-", i%groups), list...))
				if err != nil || resp.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode != 0 {
					b.Errorf("%v %+v", err, resp)
					return
				}
			}
		})
	}
	all.Wait()
	seconds := time.Since(began).Seconds()
	b.ReportMetric(float64(b.N)/seconds, "commits/s")
	b.ReportMetric(float64(b.N*partitions)/seconds, "offsets/s")
}
