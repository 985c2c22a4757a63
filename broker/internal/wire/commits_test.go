package wire

import (
	"context"
	"net"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestSoleCommit(t *testing.T) {
	sole, answer := make(chan bool, 3), make(chan struct{})
	handle := func(_ context.Context, r *Request) Answer {
		sole <- r.SoleCommit()
		return func(context.Context) (kmsg.Response, error) { <-answer; return r.Body.ResponseKind(), nil }
	}
	s, ln := New(Options{}), newListener(t)
	s.Register(keyInit, 0, 0, handle)
	s.Register(keyOffsetCommit, 2, 2, handle)
	var serving sync.WaitGroup
	serving.Go(func() { _ = s.Serve(t.Context(), ln) })
	t.Cleanup(serving.Wait)
	nc, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	c, commit := &rawConn{nc, t}, &kmsg.OffsetCommitRequest{Version: 2}
	c.send(initRequest(0), commit, commit)
	for i, want := range []bool{false, true, false} {
		if got := receive1(t, "a handler", sole); got != want {
			t.Errorf("request %d: got %t", i, got)
		}
	}
	close(answer)
	for range 3 {
		c.frame()
	}
	c.send(commit)
	if !receive1(t, "a handler", sole) {
		t.Error("a commit after all answers is not the only one")
	}
}
