package wire

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

// producing is a server whose Produce takes a while to store a request.
type producing struct {
	*Server
	handled, stored atomic.Int32
}

func serveProducers(t *testing.T, ln net.Listener, storing time.Duration) *producing {
	s := &producing{Server: New(Options{})}
	s.Register(int16(kmsg.Metadata), 0, 12, empty)
	s.Register(int16(kmsg.Produce), 0, 9, func(_ context.Context, r *Request) Answer {
		s.handled.Add(1)
		return func(context.Context) (kmsg.Response, error) {
			time.Sleep(storing)
			s.stored.Add(1)
			if r.unacknowledged {
				return nil, nil
			}
			return kmsg.NewPtrProduceResponse(), nil
		}
	})
	result := make(chan error)
	go func() { result <- s.Serve(context.Background(), ln) }()
	t.Cleanup(func() {
		if err := s.Shutdown(context.Background()); err != nil {
			t.Error(err)
		}
		if err := <-result; err != nil {
			t.Error(err)
		}
	})
	return s
}

// dismiss starts DismissProducers. The channel tells how long it took.
func (s *producing) dismiss(limit time.Duration) <-chan time.Duration {
	took, began := make(chan time.Duration, 1), time.Now()
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		defer cancel()
		s.DismissProducers(ctx)
		took <- time.Since(began)
	}()
	return took
}

func produceFrame(clientID string, version, acks int16) []byte {
	req := &kmsg.ProduceRequest{Version: version, Acks: acks}
	return kmsg.NewRequestFormatter(kmsg.FormatterClientID(clientID)).AppendRequest(nil, req, 77)
}

func dialPipes(t *testing.T, ln *pipes) *rawConn {
	nc, _ := ln.reach()
	t.Cleanup(func() { _ = nc.Close() })
	return &rawConn{nc, t}
}

// The connection ends only when the producer can make no more requests and all are stored.
func TestDismissedProducerIsBlockedAndStoredBeforeTheEnd(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ln := newPipes()
		s, c := serveProducers(t, ln, time.Second), dialPipes(t, ln)
		c.raw(produceFrame("producer-1", 2, 1))
		c.frame()
		took := s.dismiss(time.Minute)
		for range maxUnanswered {
			time.Sleep(quietTime * 9 / 10)
			c.raw(produceFrame("producer-1", 2, 1))
		}
		c.wantEnd()
		if n := s.stored.Load(); n != 1+maxUnanswered {
			t.Errorf("%d requests were stored at the end, want %d", n, 1+maxUnanswered)
		}
		if d := <-took; d > 6*time.Second {
			t.Errorf("the dismissal took %v", d)
		}
	})
}

func TestDismissalLeavesOtherClientsAlone(t *testing.T) {
	for name, frame := range map[string][]byte{
		"a new producer":       produceFrame("producer-1", 3, 1),
		"the Scala producer":   produceFrame("", 0, 1),
		"sarama":               produceFrame("sarama", 0, 1),
		"a new client's start": kmsg.NewRequestFormatter().AppendRequest(nil, &kmsg.MetadataRequest{Version: 4}, 77),
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				ln := newPipes()
				s, c := serveProducers(t, ln, 0), dialPipes(t, ln)
				dialPipes(t, ln) // a probe
				c.raw(frame)
				c.frame()
				time.Sleep(time.Second)
				if d := <-s.dismiss(time.Minute); d != 0 {
					t.Errorf("the dismissal took %v", d)
				}
				c.raw(frame)
				c.frame()
			})
		})
	}
}

// A producer that needs no responses to go on would repeat all that it sends meanwhile.
func TestDismissalEndsAProducerWithManyRequestsInFlight(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ln := newPipes()
		s, c := serveProducers(t, ln, 0), dialPipes(t, ln)
		c.raw(produceFrame("deep", 2, 1))
		c.frame()
		s.dismiss(time.Minute)
		for err := error(nil); err == nil; _, err = c.Write(produceFrame("deep", 2, 1)) {
			time.Sleep(10 * time.Millisecond)
		}
		if n := s.handled.Load(); n > 2*maxUnanswered {
			t.Errorf("the server took %d requests without a response", n)
		}
	})
}

func TestProducerWithoutAcksIsCutInAPause(t *testing.T) {
	const period = 20 * time.Millisecond
	// The slow server never has all requests stored.
	for _, storing := range []time.Duration{0, 2 * period} {
		bubble.Test(t, func(t *testing.T) {
			ln := newPipes()
			s, c := serveProducers(t, ln, storing), dialPipes(t, ln)
			frame := produceFrame("", 0, 0)
			c.raw(frame)
			synctest.Wait()
			took := s.dismiss(time.Minute)
			ended := make(chan time.Time, 1)
			go func() {
				_, _ = io.Copy(io.Discard, c)
				ended <- time.Now()
			}()
			written, last := int32(0), time.Now()
			for err := error(nil); err == nil; _, err = c.Write(frame) {
				written, last = written+1, time.Now()
				time.Sleep(period)
			}
			if d := <-took; d > hurryTime+quietTime || s.handled.Load() != written {
				t.Errorf("after %v the server has handled %d of %d requests", d, s.handled.Load(), written)
			}
			if margin := period - (<-ended).Sub(last); storing == 0 && margin < period/4 {
				t.Errorf("the connection ended %v before the next request", margin)
			}
		})
	}
}

// After a plain close, the first write would succeed and be lost.
func TestProducerWithoutAcksFailsItsNextWrite(t *testing.T) {
	t.Parallel()
	ln := newListener(t)
	s := serveProducers(t, ln, 0)
	nc, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	c := &rawConn{nc, t}
	c.raw(produceFrame("", 0, 0))
	c.send(kmsg.NewPtrMetadataRequest())
	c.frame()
	<-s.dismiss(patience)
	if _, err := c.Write(produceFrame("", 0, 0)); err == nil {
		t.Error("the write after the dismissal succeeded")
	}
	if late, err := net.Dial("tcp", ln.Addr().String()); err == nil {
		_ = late.Close()
		t.Error("the server still accepts connections")
	}
}

func TestDismissalEndsWithItsContext(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ln := newPipes()
		s := serveProducers(t, ln, time.Minute)
		dialPipes(t, ln).raw(produceFrame("producer-1", 0, 1))
		if d := <-s.dismiss(time.Second); d != time.Second {
			t.Errorf("the dismissal took %v", d)
		}
	})
}
