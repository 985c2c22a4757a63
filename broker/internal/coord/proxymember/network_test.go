package proxymember_test

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/pause"
)

const latency = time.Millisecond

// An outage is a fault that ends by itself.
type outage struct{ until atomic.Int64 }

func (o *outage) begin(d time.Duration) { o.until.Store(time.Now().Add(d).UnixNano()) }
func (o *outage) left() time.Duration   { return max(time.Until(time.Unix(0, o.until.Load())), 0) }

// A process is a daemon, a member or a command, with its ways to the others.
type process struct {
	w    *world
	name string
	log  *slog.Logger
	ctx  context.Context // ends with its life
	kill func()

	spared  atomic.Bool // from random faults
	stalled outage      // no message passes
	cut     outage      // none passes to or from etcd
	deaf    outage      // its watches are held up
	closed  outage      // its ports refuse, so that other daemons take it for dead
}

func (w *world) newProcess(name string) *process {
	ctx, cancel := context.WithCancel(w.ctx)
	p := &process{w: w, name: name, log: w.log.With("who", name), ctx: ctx}
	p.kill = func() { p.log.Info("ends"); cancel() }
	return p
}

func (p *process) faulty(weight int) bool {
	return !p.spared.Load() && p.w.intN(1000) < weight*int(p.w.faults.Load())
}

// travel lets a message take its time, and reports whether ctx has lasted.
func (w *world) travel(ctx context.Context, outages ...*outage) bool {
	for delay := 1 + w.upTo(latency); delay > 0 && pause.Sleep(ctx, delay); {
		delay = 0
		for _, o := range outages {
			delay = max(delay, o.left())
		}
	}
	return ctx.Err() == nil
}

type listener struct {
	owner  *process
	ctx    context.Context
	cancel func()
	queue  chan net.Conn
	conns  []net.Conn // guarded by world.mu
}

func (p *process) listen(address string) net.Listener {
	l := &listener{owner: p, queue: make(chan net.Conn, 1000)}
	l.ctx, l.cancel = context.WithCancel(p.ctx)
	p.w.mu.Lock()
	defer p.w.mu.Unlock()
	p.w.listeners[address] = l
	return l
}

func (l *listener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)} }
func (l *listener) Close() error   { l.cancel(); return nil }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.queue:
		return c, nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

// slander makes the other daemons take a live one for dead.
func (w *world) slander(id int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.listeners[address(id, kafkaPort)]
	l.owner.log.Info("is taken for dead")
	l.owner.closed.begin(50 * time.Millisecond)
	for _, c := range l.conns {
		c.Close()
	}
	l.conns = nil
}

func (p *process) dial(_ context.Context, address string) (net.Conn, error) {
	w := p.w
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.listeners[address]
	if l == nil || l.ctx.Err() != nil || l.owner.closed.left() > 0 || p.ctx.Err() != nil {
		return nil, syscall.ECONNREFUSED
	}
	near, far := newSocket(p, l.Addr()), newSocket(l.owner, l.Addr())
	go near.sendTo(far)
	go far.sendTo(near)
	l.conns = append(l.conns, far)
	l.queue <- far
	return near, nil
}

// A socket is one end of a connection. As with TCP, what was written may arrive after Close.
type socket struct {
	net.Conn          // for reads
	feed     net.Conn // the other end of that pipe
	owner    *process
	remote   net.Addr
	ctx      context.Context
	cancel   func()
	written  chan []byte
}

func newSocket(owner *process, remote net.Addr) *socket {
	s := &socket{owner: owner, remote: remote, written: make(chan []byte, 64)}
	s.Conn, s.feed = net.Pipe()
	s.ctx, s.cancel = context.WithCancel(owner.ctx)
	context.AfterFunc(s.ctx, func() { s.Conn.Close() })
	return s
}

func (s *socket) RemoteAddr() net.Addr { return s.remote }
func (s *socket) Close() error         { s.cancel(); return nil }

func (s *socket) Write(b []byte) (int, error) {
	if s.ctx.Err() == nil {
		select {
		case s.written <- bytes.Clone(b):
			return len(b), nil
		case <-s.ctx.Done():
		}
	}
	return 0, net.ErrClosed
}

func (s *socket) sendTo(peer *socket) {
	defer peer.feed.Close()
	for w := s.owner.w; s.ctx.Err() == nil || len(s.written) > 0; {
		select {
		case <-s.ctx.Done():
		case b := <-s.written:
			join := parseJoin(b)
			if set := w.joinTrap.Load(); set != nil && join != nil && join.MemberID != "" && w.joinTrap.CompareAndSwap(set, nil) {
				s.owner.log.Info("message is "+late, "to", peer.owner.name)
				s.Close()
				set.wait(w.ctx)
			} else if s.owner.faulty(1) {
				fault := pick(w, lost, slow, late)
				s.owner.log.Info("message is "+fault, "to", peer.owner.name)
				if fault != slow {
					s.Close()
				}
				if fault == lost {
					return
				}
				pause.Sleep(w.ctx, w.while())
			}
			w.travel(w.ctx, &s.owner.stalled, &peer.owner.stalled)
			if join != nil {
				w.ledger.noteJoin(s.owner, join, s.ctx.Err() != nil)
			}
			peer.feed.Write(b)
		}
	}
}

// parseJoin returns nil unless a message is the JoinGroup of a classicClient.
func parseJoin(message []byte) *kmsg.JoinGroupRequest {
	r := kbin.Reader{Src: message}
	_, key, version, _, _ := r.Int32(), r.Int16(), r.Int16(), r.Int32(), r.NullableString()
	req := &kmsg.JoinGroupRequest{Version: joinVersion}
	if key != req.Key() || version != joinVersion || req.ReadFrom(r.Src) != nil {
		return nil
	}
	return req
}
