package wire

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// fileRegion is a part of a file, and knows when it is not needed any more.
type fileRegion struct {
	*io.SectionReader
	file     *os.File // nil to have it read
	at       int64
	released *atomic.Int64
}

func (r fileRegion) String() string          { return "the test's region" }
func (r fileRegion) Size() int               { return int(r.SectionReader.Size()) }
func (r fileRegion) File() (*os.File, int64) { return r.file, r.at }
func (r fileRegion) Release()                { r.released.Add(1) }

// scattered is an answer with regions around which is little.
type scattered struct {
	*kmsg.InitProducerIDResponse
	regions []Region
}

func (s scattered) AppendAround(dst []byte) ([]byte, []Insert) {
	var inserts []Insert
	for i, r := range s.regions {
		dst = append(dst, byte('a'+i))
		inserts = append(inserts, Insert{At: len(dst), Region: r})
	}
	return append(dst, '.'), inserts
}

// regionFile makes a file and a function that names parts of it.
func regionFile(t *testing.T, size int) (b []byte, path string, region func(at, size int, sent bool) Region, released *atomic.Int64) {
	t.Helper()
	b = make([]byte, size)
	rng := rand.NewChaCha8([32]byte{})
	_, _ = rng.Read(b)
	path = filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	released = new(atomic.Int64)
	return b, path, func(at, size int, sent bool) Region {
		r := fileRegion{SectionReader: io.NewSectionReader(f, int64(at), int64(size)), at: int64(at), released: released}
		if sent {
			r.file = f
		}
		return r
	}, released
}

// plainListener hides that its connections are of TCP.
type plainListener struct{ net.Listener }

func (l plainListener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	return struct{ net.Conn }{nc}, err
}

func TestRegionsAreSentWhereTheyBelong(t *testing.T) {
	const size = 20 << 20 // more than the buffers of both sockets
	b, _, region, released := regionFile(t, size)
	handle := func(_ context.Context, r *Request) Answer {
		sent := number(r) == 0
		return Ready(scattered{kmsg.NewPtrInitProducerIDResponse(), []Region{
			region(5, 1, sent), region(0, size, sent), region(100, 0, sent), region(77, 300_000, !sent)}})
	}
	want := bytes.Join([][]byte{[]byte("a"), b[5:6], []byte("b"), b, []byte("c"), []byte("d"), b[77:300_077], []byte(".")}, nil)
	for name, listener := range map[string]func(net.Listener) net.Listener{
		"tcp":   func(ln net.Listener) net.Listener { return ln },
		"plain": func(ln net.Listener) net.Listener { return plainListener{ln} },
	} {
		t.Run(name, func(t *testing.T) {
			released.Store(0)
			s := serveOn(t, listener(newListener(t)), Options{}, handle)
			s.reach = func() (net.Conn, error) { return net.Dial("tcp", s.addr) }
			c := s.dial()
			c.send(initRequest(0), initRequest(1))
			for i := range 2 {
				if got := c.frame(); !bytes.Equal(got, want) {
					t.Fatalf("answer %d: %d bytes are not the %d expected", i, len(got), len(want))
				}
				info := receive1(t, "the end of the request", s.requests)
				if info.Err != nil || info.ResponseBytes != len(want)+8 {
					t.Errorf("answer %d: %s, want %d bytes", i, info, len(want)+8)
				}
			}
			if n := released.Load(); n != 8 {
				t.Errorf("%d regions were released, not 8", n)
			}
		})
	}
}

// The frame has said how long it is: a file that does not have that ends the
// connection, so that nobody takes what follows for records.
func TestARegionThatCannotBeReadEndsTheConnection(t *testing.T) {
	const size = 1 << 20
	_, path, region, released := regionFile(t, size)
	if err := os.Truncate(path, size/2); err != nil {
		t.Fatal(err)
	}
	for _, sent := range []bool{true, false} {
		released.Store(0)
		s := serve(t, Options{}, func(context.Context, *Request) Answer {
			return Ready(scattered{kmsg.NewPtrInitProducerIDResponse(), []Region{region(0, size, sent), region(0, 1, sent)}})
		})
		c := s.dial()
		c.send(initRequest(0))
		got, err := io.ReadAll(c)
		if err != nil || len(got) >= size {
			t.Errorf("sent from the file %v: %d bytes, %v", sent, len(got), err)
		}
		if err := receive1(t, "the end", s.ended); err == nil || !strings.Contains(err.Error(), "the test's region") {
			t.Errorf("sent from the file %v: the connection ended with %v", sent, err)
		}
		if log := s.log.String(); strings.Count(log, "\n") != 1 || !strings.Contains(log, "the test's region") {
			t.Errorf("sent from the file %v: log %q", sent, log)
		}
		if n := released.Load(); n != 2 {
			t.Errorf("sent from the file %v: %d regions were released, not 2", sent, n)
		}
	}
}

// Whoever ends a connection in the middle of a region gets its file free at once.
func TestRegionsAreReleasedWhenTheConnectionEnds(t *testing.T) {
	t.Parallel()
	const size = 64 << 20
	_, _, region, released := regionFile(t, size)
	handle := func(context.Context, *Request) Answer {
		return Ready(scattered{kmsg.NewPtrInitProducerIDResponse(), []Region{region(0, size, true), region(0, size, true)}})
	}
	for name, test := range map[string]struct {
		idle time.Duration
		end  func(*served, *rawConn)
		told string // why, in the log
	}{
		"by the client":          {end: func(_ *served, c *rawConn) { _ = c.Close() }},
		"by the server":          {end: func(s *served, _ *rawConn) { s.cancel() }},
		"for the client's sloth": {idle: 300 * time.Millisecond, end: func(*served, *rawConn) {}, told: "has not read its responses"},
	} {
		t.Run(name, func(t *testing.T) {
			released.Store(0)
			s := serve(t, Options{IdleTimeout: test.idle}, handle)
			c := s.dial()
			c.send(initRequest(0))
			if _, err := io.ReadFull(c, make([]byte, 1000)); err != nil {
				t.Fatal(err)
			}
			test.end(s, c)
			if err := receive1(t, "the end", s.ended); err != nil && !errors.Is(err, errStopped) && test.told == "" {
				t.Errorf("the connection ended with %v", err)
			}
			if n := released.Load(); n != 2 {
				t.Errorf("%d regions were released, not 2", n)
			}
			if log := s.log.String(); !strings.Contains(log, test.told) || test.told == "" && log != "" {
				t.Errorf("log %q", log)
			}
		})
	}
}
