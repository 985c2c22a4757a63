package wire

import (
	"context"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

// serveParking is like serveScarce, and parks every JoinGroup for good.
func serveParking(t *testing.T) *served {
	s := serveScarce(t, answerAtOnce)
	s.table.entries[kmsg.JoinGroup] = entry{}
	s.Register(kmsg.JoinGroup.Int16(), 0, 0, func(_ context.Context, r *Request) Answer {
		r.Release(10)
		return func(ctx context.Context) (kmsg.Response, error) { <-ctx.Done(); return nil, ctx.Err() }
	})
	return s
}

func TestParkedRequestsReturnTheirMemory(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, began := serveParking(t), time.Now()
		for range 20 {
			s.dial().send(&kmsg.JoinGroupRequest{Protocols: []kmsg.JoinGroupRequestProtocol{{Metadata: make([]byte, 400<<10)}}})
		}
		if s.delay(700 << 10); time.Since(began) > 0 {
			t.Errorf("the requests waited for %s", time.Since(began))
		}
		s.cancel()
		for range 21 {
			<-s.ended
		}
		if s.frames.free != s.frames.size || s.decoded.free != s.decoded.size {
			t.Errorf("%d and %d bytes are free", s.frames.free, s.decoded.free)
		}
	})
}

func TestRequestsBehindAParkedOneDoNotKeepTheMemory(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := serveParking(t)
		modest, greedy := s.dial(), s.dial()
		modest.send(&kmsg.JoinGroupRequest{})
		greedy.send(&kmsg.JoinGroupRequest{})
		greedy.raw(large(700 << 10))
		if d := s.delay(700 << 10); d > slowestAfter+slowestChecks {
			t.Errorf("another request waited for %s", d)
		}
		if err := <-s.ended; err != errParked || len(s.ended) > 0 {
			t.Errorf("a connection ended with %v, and %d more", err, len(s.ended))
		}
		s.cancel()
	})
}
