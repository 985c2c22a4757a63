package leaders

import (
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/muster-io/muster/broker/internal/catalog"
	"github.com/muster-io/muster/internal/base/pause"
)

// A daemon keeps a silent connection to each other daemon. If it closes and new ones are
// refused, that process has ended, which its lease would show only seconds later. An address
// that was never reachable from here proves nothing.

const (
	// refusalPause lies between the two refused connections that prove a death.
	refusalPause = 10 * time.Millisecond
	// suspicionTime bounds how long a daemon is suspect.
	suspicionTime = 100 * time.Millisecond
	// redialPause follows any other failure to connect, and bounds an attempt.
	redialPause = time.Second
)

// syncProbes starts and stops probes to match the view. The lead loop calls it.
func (l *Leaders) syncProbes(ctx context.Context, view *catalog.Coordination) {
	var daemons []catalog.Daemon
	if view.AnyInEtcd() {
		daemons = view.Daemons
	}
	maps.DeleteFunc(l.probes, func(d catalog.Daemon, stop context.CancelFunc) bool {
		gone := !slices.Contains(daemons, d)
		if gone {
			stop()
		}
		return gone
	})
	for _, d := range daemons {
		if d.ID != l.opts.BrokerID && l.probes[d] == nil {
			ctx, stop := context.WithCancel(ctx)
			l.probes[d] = stop
			l.work.Go(func() { l.probe(ctx, d) })
		}
	}
}

// probe watches one registration of a daemon until ctx ends.
func (l *Leaders) probe(ctx context.Context, d catalog.Daemon) {
	for ctx.Err() == nil {
		conn, _ := l.dial(ctx, d, redialPause)
		// A dying process may still accept a connection, but a proxy may close any number.
		for brief := 0; conn != nil; {
			began := time.Now()
			awaitClose(ctx, conn)
			brief++
			if time.Since(began) > redialPause {
				brief = 0
			}
			if brief > 3 || ctx.Err() != nil {
				break
			}
			conn = l.examine(ctx, d)
		}
		pause.Sleep(ctx, redialPause)
	}
}

func awaitClose(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	_, _ = io.Copy(io.Discard, conn) // any end counts
}

// examine judges a daemon whose connection has closed. It returns a new connection, or nil.
func (l *Leaders) examine(ctx context.Context, d catalog.Daemon) net.Conn {
	l.observe(d, suspect)
	for refused, attempts := 0, 0; attempts < 4; attempts++ {
		conn, err := l.dial(ctx, d, suspicionTime)
		if errors.Is(err, syscall.ECONNREFUSED) {
			refused++
		} else if !errors.Is(err, syscall.ECONNRESET) { // as the listener closes
			l.observe(d, undecided)
			return conn
		}
		if refused == 2 {
			l.opts.Logger.Info("daemon has ended: its port refuses connections", "daemon", d.ID, "address", d.Address)
			l.observe(d, dead)
			if l.opts.Died != nil {
				l.opts.Died(ctx)
			}
			return nil
		}
		pause.Sleep(ctx, refusalPause)
	}
	l.observe(d, undecided)
	return nil
}

func (l *Leaders) dial(ctx context.Context, d catalog.Daemon, limit time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return l.opts.Dial(ctx, "tcp", d.Address)
}

func (l *Leaders) observe(d catalog.Daemon, v verdict) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.planner.observe(d, v, time.Now())
	pause.Signal(l.wakeLeads)
}
