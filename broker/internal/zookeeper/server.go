package zookeeper

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/access/audit"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/registry"
)

// standalone is the mode of a daemon that is not one of several members of etcd.
const standalone = "standalone"

// Options configure a Server. Only Store is required.
type Options struct {
	BrokerID int32
	Store    registry.Store
	Root     registry.Root
	// MaxTxnOps is the store's limit, which bounds a multi. The default is registry.MaxTxnOps.
	MaxTxnOps int
	// Renew renews a lease once, or returns registry.ErrLeaseNotFound. The default opens a
	// keep-alive stream for each call.
	Renew func(context.Context, registry.LeaseID) error
	// Lease, if set, returns that of the daemon's session, under which it publishes a zkport.Report.
	Lease func() registry.LeaseID
	// Allow lists the networks of clients, beside loopback.
	Allow []netip.Prefix
	// Access, if set, applies the ACLs of a client's network user; see rights.go.
	Access *access.Authorizer
	// MaxConnections is called for each new connection. Memory may lower its result.
	MaxConnections func() int
	// Memory is the process's memory limit. Connections, sessions, buffers and watches each
	// get a share of it. Zero means no limit.
	Memory int64
	// MaxTreeBytes limits the nodes that clients write; see room.go. It is called at each load of the tree.
	MaxTreeBytes func() int64
	// MaxOtherBytes, if not zero, lowers the share of the nodes that do not belong to groups.
	MaxOtherBytes int64
	// Mode returns "leader", "follower" or, by default, "standalone". The four-letter words show it.
	Mode func() string
	// CreateTopic, if set, lets clients create topics. It returns when the registry has the topic.
	CreateTopic func(context.Context, NewTopic) error
	// KafkaSettings returns those that are set on a topic in Kafka. The map is not nil.
	KafkaSettings func(ctx context.Context, topic string) (map[string]string, error)
	Offsets       Offsets
	Cutover       Cutover
	Upstream      Upstream
	// ReadOld calls a function with a session in the old ZooKeeper. It is required with Cutover.
	ReadOld func(context.Context, func(oldzk.Reader) error) error
	// ReadOldUnrooted is ReadOld without Kafka's chroot, which a spout of Storm does not use.
	ReadOldUnrooted func(context.Context, func(oldzk.Reader) error) error
	Metrics         prometheus.Registerer
	Logger          *slog.Logger
}

// A Server serves ZooKeeper clients.
type Server struct {
	opts     Options
	limits   clientLimits
	ready    chan struct{}
	work     sync.WaitGroup
	warnings *rate.Limiter
	metrics  metrics
	audit    *audit.Log

	replica     atomic.Pointer[replica] // nil while the registry is unavailable
	connections atomic.Int64
	buffered    atomic.Int64 // bytes of requests and replies
}

const (
	readBufferBytes = 512
	retryPause      = 200 * time.Millisecond
	warningBurst    = 100 // then one a second
)

// New returns a server. It starts nothing.
func New(o Options) *Server {
	o.MaxTxnOps = cmp.Or(o.MaxTxnOps, registry.MaxTxnOps)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if o.Renew == nil {
		o.Renew = func(ctx context.Context, id registry.LeaseID) error { return RenewOnce(ctx, o.Store, id) }
	}
	if o.MaxConnections == nil {
		o.MaxConnections = func() int { return maxConnections }
	}
	if o.MaxTreeBytes == nil {
		o.MaxTreeBytes = func() int64 { return defaultMaxTreeBytes }
	}
	if o.Mode == nil {
		o.Mode = func() string { return standalone }
	}
	s := &Server{opts: o, limits: limitsFor(o.Memory), ready: make(chan struct{}), warnings: rate.NewLimiter(1, warningBurst)}
	s.metrics = newMetrics(s)
	s.audit = audit.NewLog(o.Logger, o.Access)
	return s
}

// Ready is closed when Serve has first loaded the registry.
func (s *Server) Ready() <-chan struct{} { return s.ready }

// Serve serves clients until ctx ends, and then closes ln and their connections. Their sessions
// remain, for this daemon's next start or for another daemon.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer s.work.Wait()
	defer cancel()
	s.work.Go(func() {
		s.replicate(ctx)
		ln.Close()
	})
	select {
	case <-s.ready:
	case <-ctx.Done():
	}
	for ctx.Err() == nil {
		switch socket, err := ln.Accept(); {
		case err == nil:
			s.accept(ctx, socket)
		case ctx.Err() != nil:
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("accept a connection: %w", err)
		default:
			s.opts.Logger.Warn("ZooKeeper connection cannot be accepted", "error", err)
			pause.Sleep(ctx, retryPause)
		}
	}
	return nil
}

// replicate runs one replica after another until ctx ends.
func (s *Server) replicate(ctx context.Context) {
	ready, down := sync.OnceFunc(func() { close(s.ready) }), false
	for {
		r, err := loadReplica(ctx, &s.opts)
		if err == nil {
			if down {
				s.opts.Logger.Info("ZooKeeper clients are served again", "rev", r.tree.base)
			}
			r.publishReport()
			s.replica.Store(r)
			ready()
			err, down = r.run(), false
			s.replica.Store(nil)
		}
		if !down && ctx.Err() == nil {
			s.opts.Logger.Warn("ZooKeeper clients are turned away until the registry is loaded again", "error", err)
		}
		down = true
		if !pause.Sleep(ctx, retryPause) {
			return
		}
	}
}

func (s *Server) accept(ctx context.Context, socket net.Conn) {
	if err := s.admit(remoteIP(socket)); err != nil {
		s.warn(socket, "ZooKeeper connection refused", "error", err)
		socket.Close()
		return
	}
	s.connections.Add(1)
	s.work.Go(func() { s.serveSocket(ctx, socket) })
}

func (s *Server) admit(ip netip.Addr) error {
	if !access.InNetworks(ip, s.opts.Allow) {
		s.metrics.refused.WithLabelValues("not_allowed").Inc()
		return errors.New("the address is not in --zookeeper-allow")
	}
	if limit := s.connectionLimit(); s.connections.Load() >= int64(limit) {
		s.metrics.refused.WithLabelValues("limit").Inc()
		return fmt.Errorf("the daemon has its maximum of %d ZooKeeper connections", limit)
	}
	return nil
}

func (s *Server) connectionLimit() int { return min(s.opts.MaxConnections(), s.limits.connections) }

// remoteIP treats connections that are not TCP as local.
func remoteIP(socket net.Conn) netip.Addr {
	if a, ok := socket.RemoteAddr().(*net.TCPAddr); ok {
		return a.AddrPort().Addr().Unmap().WithZone("")
	}
	return netip.IPv6Loopback()
}

func (s *Server) serveSocket(ctx context.Context, socket net.Conn) {
	c := s.open(ctx, socket)
	if c == nil {
		socket.Close()
		s.connections.Add(-1)
		return
	}
	context.AfterFunc(c.ctx, func() { c.socket.Close() })
	if err := c.connect(); err != nil {
		s.finish(c, err)
	} else {
		c.idle()
	}
}

// finish ends a connection for the given reason.
func (s *Server) finish(c *conn, err error) {
	defer c.cancel(nil)
	defer c.detach()
	err = c.close(err)
	s.metrics.closed.WithLabelValues(c.closeReason(err)).Inc()
	s.connections.Add(-1)
	switch {
	case err == errHungUp && c.id != 0:
		c.expire()
	case err != errHungUp && err != errSessionClosed && err != errSessionMoved && !c.lostRegistry(err):
		c.warn("ZooKeeper connection closed", "error", err)
	}
}

// lostRegistry reports whether the connection has ended for a reason that the replica logs for all.
func (c *conn) lostRegistry(err error) bool {
	return c.replica.ctx.Err() != nil || errors.Is(err, errRegistrySilent)
}

// open waits for the first bytes. It returns nil if no session can follow.
func (s *Server) open(ctx context.Context, socket net.Conn) *conn {
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	in := bufio.NewReaderSize(socket, readBufferBytes)
	socket.SetDeadline(time.Now().Add(callTimeout))
	first, err := in.Peek(4)
	if err == nil && isWord(first) {
		s.answerWord(socket, string(first))
		return nil
	}
	r := s.serving()
	if r == nil {
		s.metrics.refused.WithLabelValues("unavailable").Inc()
	}
	if err != nil || r == nil {
		return nil
	}
	pause.Signal(r.visited)
	c := &conn{session: session{socket: socket, timeout: callTimeout, client: access.Client{Address: remoteIP(socket)}, rights: s.opts.Access},
		server: s, replica: r, in: in, watches: map[watch]struct{}{}}
	c.stats.opened = time.Now()
	c.ctx, c.cancel = context.WithCancelCause(r.ctx)
	return c
}

// serving returns the replica if it takes handshakes, or else nil.
func (s *Server) serving() *replica {
	if r := s.replica.Load(); r != nil && !r.stalled.Load() {
		return r
	}
	return nil
}

// charge counts n more bytes in a buffer of the given size, and reports whether there is room.
func (s *Server) charge(n, size int) bool {
	return s.buffered.Add(int64(n)) <= int64(s.limits.bufferedBytes) || size <= smallBuffer
}

// warn logs what a client has caused, at a bounded rate.
func (s *Server) warn(socket net.Conn, message string, args ...any) {
	if s.warnings.Allow() {
		s.opts.Logger.Warn(message, append(args, "client", socket.RemoteAddr().String())...)
	}
}
