package broker

import (
	"context"
	"net"
	"sync"

	"github.com/muster-io/muster/broker/internal/datadir"
	"github.com/muster-io/muster/broker/internal/telemetry"
	"github.com/muster-io/muster/registry"
)

// startVirtual is Start without sockets, so that the daemon can run in virtual time. It
// uses store as its registry, and serves the connections of ln.
func startVirtual(cfg Config, store registry.Store, ln *pipeListener) (*Daemon, error) {
	cfg.Listen, cfg.Advertise = ln.Addr().String(), ln.Addr().String()
	_, advertise, err := cfg.check()
	if err != nil {
		return nil, err
	}
	d := &Daemon{cfg: cfg, log: cfg.Logger, failed: make(chan error, 1), listener: ln, advertise: advertise, dial: ln.dialPeer}
	d.ctx, d.cancel = context.WithCancel(context.Background())
	if d.dir, err = datadir.Open(d.ctx, cfg.DataDir, cfg.ID); err != nil {
		return nil, err
	}
	d.undo = append(d.undo, d.dir.Close)
	d.metrics = telemetry.New(d.log)
	d.assemble()
	d.store.Store, d.rosterStore.Store = store, store
	loadTopics := func(ctx context.Context) error { return d.loadTopics(ctx, ctx) }
	for _, step := range []func(context.Context) error{d.registration.Identify, d.registration.Register, loadTopics} {
		if err := step(d.ctx); err != nil {
			d.Close()
			return nil, err
		}
	}
	d.undo = append(d.undo, d.registration.Close)
	d.work.Go(func() { d.registration.Run(d.ctx) })
	d.work.Go(func() { d.coordinator.Run(d.ctx) })
	d.work.Go(func() { d.shares.Run(d.ctx) })
	d.work.Go(func() { d.offsets.Run(d.ctx, nil, nil) })
	d.work.Go(func() { d.leaders.Run(d.ctx, nil) })
	d.serve()
	return d, nil
}

// A pipeListener accepts in-memory connections that appear to come from the loopback address.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once

	port     int
	dialPeer func(context.Context, string) (net.Conn, error) // how its daemon reaches the others
}

func newPipeListener() *pipeListener {
	return &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{}), port: 1}
}

func (l *pipeListener) Dial() (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case l.conns <- pipeConn{server, l.Addr()}:
		return client, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: l.port} }

type pipeConn struct {
	net.Conn
	remote net.Addr
}

func (c pipeConn) RemoteAddr() net.Addr { return c.remote }
