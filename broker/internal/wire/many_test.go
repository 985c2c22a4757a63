package wire

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/isolate"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// Environment of a process that holds connections for a test: each process may have only
// so many files open, and here both ends would be in one.
const (
	holdAddress = "MUSTER_TEST_HOLD_ADDRESS"
	holdCount   = "MUSTER_TEST_HOLD_COUNT"
)

// TestHoldConnections is that process.
func TestHoldConnections(t *testing.T) {
	n, _ := strconv.Atoi(os.Getenv(holdCount))
	if n == 0 {
		t.Skip("only as a process of another test")
	}
	for i := range n {
		nc, err := net.Dial("tcp", os.Getenv(holdAddress))
		if err != nil {
			t.Fatalf("connection %d: %v", i, err)
		}
		if i%2 == 0 { // half of them have been used
			c := &rawConn{nc, t}
			c.send(initRequest(1))
			c.answer()
		}
		defer nc.Close()
	}
	fmt.Println("held")
	_, _ = io.Copy(io.Discard, os.Stdin) // until the test ends
}

// Thousands of connections on which nothing happens cost little, and do not keep others
// from being served.
func TestIdleConnectionsAreCheap(t *testing.T) {
	if !isolate.Run(t, nil) {
		return
	}
	want := soak.Choose(2000, 10_000)
	if race.Enabled {
		want = 1000 // their memory is not that of the program
	}
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	n := min(want, int(limit.Cur)-500)
	s := serve(t, Options{MaxConnections: want + 1}, func(_ context.Context, r *Request) Answer { return Ready(answerTo(r)) })
	// What the process allocates once would dominate where it may open only a few hundred files.
	var first []*rawConn
	for range 400 {
		c := s.dial()
		c.send(initRequest(1))
		c.answer()
		first = append(first, c)
	}
	for _, c := range first {
		_ = c.Close()
		receive1(t, "the end of a connection", s.ended)
	}
	before, others := inUse(), runtime.NumGoroutine()
	hold := exec.Command(os.Args[0], "-test.run=^TestHoldConnections$")
	hold.Env = append(os.Environ(), holdAddress+"="+s.addr, holdCount+"="+strconv.Itoa(n))
	end, err := hold.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := hold.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := hold.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = end.Close(); _ = hold.Wait() }()
	for lines := bufio.NewScanner(out); ; {
		if !lines.Scan() {
			t.Fatal("the other process has failed")
		}
		if lines.Text() == "held" {
			break
		}
	}
	wait.For(t, func() string {
		if running := runtime.NumGoroutine(); running > n+others+5 {
			return fmt.Sprintf("%d goroutines for %d dozing connections", running, n)
		}
		return ""
	})
	each := (inUse() - before) / n
	t.Logf("%d connections, %d bytes each", n, each)
	if each > 8<<10 && !race.Enabled {
		t.Errorf("an idle connection takes %d bytes", each)
	}
	c := s.dial()
	c.send(initRequest(7))
	if got := c.answer(); got != 7 {
		t.Errorf("answer %d", got)
	}
}

// inUse is the memory of heap and stacks.
func inUse() int {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // pools are emptied by the second
	runtime.ReadMemStats(&m)
	return int(m.HeapInuse + m.StackInuse)
}

// A connection that wakes goes on as if it had not slept.
func TestAConnectionDozesAndWakes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ln := newPipes()
		s := serveOn(t, ln, Options{}, func(_ context.Context, r *Request) Answer { return Ready(answerTo(r)) })
		s.reach = ln.reach
		c := s.dial()
		_ = c.SetReadDeadline(time.Time{})
		for i := range 4 {
			c.send(initRequest(i), initRequest(i+100))
			if a, b := c.answer(), c.answer(); a != i || b != i+100 {
				t.Fatalf("answers %d, %d", a, b)
			}
			awake := runtime.NumGoroutine()
			time.Sleep(dozeAfter + time.Second)
			if n := runtime.NumGoroutine(); n != awake-1 {
				t.Errorf("round %d: %d goroutines, %d before it dozed", i, n, awake)
			}
		}
		time.Sleep(DefaultIdleTimeout)
		c.wantEnd()
	})
}

// Clients that come and go by the thousand leave nothing behind.
func TestStormOfConnections(t *testing.T) {
	s := serve(t, Options{MaxConnections: 50}, func(_ context.Context, r *Request) Answer { return Ready(answerTo(r)) })
	var storm sync.WaitGroup
	for range 20 {
		storm.Go(func() {
			for i := range 100 {
				nc, err := net.Dial("tcp", s.addr)
				if err != nil {
					t.Errorf("connect: %v", err)
					return
				}
				switch i % 3 {
				case 1:
					_, _ = nc.Write([]byte("\x00\x00\x00\x20\x00\x16"))
				case 2:
					_ = nc.(*net.TCPConn).SetLinger(0) // a reset
				}
				_ = nc.Close()
			}
		})
	}
	storm.Wait()
	// Some still wait to be accepted, and take places in their turn.
	wait.For(t, func() string {
		if !s.serves() || s.open() > 0 {
			return fmt.Sprintf("nobody is served, or connections are left: %d", s.open())
		}
		return ""
	})
}

// serves tells whether somebody new gets an answer.
func (s *served) serves() bool {
	nc, err := net.Dial("tcp", s.addr)
	if err != nil {
		return false
	}
	defer nc.Close()
	_ = nc.SetDeadline(time.Now().Add(patience))
	_, _ = nc.Write(kmsg.NewRequestFormatter().AppendRequest(nil, initRequest(7), 1))
	_, err = io.ReadFull(nc, make([]byte, 8))
	return err == nil
}

func (s *Server) open() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.connections)
}

// A client that asks and does not read is held up by itself: it is not read from beyond
// the bounds, others are served, and it is cut off in the end.
func TestClientThatDoesNotRead(t *testing.T) {
	t.Parallel()
	const limit = 4 * time.Second // the other client must not be idle for as long
	handled := make(chan struct{}, 1000)
	s := serve(t, Options{IdleTimeout: limit, MaxInFlight: 4}, func(_ context.Context, r *Request) Answer {
		if number(r) == 7 {
			return Ready(answerTo(r))
		}
		handled <- struct{}{}
		return Ready(bigAnswer{answerTo(r).(*kmsg.InitProducerIDResponse)})
	})
	deaf := s.dial()
	for range 100 {
		deaf.send(initRequest(1))
	}
	receive1(t, "the first request", handled)
	other := s.dial()
	other.send(initRequest(7))
	if got := other.answer(); got != 7 {
		t.Errorf("answer %d", got)
	}
	err := receive1(t, "the end of who does not read", s.ended)
	if err == nil { // the other one was idle for as long
		err = receive1(t, "the end of who does not read", s.ended)
	}
	if err == nil || !strings.Contains(err.Error(), "has not read its responses") {
		t.Errorf("it ended with %v", err)
	}
	if n := len(handled); n > 20 {
		t.Errorf("%d requests were handled for nobody", n)
	}
}

// bigAnswer does not fit into the buffers of a socket.
type bigAnswer struct{ *kmsg.InitProducerIDResponse }

func (bigAnswer) AppendTo(dst []byte) []byte { return append(dst, make([]byte, 32<<20)...) }

// Large requests of many clients take turns, small ones go on, and who sends at a trickle
// while others wait is cut off.
func TestMemoryOfRequestsIsSharedOut(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ln := newPipes()
		s := serveOn(t, ln, Options{MaxRequestMemory: 2 << 20}, func(_ context.Context, r *Request) Answer { return Ready(answerTo(r)) })
		s.reach = ln.reach
		half := large(600 << 10)
		trickle, second, small := s.dial(), s.dial(), s.dial()
		for _, c := range []*rawConn{trickle, second, small} {
			_ = c.SetReadDeadline(time.Time{})
		}
		trickle.raw(half[:500_000]) // and nothing more
		answered := make(chan struct{})
		go func() {
			defer close(answered)
			_, _ = second.Write(half)
			second.frame()
		}()
		small.send(initRequest(7))
		if got := small.answer(); got != 7 {
			t.Errorf("answer %d", got)
		}
		time.Sleep(time.Second)
		select {
		case <-answered:
			t.Error("there was memory for both")
		default:
		}
		if err := <-s.ended; !errors.Is(err, errSlow) {
			t.Errorf("it ended with %v", err)
		}
		<-answered
		time.Sleep(time.Second)
		for _, p := range []*pool{s.frames, s.decoded} {
			if left, err := p.take(t.Context(), p.size, nil); left != p.size || err != nil || p.free != 0 {
				t.Errorf("%d of %d bytes come back, %v", left, p.size, err)
			}
		}
	})
}

// A large request that comes steadily, but for longer than any client waits for its answer,
// does not keep memory from others either.
func TestMemoryIsTakenFromWhoTakesTooLong(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ln := newPipes()
		s := serveOn(t, ln, Options{MaxRequestMemory: 40 << 20}, func(_ context.Context, r *Request) Answer { return Ready(answerTo(r)) })
		s.reach = ln.reach
		steady, other := s.dial(), s.dial()
		_ = other.SetReadDeadline(time.Time{})
		sent := make(chan struct{})
		go func() {
			defer close(sent)
			for part := range slices.Chunk(large(15<<20), 2*slowest) {
				if _, err := steady.Write(part); err != nil {
					return
				}
				time.Sleep(time.Second)
			}
		}()
		time.Sleep(66 * time.Second) // it has sent enough to hold all its memory
		began := time.Now()
		_, _ = other.Write(large(10 << 20))
		other.frame()
		if took := time.Since(began); took > 2*slowestChecks {
			t.Errorf("another request waited for %s", took)
		}
		<-sent
	})
}

// Who does not read its answers cannot keep memory with what it has sent since.
func TestMemoryIsTakenFromWhoDoesNotRead(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ln := newPipes()
		s := serveOn(t, ln, Options{MaxRequestMemory: 2 << 20}, func(_ context.Context, r *Request) Answer { return Ready(answerTo(r)) })
		s.reach = ln.reach
		deaf, other, poll := s.dial(), s.dial(), s.dial()
		_ = other.SetReadDeadline(time.Time{})
		poll.send(initRequest(1)) // does not read either, but keeps nothing
		deaf.send(initRequest(1))
		deaf.raw(large(900 << 10))
		other.raw(large(900 << 10))
		other.frame()
		if err := <-s.ended; !errors.Is(err, errDeaf) {
			t.Errorf("it ended with %v", err)
		}
		if got := poll.answer(); got != 1 {
			t.Errorf("answer %d", got)
		}
	})
}

// A long poll in one connection delays nobody else.
func TestALongPollDelaysNobodyElse(t *testing.T) {
	release := make(chan struct{})
	s := serve(t, Options{}, func(_ context.Context, r *Request) Answer {
		return func(context.Context) (kmsg.Response, error) {
			if number(r) < 100 {
				<-release
			}
			return answerTo(r), nil
		}
	})
	polls := make([]*rawConn, 100)
	for i := range polls {
		polls[i] = s.dial()
		polls[i].send(initRequest(i))
	}
	other := s.dial()
	for i := range 100 {
		other.send(initRequest(100 + i))
		if got := other.answer(); got != 100+i {
			t.Fatalf("answer %d", got)
		}
	}
	close(release)
	for i, c := range polls {
		if got := c.answer(); got != i {
			t.Errorf("answer %d to poll %d", got, i)
		}
	}
}

// large is a Produce request with its size, of about n bytes.
func large(n int) []byte {
	req := kmsg.NewPtrProduceRequest()
	req.Version, req.Acks = 9, 1
	topic := kmsg.NewProduceRequestTopic()
	part := kmsg.NewProduceRequestTopicPartition()
	part.Records = make([]byte, n)
	topic.Partitions = append(topic.Partitions, part)
	req.Topics = append(req.Topics, topic)
	return kmsg.NewRequestFormatter().AppendRequest(nil, req, 1)
}
