package client

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// stage is a registry that counts its reads and can hang, and the ports of daemon 1.
type stage struct {
	registry.Store
	t     *testing.T
	reads atomic.Int64
	away  atomic.Bool
	slow  atomic.Bool
	key   atomic.Pointer[access.Key] // that the daemon takes
	plain atomic.Int64               // connections that began without TLS
}

func newStage(t *testing.T) *stage {
	s := &stage{Store: memory.New(), t: t}
	s.put(registry.Root("").ClusterID(), []byte("c"))
	return s
}

func (s *stage) beginRead(ctx context.Context) error {
	s.reads.Add(1)
	if s.away.Load() {
		<-ctx.Done()
		return ctx.Err()
	}
	if s.slow.Load() {
		time.Sleep(3 * readPatience)
	}
	return nil
}

func (s *stage) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if err := s.beginRead(ctx); err != nil {
		return registry.RangeResult{}, err
	}
	return s.Store.Range(ctx, r)
}

func (s *stage) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if t.Then[0].Kind == registry.OpGet {
		if err := s.beginRead(ctx); err != nil {
			return registry.TxnResult{}, err
		}
	}
	return s.Store.Txn(ctx, t)
}

func (s *stage) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *stage) put(key string, value []byte) {
	_, err := s.Txn(s.t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, value, 0)}})
	s.must(err)
}

func (s *stage) register(address, inner string, keyed bool) {
	a, err := net.ResolveTCPAddr("tcp", address)
	s.must(err)
	value, err := registry.Encode(registry.BrokerRecord{Version: 1, Host: a.IP.String(), Port: int32(a.Port), Inner: inner, Keyed: keyed})
	s.must(err)
	s.put(registry.Root("").Broker(1), value)
}

func (s *stage) newKey() *access.Key {
	_, err := access.WriteKey(s.t.Context(), s.Store, "")
	s.must(err)
	key, err := access.ReadKey(s.t.Context(), s.Store, "")
	s.must(err)
	return key
}

// queued reads from r, and does not wait for the reader of its writes, like a socket.
type queued struct {
	net.Conn
	r      io.Reader
	writes chan []byte
}

func (q queued) Read(p []byte) (int, error) { return q.r.Read(p) }

func (q queued) Write(p []byte) (int, error) {
	q.writes <- append([]byte(nil), p...)
	return len(p), nil
}

// answer responds to each request with an error code.
func (s *stage) answer(raw net.Conn, code int16) {
	defer raw.Close()
	in, writes := bufio.NewReader(raw), make(chan []byte, 16)
	defer close(writes)
	go func() {
		for p := range writes {
			raw.Write(p)
		}
	}()
	var c net.Conn = queued{raw, in, writes}
	switch first, err := in.Peek(1); {
	case err != nil || first[0] == 0x16 && s.key.Load() == nil:
		return
	case first[0] == 0x16:
		c = tls.Server(c, s.key.Load().TLS())
	default:
		s.plain.Add(1)
	}
	for request := make([]byte, 1024); ; {
		if _, err := io.ReadAtLeast(c, request, 12); err != nil {
			return
		}
		if kmsg.Key(request[5]) == kmsg.Metadata {
			body := (&kmsg.MetadataResponse{Version: 4, ClusterID: new("c")}).AppendTo(slices.Clone(request[8:12]))
			c.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...))
			continue
		}
		c.Write(binary.BigEndian.AppendUint16(append([]byte{0, 0, 0, 6}, request[8:12]...), uint16(code)))
	}
}

// pipe returns a dial function that leads to answer.
func (s *stage) pipe(code int16) func(context.Context, string) (net.Conn, error) {
	return func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		go s.answer(far, code)
		return near, nil
	}
}

func exchange(c net.Conn) error {
	_, err := newConn(c, "").roundTrip(context.Background(), whoRequest{kmsg.NewPtrApiVersionsRequest()}, time.Minute)
	return err
}

// piped is the daemon's address in virtual time, where no socket is opened.
const piped = "127.0.0.1:1"

func (s *stage) want(d Dialer, address, want string) net.Conn {
	s.t.Helper()
	got := "error"
	c, err := d.DialContext(s.t.Context(), "tcp", address)
	if err == nil {
		s.t.Cleanup(func() { c.Close() })
		got = "plain"
	}
	if _, keyed := c.(*tls.Conn); keyed {
		got = "key"
	}
	if got != want {
		s.t.Fatalf("got %s (%v), want %s", got, err, want)
	}
	return c
}

func TestDialerFollowsTheRegistry(t *testing.T) {
	for name, test := range map[string]func(*stage, Dialer){
		"a foreign broker gets no key": func(s *stage, d Dialer) { s.want(d, "127.0.0.1:2", "plain") },
		"a new key":                    func(s *stage, d Dialer) { s.key.Store(s.newKey()); s.want(d, piped, "key") },
		"a daemon that is late with the new key": func(s *stage, d Dialer) {
			key := s.newKey()
			time.Sleep(directoryAge)
			time.AfterFunc(100*time.Millisecond, func() { s.key.Store(key) })
			s.want(d, piped, "key")
		},
		"a daemon with another key": func(s *stage, d Dialer) {
			s.newKey()
			time.Sleep(directoryAge)
			s.want(d, piped, "error")
		},
		"a lost record and key": func(s *stage, d Dialer) {
			s.put(access.KeyPath(""), nil)
			time.Sleep(directoryAge)
			s.want(d, piped, "key")
			s.put(registry.Root("").Broker(1), nil)
			time.Sleep(directoryAge)
			s.want(d, piped, "key")
		},
		"only the record turns TLS off": func(s *stage, d Dialer) {
			s.key.Store(nil)
			s.want(d, piped, "error")
			if s.plain.Load() > 0 {
				s.t.Error("plain text followed a failed handshake")
			}
			s.register(piped, "", false)
			s.want(d, piped, "plain")
		},
		"a port that opens before its record changes": dialDuringStart,
		"etcd is away": dialWithoutEtcd,
		"a new address while etcd is slow": func(s *stage, d Dialer) {
			s.register("127.0.0.1:2", "", true)
			s.slow.Store(true)
			s.want(d, "127.0.0.1:2", "key")
		},
		"a new address of another cluster while etcd is slow": func(s *stage, d Dialer) {
			s.put(registry.Root("").ClusterID(), []byte("mine"))
			s.register("127.0.0.1:2", "", false)
			s.slow.Store(true)
			d.Dial = s.pipe(kerr.RebootstrapRequired.Code)
			if err := exchange(s.want(d, "127.0.0.1:2", "plain")); !errors.Is(err, ErrOtherCluster) {
				s.t.Errorf("got %v, want %v", err, ErrOtherCluster)
			}
		},
		"a new address while etcd is away": func(s *stage, d Dialer) {
			s.register("127.0.0.1:2", "", true)
			s.away.Store(true)
			s.want(d, "127.0.0.1:2", "error")
			s.away.Store(false)
			time.Sleep(readLimit)
			d.directory.refresh() // as any dial does
			synctest.Wait()
			s.want(d, "127.0.0.1:2", "key")
		},
		"a known foreign broker while etcd is away": func(s *stage, d Dialer) {
			s.want(d, "127.0.0.1:2", "plain")
			s.away.Store(true)
			s.must(exchange(s.want(d, "127.0.0.1:2", "plain")))
		},
		"many dials share a read": func(s *stage, d Dialer) {
			time.Sleep(time.Hour)
			for range 20 {
				s.must(exchange(s.want(d, piped, "key")))
			}
			if n := s.reads.Load(); n != 4 {
				s.t.Errorf("%d reads, want two of the records and the key", n)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				s := newStage(t)
				d := NewDialer(s, "")
				d.Dial = s.pipe(0)
				s.key.Store(s.newKey())
				s.register(piped, "", true)
				s.want(d, piped, "key")
				defer time.Sleep(readLimit)
				test(s, d)
			})
		})
	}
}

func dialDuringStart(s *stage, d Dialer) {
	for _, away := range []bool{false, true} {
		s.register(piped, "", false)
		time.Sleep(directoryAge)
		c := s.want(d, piped, "plain")
		s.register(piped, "", true)
		if away {
			s.away.Store(true)
			s.must(exchange(c))
			s.away.Store(false)
			time.Sleep(readLimit)
			_ = exchange(c) // begins a read, and does not wait for it
			synctest.Wait()
		}
		if exchange(c) == nil {
			s.t.Errorf("etcd away %v: the plain connection goes on", away)
		}
		s.want(d, piped, "key")
	}
}

func dialWithoutEtcd(s *stage, d Dialer) {
	s.away.Store(true)
	var waited time.Duration
	for range 30 {
		time.Sleep(time.Second)
		began := time.Now()
		s.must(exchange(s.want(d, piped, "key")))
		waited += time.Since(began)
	}
	if waited > readPatience {
		s.t.Errorf("the dials have waited %v", waited)
	}
}

// port returns an address at which that kind of server is, until stop.
func (s *stage) port(kind string) (address string, stop func()) {
	address = freeport.Must()
	if kind == "nothing" {
		return address, func() {}
	}
	ln, err := net.Listen("tcp", address)
	s.must(err)
	var work sync.WaitGroup
	stop = func() { ln.Close(); work.Wait() }
	s.t.Cleanup(stop)
	if code, answers := map[string]int16{"daemon": 0, "another": kerr.RebootstrapRequired.Code, "old": kerr.UnsupportedVersion.Code}[kind]; answers {
		work.Go(func() {
			for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
				go s.answer(c, code)
			}
		})
	}
	return address, stop
}

// A probe takes a refused connection for a death.
func TestDialerChoosesAnAddress(t *testing.T) {
	for _, c := range []struct {
		inner, advertised string
		refusedAfterEnd   bool
	}{
		{"daemon", "nothing", true},
		{"daemon", "silent", true},
		{"daemon", "another", true},
		{"nothing", "daemon", true},
		{"another", "daemon", true},
		{"old", "daemon", true},
		{"nothing", "old", true},
		{"silent", "daemon", false},
	} {
		t.Run(c.inner+" and "+c.advertised, func(t *testing.T) {
			t.Parallel()
			s := newStage(t)
			inner, stopInner := s.port(c.inner)
			advertised, stop := s.port(c.advertised)
			s.register(advertised, inner, false)
			d, want := NewDialer(s, ""), advertised
			if c.inner == "daemon" {
				want, stop = inner, stopInner
			}
			for range 2 {
				conn := s.want(d, advertised, "plain")
				s.must(exchange(conn))
				if conn.RemoteAddr().String() != want {
					t.Errorf("connected to %v, want %s", conn.RemoteAddr(), want)
				}
			}
			stop()
			if got := refused(d, advertised, c.refusedAfterEnd); got != c.refusedAfterEnd {
				t.Errorf("refused after the daemon's end: %v", got)
			}
		})
	}
	s := newStage(t)
	silent, _ := s.port("silent")
	s.register(silent, freeport.Must(), false)
	if refused(NewDialer(s, ""), silent, false) {
		t.Error("the refusal of an inner address that has never worked counts")
	}
}

func TestDialerRefusesAnotherCluster(t *testing.T) {
	for _, kind := range []string{"another", "old"} {
		for _, inner := range []string{"", freeport.Must()} {
			s := newStage(t)
			s.put(registry.Root("").ClusterID(), []byte("mine"))
			address, _ := s.port(kind)
			s.register(address, inner, false)
			d := NewDialer(s, "")
			c, err := d.DialContext(t.Context(), "tcp", address)
			if err == nil {
				err = exchange(c)
				c.Close()
			}
			if !errors.Is(err, ErrOtherCluster) || !errors.Is(OtherCluster(d), ErrOtherCluster) {
				t.Errorf("%s broker, inner address %q: %v; remembered: %v", kind, inner, err, OtherCluster(d))
			}
		}
	}
}

func TestDialerTrustsNobodyBeforeTheRegistryAnswers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newStage(t)
		s.away.Store(true)
		d := NewDialer(s, "")
		d.Dial = func(context.Context, string) (net.Conn, error) {
			near, _ := net.Pipe()
			return near, nil
		}
		s.want(d, piped, "error")
		time.Sleep(readLimit)
	})
}

// refused dials like a probe. A silent port uses up the whole limit, so the limit outlasts a stall of
// the machine only if a refusal is expected.
func refused(d Dialer, address string, expected bool) bool {
	limit := 200 * time.Millisecond
	if expected {
		limit = 4 * time.Second
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	_, err := d.DialContext(ctx, "tcp", address)
	return errors.Is(err, syscall.ECONNREFUSED)
}

func TestOtherClusterIsNotForgottenAfterATimeout(t *testing.T) {
	d := Dialer{directory: &directory{foreign: map[string]error{}}}
	for _, err := range []error{ErrOtherCluster, context.DeadlineExceeded, os.ErrDeadlineExceeded, context.Canceled, nil} {
		d.directory.noteIdentity("a:1", err)
		if got := OtherCluster(d); (got == nil) != (err == nil) {
			t.Errorf("after %v, OtherCluster returns %v", err, got)
		}
	}
}

func TestClusterIDComesWithTheRegistrations(t *testing.T) {
	s, root := newStage(t), registry.Root("")
	d := NewDialer(s, root).directory
	value, err := registry.Encode(registry.BrokerRecord{Version: 1, Host: "127.0.0.1", Port: 1})
	s.must(err)
	for _, id := range []string{"first", "second"} {
		s.put(root.ClusterID(), []byte(id))
		lease, err := s.Grant(t.Context(), time.Hour)
		s.must(err)
		_, err = s.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(root.Broker(1), value, lease.ID)}})
		s.must(err)
		l, err := d.readListing()
		s.must(err)
		d.applyListing(l)
		if n := s.reads.Swap(0); n != 1 || d.clusterID != id {
			t.Errorf("cluster %q after %d reads, want %q after 1", d.clusterID, n, id)
		}
	}
}
