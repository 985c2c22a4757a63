//go:build linux

package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// traffic is a set of applications on the topic orders.
type traffic struct {
	t        *testing.T
	sent     atomic.Int64
	running  map[string]bool // producers
	consumed buffer          // by the group, one value a line

	mu      sync.Mutex
	acked   map[string][]string // values, by producer
	places  map[string]place    // of those values
	gone    func(place) bool    // reports whether a record was on a disk that is lost
	slowest time.Duration       // of all acknowledgements
}

// place says where an acknowledged record went, and how many had been sent up to it.
type place struct {
	partition int32
	serial    int64
}

func newTraffic(t *testing.T) *traffic {
	return &traffic{
		t:       t,
		running: map[string]bool{},
		acked:   map[string][]string{},
		places:  map[string]place{},
		gone:    func(place) bool { return false },
	}
}

// repeat calls step with a new client until stop is called or the test ends.
func (tr *traffic) repeat(opts []kgo.Opt, step func(context.Context, *kgo.Client)) (stop func()) {
	cl, err := kgo.NewClient(append(opts, kgo.MetadataMinAge(250*time.Millisecond))...)
	if err != nil {
		tr.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(tr.t.Context())
	var loop sync.WaitGroup
	loop.Go(func() {
		for ctx.Err() == nil {
			step(ctx, cl)
		}
	})
	stop = sync.OnceFunc(func() {
		cancel()
		loop.Wait()
		cl.Close()
	})
	tr.t.Cleanup(stop)
	return stop
}

// produce writes to all partitions in turn. A record that fails is a failure of the test.
func (tr *traffic) produce(name string, opts []kgo.Opt) (stop func()) {
	pace := time.Tick(20 * time.Millisecond)
	opts = append(opts, kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	end := tr.repeat(opts, func(ctx context.Context, cl *kgo.Client) {
		<-pace
		serial := tr.sent.Add(1)
		value, began, result := fmt.Sprint(name, "-", serial), time.Now(), make(chan error, 1)
		record := &kgo.Record{Topic: "orders", Value: []byte(value)}
		cl.Produce(context.Background(), record, func(_ *kgo.Record, err error) { result <- err })
		select {
		case <-ctx.Done():
		case err := <-result:
			if err != nil {
				tr.t.Errorf("record %s: %v", value, err)
				return
			}
			tr.mu.Lock()
			defer tr.mu.Unlock()
			tr.acked[name] = append(tr.acked[name], value)
			tr.places[value] = place{record.Partition, serial}
			tr.slowest = max(tr.slowest, time.Since(began))
		}
	})
	tr.running[name] = true
	return func() {
		end()
		delete(tr.running, name)
	}
}

// consume runs a member of the group billing.
func (tr *traffic) consume(opts []kgo.Opt) (stop func()) {
	opts = append(opts, kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.FetchMaxWait(500*time.Millisecond),
		kgo.HeartbeatInterval(500*time.Millisecond), kgo.AutoCommitInterval(200*time.Millisecond))
	return tr.repeat(opts, func(ctx context.Context, cl *kgo.Client) {
		fetches := cl.PollFetches(ctx)
		fetches.EachRecord(func(r *kgo.Record) { fmt.Fprintf(&tr.consumed, "%s\n", r.Value) })
		fetches.EachError(func(_ string, _ int32, err error) {
			for _, refusal := range []error{kerr.TopicAuthorizationFailed, kerr.GroupAuthorizationFailed, kerr.SaslAuthenticationFailed} {
				if errors.Is(err, refusal) {
					tr.t.Errorf("a member of billing: %v", err)
				}
			}
		})
	})
}

// acknowledged returns the values of each producer so far.
func (tr *traffic) acknowledged() map[string][]string {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return maps.Clone(tr.acked)
}

// loseRecords excuses the consumers from what has been sent to these partitions so far. The function that it
// returns waits until each of their new logs is longer than the lost one, so that no offset is past the end.
func (tr *traffic) loseRecords(partitions ...int32) (awaitLongerLogs func()) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	last := tr.sent.Load()
	tr.gone = func(p place) bool { return p.serial <= last && slices.Contains(partitions, p.partition) }
	return func() {
		tr.t.Helper()
		until(tr.t, patience, "the new logs are longer than the lost ones", func() bool {
			tr.mu.Lock()
			defer tr.mu.Unlock()
			lead := map[int32]int{}
			for _, p := range tr.places {
				if tr.gone(p) {
					lead[p.partition]--
				} else {
					lead[p.partition]++
				}
			}
			return !slices.ContainsFunc(partitions, func(p int32) bool { return lead[p] < 10 })
		})
	}
}

// kept returns the acknowledged values that were on no lost disk.
func (tr *traffic) kept() (values []string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for value, p := range tr.places {
		if !tr.gone(p) {
			values = append(values, value)
		}
	}
	return values
}

// writes waits until each running producer has written more.
func (tr *traffic) writes() {
	tr.t.Helper()
	const more = 24 // several records for each partition
	before := tr.acknowledged()
	for name := range tr.running {
		until(tr.t, patience, name+" writes", func() bool { return len(tr.acknowledged()[name]) >= len(before[name])+more })
	}
}

// flows waits until each running producer has written more, and until the group and another
// consumer have read every record that was ever acknowledged, unless it was on a lost disk.
func (tr *traffic) flows(other func() string) {
	tr.t.Helper()
	tr.writes()
	want := tr.kept()
	for name, output := range map[string]func() string{"the group billing": tr.consumed.String, "the other consumer": other} {
		until(tr.t, patience, name+" has read all acknowledged records", func() bool {
			read := map[string]bool{}
			for value := range strings.FieldsSeq(output()) {
				read[value] = true
			}
			return !slices.ContainsFunc(want, func(value string) bool { return !read[value] })
		})
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.t.Logf("%d records acknowledged and read; the slowest acknowledgement took %.1f s", len(want), tr.slowest.Seconds())
}
