package broker

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/muster-io/muster/broker/internal/datadir"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/broker/internal/telemetry"
	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/testkit/scenario"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// startVirtual is Start without ports, so that the daemon can run in virtual time. It
// uses store as its registry, and serves the connections of ln.
func startVirtual(cfg Config, store registry.Store, ln *pipeListener) (*Daemon, error) {
	cfg.Listen, cfg.Advertise = ln.Addr().String(), ln.Addr().String()
	cfg.BackupInterval = 0 // Backups have their own connection to a real etcd.
	_, advertise, err := cfg.check()
	if err != nil {
		return nil, err
	}
	d := newDaemon(cfg)
	d.listener, d.advertise = ln, advertise
	d.dial = ln.dialPeer
	d.noDeathwatch = true
	d.statDisk = func(string) (total, free int64) { return 0, 0 } // the real disk must not matter
	if d.dir, err = datadir.Open(d.ctx, cfg.DataDir, cfg.ID); err != nil {
		return nil, err
	}
	d.undo = append(d.undo, d.dir.Close)
	d.metrics = telemetry.New(d.log)
	if err := d.connectKafka(d.ctx); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	if ln.zooKeeper != nil {
		d.zk.listener, d.zk.stopRefusing, d.zk.store.Store = ln.zooKeeper, func() {}, store
		d.zk.quota = func(context.Context) (int64, error) { return 0, nil }
		d.zk.renew = func(ctx context.Context, id registry.LeaseID) error { return zookeeper.RenewOnce(ctx, store, id) }
	}
	d.assemble()
	d.store.Store, d.rosterStore.Store = store, store
	if err := d.runParts(d.ctx); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// A pipeListener accepts in-memory connections that appear to come from the loopback address.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
	dialed atomic.Int32 // numbers the clients' ports, by which the daemon tells connections apart

	zooKeeper *pipeListener // for its daemon's ZooKeeper port, or nil
	port      int
	dialPeer  func(context.Context, string) (net.Conn, error) // how its daemon reaches the others
}

func newPipeListener() *pipeListener {
	l := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{}), port: 1}
	l.dialPeer = func(context.Context, string) (net.Conn, error) { return l.Dial() }
	return l
}

func (l *pipeListener) Dial() (net.Conn, error) {
	client, server := net.Pipe()
	remote := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(1024 + l.dialed.Add(1)%64_000)}
	select {
	case l.conns <- pipeConn{server, remote}:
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

// virtualBroker starts a daemon whose registry, logs and connections are in memory.
func virtualBroker(t *testing.T, cfg Config) scenario.Broker {
	cfg.DataDir, cfg.FS, cfg.OffsetsTopicPartitions = scratch.Dir(t), cmp.Or[storage.FS](cfg.FS, storage.NewMemFS()), 2
	if testing.Verbose() {
		cfg.Logger = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	}
	store, ln := memory.New(), newPipeListener()
	d, err := startVirtual(cfg, store, ln)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if d == nil {
			return // a restart failed
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	return scenario.Broker{
		Dial: func() (net.Conn, error) { return ln.Dial() },
		Restart: func() error {
			if err := d.Close(); err != nil {
				return err
			}
			ln = newPipeListener()
			d, err = startVirtual(cfg, store, ln)
			synctest.Wait() // for all tables to load; until then, clients are told to try again
			return err
		},
	}
}
