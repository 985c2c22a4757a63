package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

// result is what is printed.
type result struct {
	Records   int64   `json:"records"` // that were counted
	Bytes     int64   `json:"bytes"`   // of their values
	Seconds   float64 `json:"seconds"`
	ServerCPU float64 `json:"server_cpu_s"` // in that time, if -pid was given
	ClientCPU float64 `json:"client_cpu_s"`
	Total     int64   `json:"total"` // records, with those that were not counted
	P50       float64 `json:"p50_ms,omitempty"`
	P99       float64 `json:"p99_ms,omitempty"`
}

// meter counts records between two moments, so that neither the start of the client nor what is under way
// at its end is in the result.
type meter struct {
	options
	records atomic.Int64
	at      [3]moment // the first record, and what is counted
}

type moment struct {
	time           time.Time
	records        int64
	server, client time.Duration
}

func (m *meter) look() (now moment, err error) {
	now.time, now.records = time.Now(), m.records.Load()
	var err1, err2 error
	now.client, err1 = rig.CPUTime(os.Getpid())
	if m.pid > 0 {
		now.server, err2 = rig.CPUTime(m.pid)
	}
	return now, errors.Join(err1, err2)
}

// stallLimit bounds the wait for the next record: a new topic needs its files, and many files take long to sync.
const stallLimit = time.Minute

// run returns when the time is over. It begins and ends with the arrival of a record, so that servers which acknowledge
// much at once, now and then, get what is theirs.
func (m *meter) run(ctx context.Context) error {
	for i, wait := range []time.Duration{0, m.warm, m.long} {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if err := m.arrival(ctx); err != nil {
			return err
		}
		now, err := m.look()
		if err != nil {
			return err
		}
		m.at[i] = now
	}
	return nil
}

func (m *meter) arrival(ctx context.Context) error {
	before := m.records.Load()
	for began := time.Now(); m.records.Load() == before; {
		if time.Since(began) > stallLimit {
			return fmt.Errorf("no record in %s", stallLimit)
		}
		select {
		case <-time.After(time.Millisecond / 2):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

func (m *meter) result() *result {
	from, to := m.at[1], m.at[2]
	records := to.records - from.records
	return &result{
		Records: records, Bytes: records * int64(m.size), Total: m.records.Load(), Seconds: to.time.Sub(from.time).Seconds(),
		ServerCPU: (to.server - from.server).Seconds(), ClientCPU: (to.client - from.client).Seconds(),
	}
}

// percentile sorts, and returns milliseconds.
func percentile(latencies []time.Duration, percent int) float64 {
	if len(latencies) == 0 {
		return 0
	}
	slices.Sort(latencies)
	return latencies[len(latencies)*percent/100].Seconds() * 1000
}
