package wire

import (
	"context"
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestRespondKeepsTheOrder(t *testing.T) {
	const waits, last, fails = 1, 3, 4
	handled, seen := make(chan struct{}), make(chan struct{}, last+1)
	s := serve(t, Options{}, func(_ context.Context, r *Request) Answer {
		switch number(r) {
		case waits:
			return func(context.Context) (kmsg.Response, error) { <-handled; <-seen; return answerTo(r), nil }
		case last:
			close(handled)
		case fails:
			return Fail(errors.New("failed"))
		}
		return r.Respond(answerTo(r))
	})
	c := s.dial()
	c.send(initRequest(0), initRequest(waits), initRequest(2), initRequest(last))
	for want := range last + 1 {
		if got := c.answer(); got != want {
			t.Fatalf("answer %d, want %d", got, want)
		}
		seen <- struct{}{} // the first answer must not wait for the second
		receive1(t, "the hook", s.requests)
	}
	c.send(initRequest(fails), initRequest(5))
	c.wantEnd()
}
