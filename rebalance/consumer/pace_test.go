package consumer

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

func TestTheStartsOfALargeHandOverAreMerged(t *testing.T) {
	// 200 partitions arrive one by one, within a second.
	for partitions, want := range map[int]int{499: 200, 10_000: 3} {
		bubble.Test(t, func(t *testing.T) {
			var q startQueue
			var takers sync.WaitGroup
			taken := make(chan []*delivery, 200)
			var added []*delivery
			for i := range 200 {
				added = append(added, &delivery{})
				if q.add(added[i:]) {
					takers.Go(func() { taken <- q.take(t.Context(), paceOfStarts(partitions)) })
				}
				time.Sleep(4999 * time.Microsecond) // so that none arrives at the end of a pause
				if len(taken) == 0 {
					t.Fatal("the first partition has waited")
				}
			}
			takers.Wait()
			close(taken)
			if len(taken) != want {
				t.Errorf("in a group of %d partitions: %d starts, want %d", partitions, len(taken), want)
			}
			var all []*delivery
			for list := range taken {
				all = append(all, list...)
			}
			if !slices.Equal(all, added) {
				t.Errorf("in a group of %d partitions: %d are started, want each of %d once", partitions, len(all), len(added))
			}
		})
	}
}
