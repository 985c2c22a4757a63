package cutovercoord

import (
	"context"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/oldzk"
)

const (
	// readLimit bounds a read of the old ZooKeeper for which a client waits.
	readLimit = 5 * time.Second
	// readerIdle is how long a Reader keeps a session that nobody uses.
	readerIdle = time.Minute
)

// A Reader lets the clients of one daemon look at groups in the old ZooKeeper, without moving them.
type Reader struct {
	dial    func(context.Context) (ZooKeeper, error)
	asked   chan struct{}
	session chan sessionOrError
	broken  chan ZooKeeper
}

type sessionOrError struct {
	ZooKeeper
	err error
}

// NewReader returns a Reader, which opens its session on first use. The caller must Run it.
func NewReader(dial func(context.Context) (ZooKeeper, error)) *Reader {
	return &Reader{dial: dial, asked: make(chan struct{}), session: make(chan sessionOrError), broken: make(chan ZooKeeper, 1)}
}

// Run keeps the session until ctx ends.
func (r *Reader) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.asked:
			session, err := r.dial(ctx)
			r.offer(ctx, sessionOrError{session, err})
		}
	}
}

// offer hands out a session until it breaks or is idle, and an error for a moment.
func (r *Reader) offer(ctx context.Context, s sessionOrError) {
	over := time.NewTimer(maxRetry)
	defer over.Stop()
	if s.err == nil {
		defer s.Close()
	}
	for {
		if s.err == nil {
			over.Reset(readerIdle)
		}
		select {
		case r.session <- s:
		case broken := <-r.broken:
			if broken == s.ZooKeeper {
				return
			}
		case <-over.C:
			return
		case <-ctx.Done():
			return
		}
	}
}

// Read calls f with the session. It returns within a few seconds.
func (r *Reader) Read(ctx context.Context, f func(oldzk.Reader) error) error {
	return r.useSession(ctx, func(s ZooKeeper) error { return f(s) })
}

// ReadUnrooted is Read for paths that begin at ZooKeeper's root instead of Kafka's chroot.
func (r *Reader) ReadUnrooted(ctx context.Context, f func(oldzk.Reader) error) error {
	return r.useSession(ctx, func(s ZooKeeper) error { return f(s.Unrooted()) })
}

func (r *Reader) useSession(ctx context.Context, f func(ZooKeeper) error) error {
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	for {
		select {
		case r.asked <- struct{}{}:
		case <-ctx.Done():
			return fmt.Errorf("connect to the old ZooKeeper: %w", ctx.Err())
		case s := <-r.session:
			if s.err != nil {
				return s.err
			}
			// The session's calls take no context, so only closing the session ends a call that hangs.
			defer time.AfterFunc(readLimit, func() {
				s.Close()
				select {
				case r.broken <- s.ZooKeeper:
				default: // Another read has already reported the broken connection.
				}
			}).Stop()
			return f(s.ZooKeeper)
		}
	}
}
