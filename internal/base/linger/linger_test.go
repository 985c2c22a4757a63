package linger

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

const writeTime = 300 * time.Microsecond

// startLoop returns a function that submits a request and returns how long it took.
func startLoop(t *testing.T) (submit func() time.Duration) {
	s, queue := New(), make(chan chan struct{}, 1000)
	ctx, cancel := context.WithCancel(context.Background())
	var loop sync.WaitGroup
	t.Cleanup(func() { cancel(); loop.Wait() })
	loop.Go(func() {
		for ctx.Err() == nil {
			n := len(queue)
			if n == 0 {
				s.Wait(ctx)
				continue
			}
			time.Sleep(writeTime)
			s.Answer(n, writeTime, func() {
				for range n {
					close(<-queue)
				}
			})
		}
	})
	return func() time.Duration {
		began, done := time.Now(), make(chan struct{})
		queue <- done
		s.Arrived()
		<-done
		return time.Since(began)
	}
}

func TestWaitingClientsShareOneWrite(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		submit := startLoop(t)
		var clients sync.WaitGroup
		for i := range 8 {
			clients.Go(func() {
				for round := range 50 {
					time.Sleep(time.Duration(i+1) * time.Microsecond)
					// The first client is a round ahead, so the others miss it at the end.
					if took := submit(); round > 1 && round < 48 && took > writeTime+8*time.Microsecond {
						t.Errorf("client %d, round %d: %v for a write of %v", i, round, took, writeTime)
					}
				}
			})
		}
		clients.Wait()
	})
}

func TestLoneClientIsNeverDelayed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		submit := startLoop(t)
		for pause := time.Duration(0); pause < 3*limit; pause += limit / 10 {
			time.Sleep(pause)
			if took := submit(); took != writeTime {
				t.Fatalf("after a pause of %v: %v for a write of %v", pause, took, writeTime)
			}
		}
	})
}

// Without lingering, a request waits for at most the running write and its own.
func TestIndependentRequestsAreRarelyDelayed(t *testing.T) {
	for _, gap := range []time.Duration{20 * time.Microsecond, 100 * time.Microsecond, 300 * time.Microsecond, limit} {
		bubble.Test(t, func(t *testing.T) {
			const requests = 20_000
			submit, random := startLoop(t), rand.New(rand.NewPCG(1, 2))
			times := make(chan time.Duration, requests)
			for range requests {
				time.Sleep(time.Duration(random.ExpFloat64() * float64(gap)))
				go func() { times <- submit() }()
			}
			delayed := 0
			for range requests {
				took := <-times
				if took > 3*writeTime {
					t.Fatalf("a request every %v: one took %v", gap, took)
				}
				if took > 2*writeTime {
					delayed++
				}
			}
			if delayed > requests/20 {
				t.Errorf("a request every %v: %d of %d were delayed", gap, delayed, requests)
			}
		})
	}
}
