//go:build integration

package broker

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// TestTransactionsRandom runs jobs of both protocols, their zombies and readers under random faults.
func TestTransactionsRandom(t *testing.T) {
	rounds := 200
	if testing.Short() {
		rounds = 20
	}
	for _, seed := range soak.Seeds(t, soak.Rounds(1, rounds)) {
		for _, daemons := range []int{1, 3} {
			t.Run(fmt.Sprint(daemons, " daemons/", seed), func(t *testing.T) { simulate(t, daemons, seed, (*sim).randomSchedule) })
		}
	}
}

func (s *sim) randomSchedule() {
	ctx, cancel := context.WithTimeout(s.t.Context(), simExpiration)
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	var producers []*simProducer
	for job := range simJobs {
		producers = append(producers, s.producer(job, 1+s.intN(2), time.Second+s.upTo(8*time.Second)), s.producer(job, 1+s.intN(2), 10*time.Second))
	}
	calm := s.disturb()
	for _, p := range producers {
		clients.Go(func() { p.transform(ctx) })
	}
	clients.Go(func() {
		for pause.Sleep(ctx, s.upTo(500*time.Millisecond)) {
			clients.Go(s.observe)
			for _, echo := range s.takeEchoes() {
				if s.intN(4) == 0 {
					clients.Go(func() { time.Sleep(s.upTo(s.upTo(5 * time.Second))); echo() })
				}
			}
		}
	})
	for pause.Sleep(ctx, s.upTo(6*time.Second)) {
		s.strike(s.intN(len(s.nodes)))
	}
	calm()
	clients.Wait()
	time.Sleep(time.Minute) // a log that has often failed is reopened late
	s.check()
	for _, p := range producers {
		s.must(p.init(false), p.write(0, 1, 2), p.finish(true))
	}
}

// observe reads a partition and an offset, which checks them. Faults may keep it from either.
func (s *sim) observe() {
	_, _, _ = s.read(int32(s.intN(simOutputs)), (*simCall).once)
	_, _ = s.fetchOffset(s.groups[s.intN(2)], int32(s.intN(simJobs)), s.intN(4) > 0, (*simCall).once)
}

// strike gives a daemon one large fault, and ends it.
func (s *sim) strike(n int) {
	switch s.intN(6) {
	case 0:
		defer s.depose(n)()
	case 1:
		defer s.fail(n, []string{"file write", "file sync", "registry", "confirm", "request peer", "reply peer"}[s.intN(6)])()
	case 2:
		defer s.fill(n, []string{"", "out", "__"}[s.intN(3)])()
	case 3: // much is under way at the power cut
		release := s.hold(n, []string{"sync", "store", "confirm"}[s.intN(3)], int32(s.intN(5)))
		time.Sleep(s.upTo(2 * time.Second))
		s.boot(n).cut()
		release()
		fallthrough
	default:
		defer s.start(n, s.stop(n))
	}
	time.Sleep(s.upTo(s.upTo(10 * time.Second)))
}

// transform consumes, transforms and produces until ctx ends. It may leave a transaction open.
func (p *simProducer) transform(ctx context.Context) {
	s := p.sim
	for err := error(nil); pause.Sleep(ctx, s.upTo(200*time.Millisecond)); {
		if err == nil {
			err = p.write([]int32{int32(s.intN(simOutputs)), int32(s.intN(simOutputs)), int32(s.intN(simOutputs))}[s.intN(3):]...)
			if s.intN(20) == 0 && !pause.Sleep(ctx, s.upTo(2*p.timeout)) {
				return
			}
			if err == nil {
				err = p.finish(s.intN(4) > 0)
			}
		} else if err = p.init(true); err != nil && pause.Sleep(ctx, s.upTo(10*time.Second)) {
			err = p.init(false)
		}
		if err == kerr.TransactionAbortable { // right only if it was fenced after its verification
			err = cmp.Or(p.add(0).do(), err)
		}
		if err == kerr.InvalidProducerIDMapping && ctx.Err() != nil {
			return // by now the id can have expired
		}
		if err != nil && err != kerr.ProducerFenced && err != kerr.InvalidProducerEpoch && !simRetries(err) {
			s.errorf("job %d gets an error that would end an application: %v", p.job, err)
		}
	}
}

// TestTransactionsCrash cuts the power at each operation on a file or the registry's records, during
// a commit, an abort and another commit. Outside a soak run it takes a sample.
func TestTransactionsCrash(t *testing.T) {
	if testing.Short() {
		t.Skip("a single client shows the race detector nothing new")
	}
	seed, stride := soak.Seed(t), soak.Choose(29, 1)
	for i, daemons := range []int{1, 3} {
		for protocol := 1; protocol <= 2; protocol++ {
			for at, reached := 1+int(seed%uint64(stride)), true; reached; at += stride {
				reached = false
				t.Run(fmt.Sprint(daemons, " daemons/protocol ", protocol, "/", at), func(t *testing.T) {
					soak.Every(t, 2, i)
					simulate(t, daemons, seed, func(s *sim) { reached = s.crashAt(at, protocol) })
				})
			}
		}
	}
}

// crashAt reports whether there were that many operations.
func (s *sim) crashAt(operation, protocol int) bool {
	p := s.producer(0, protocol, simTimeout)
	return s.crashDuring(operation, s.observe, func() error {
		return cmp.Or(p.write(0, 1), p.finish(true), p.write(1, 2), p.finish(false), p.write(0, 1, 2), p.finish(true))
	})
}

// crashDuring cuts the power at one operation of a client's work, and calls observe after the restart.
func (s *sim) crashDuring(operation int, observe func(), work func() error) bool {
	var count atomic.Int32
	crashed, done := make(chan int, 1), make(chan error, 1)
	for n := range s.nodes {
		for _, prefix := range []string{"file", "store", "confirm"} {
			defer s.on(n, prefix, func(context.Context, string) error {
				s.intN(2) // each crash keeps another part of what is not synced
				if int(count.Add(1)) == operation {
					s.boot(n).cut()
					crashed <- n
				}
				return nil
			})()
		}
	}
	s.work.Go(func() {
		err := work()
		time.Sleep(time.Second) // for the last record
		done <- err
	})
	select {
	case n := <-crashed:
		s.reboot(n)
		observe()
		s.must(<-done)
		return true
	case err := <-done:
		s.must(err)
		return false
	}
}
