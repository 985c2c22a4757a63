package wire

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

// serveScarce starts a server with 1 MiB for frames, in a bubble.
func serveScarce(t *testing.T, handle Handler) *served {
	ln := newPipes()
	s := serveOn(t, ln, Options{MaxRequestMemory: 2 << 20}, handle)
	s.reach = ln.reach
	return s
}

func answerAtOnce(_ context.Context, r *Request) Answer { return Ready(answerTo(r)) }

// padded returns a request for the test's handler with n bytes after its body.
func padded(n int) []byte {
	b := append(kmsg.NewRequestFormatter().AppendRequest(nil, initRequest(1), 1), make([]byte, n)...)
	size := len(b) - 4
	b[1], b[2], b[3] = byte(size>>16), byte(size>>8), byte(size)
	return b
}

// delay returns the virtual time that a request of n bytes takes.
func (s *served) delay(n int) time.Duration {
	synctest.Wait()
	c, began := s.dial(), time.Now()
	_ = c.SetReadDeadline(time.Time{})
	c.raw(large(n))
	c.frame()
	return time.Since(began)
}

func TestSlowUploadsDoNotDelayOthers(t *testing.T) {
	for name, c := range map[string]struct {
		sent, perSecond, other int
	}{
		"only announced":  {100, 0, 500 << 10},
		"trickling":       {100, 100, 500 << 10},
		"half sent":       {100 << 10, 0, 50 << 10},
		"nearly complete": {199 << 10, 1, 50 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				s, frame := serveScarce(t, answerAtOnce), large(200<<10)
				var uploads sync.WaitGroup
				for range 50 {
					nc := s.dial()
					uploads.Go(func() {
						_, err := nc.Write(frame[:c.sent])
						for ; err == nil && c.perSecond > 0; time.Sleep(time.Second) {
							_, err = nc.Write(make([]byte, c.perSecond))
						}
					})
				}
				for range 3 {
					if d := s.delay(c.other); d > 0 {
						t.Errorf("another request waited for %s", d)
					}
					time.Sleep(7 * time.Second)
				}
				s.cancel()
				uploads.Wait()
			})
		})
	}
}

// Uploads that each hold a part of the memory must not wait for one another forever, and
// the wait for memory is not the client's fault.
func TestInterleavedUploadsAllFinish(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := serveScarce(t, answerAtOnce)
		var uploads sync.WaitGroup
		for i := range 30 {
			c := s.dial()
			_ = c.SetReadDeadline(time.Time{})
			uploads.Go(func() {
				for part := range slices.Chunk(large((i+1)*40<<10), 16<<10) {
					c.raw(part)
					time.Sleep(100 * time.Millisecond)
				}
				c.frame()
			})
		}
		uploads.Wait()
	})
}

func TestSmallRequestsDoNotStarveALargeOne(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := serveScarce(t, func(ctx context.Context, r *Request) Answer {
			time.Sleep(100 * time.Millisecond)
			return answerAtOnce(ctx, r)
		})
		var small sync.WaitGroup
		var served atomic.Bool
		for range 20 {
			c := s.dial()
			small.Go(func() {
				for i := 0; i < 100 && !served.Load(); i++ {
					c.raw(padded(50 << 10))
					c.frame()
				}
			})
			time.Sleep(5 * time.Millisecond)
		}
		if d := s.delay(800 << 10); d > 5*time.Second {
			t.Errorf("the large request waited for %s", d)
		}
		served.Store(true)
		small.Wait()
	})
}

// A drain for a request that waits for a stalled upload must give up.
func TestTrafficFlowsPastAWaitingRequest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, frame := serveScarce(t, answerAtOnce), large(600<<10)
		s.dial().raw(frame[:590<<10])
		s.dial().raw(frame[:100])
		var total time.Duration
		for range 30 {
			total += s.delay(100 << 10)
		}
		if total != drainPatience {
			t.Errorf("3 MiB of requests waited for %s", total)
		}
	})
}

func TestUnreadResponsesKeepNoReusedFrames(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := serveScarce(t, func(ctx context.Context, r *Request) Answer {
			r.Reuse()
			return answerAtOnce(ctx, r)
		})
		s.dial().raw(padded(900 << 10))
		if d := s.delay(900 << 10); d > 0 {
			t.Errorf("another request waited for %s", d)
		}
	})
}

func TestUnreadLargeResponsesAreDropped(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := serveScarce(t, func(_ context.Context, r *Request) Answer {
			return Ready(bigAnswer{answerTo(r).(*kmsg.InitProducerIDResponse)})
		})
		s.dial().send(initRequest(1))
		time.Sleep(time.Minute)
		if d := s.delay(500 << 10); d > 0 || len(s.ended) > 0 {
			t.Errorf("with one stalled reader a request waited for %s, and %d connections ended", d, len(s.ended))
		}
		s.dial().send(initRequest(2))
		if err := <-s.ended; !errors.Is(err, errDeaf) {
			t.Errorf("the stalled reader ended with %v", err)
		}
	})
}
