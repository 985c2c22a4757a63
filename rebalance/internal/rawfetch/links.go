package rawfetch

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
)

// franz-go has one fetch under way at each broker. A partition that becomes readable meanwhile
// waits for its end, and no call of the client ends it. So a connection asks for the client's long
// wait only after several short fetches without records. When a partition becomes readable, a
// connection with a long fetch is closed, and the client fetches again. The client sends no other
// request on the connection of its fetches.

const (
	// IdleWait is how long a broker holds a long fetch.
	IdleWait = 14 * time.Second
	// A long fetch ends at a multiple of idleMoments on the wall clock. Sessions with the default timeout are
	// renewed at those moments too, so a fleet's fetches cost a daemon no wake-ups of their own.
	idleMoments = 500 * time.Millisecond
	// fetchGrace is how long after that wait the response may come. The client would allow client.RetryLimit,
	// and so notice a silent broker late. A daemon that stalls for longer loses its registration anyway.
	fetchGrace = 6 * time.Second
	// shortWait is how long a broker holds a short fetch.
	shortWait = 100 * time.Millisecond
	// The number of short fetches before a long one doubles between these bounds whenever a long
	// one is interrupted, so that frequent resumes do not cost a connection each. The minimum gives
	// the client time to act on the response that makes a partition readable.
	minShortFetches = 3
	maxShortFetches = 48
	// lookupTime is how long the client may need to find a partition that it was given.
	lookupTime = time.Minute
	// departedSilence is how long to wait for a broker that has lost its registration.
	departedSilence = 2 * time.Second
)

// errInterrupted wraps net.ErrClosed, after which franz-go connects again.
var errInterrupted = fmt.Errorf("the consumer has ended the connection: %w", net.ErrClosed)

// Links decides how long the connections of one client wait for records and for brokers. It is
// safe for concurrent use.
type Links struct {
	failures atomic.Int64
	outcomes *outcomes
	frames   frames

	mu           sync.Mutex
	brokers      map[string]*link // by address
	lookupsUntil time.Time        // until then, any lookup may make a partition readable
	resumed      chan struct{}    // is closed by Resume; nil unless suspended
}

// link is the state of one broker.
type link struct {
	registered bool
	departed   bool            // the broker was registered, and is no longer
	ctx        context.Context // ends the dials and connections when the broker departs
	cancel     context.CancelFunc

	shortSent   int   // the short fetches since the last record or hurry
	shortWanted int   // how many precede a long one
	fetches     *conn // has sent the latest fetch, or is nil
	waiting     *conn // has a long fetch under way, or is nil
	spare       *conn // was the last to have a lookup answered, or is nil
}

// NewLinks returns Links that know no broker. They log the failures that last.
func NewLinks(log *slog.Logger) *Links {
	return &Links{brokers: map[string]*link{}, outcomes: newOutcomes(log)}
}

// linkTo returns the state of a broker. The caller holds l.mu.
func (l *Links) linkTo(address string) *link {
	b := l.brokers[address]
	if b == nil {
		b = &link{shortWanted: minShortFetches}
		b.ctx, b.cancel = context.WithCancel(context.Background())
		l.brokers[address] = b
	}
	return b
}

// SetRegistered says which brokers are registered, and ends the requests to those that no longer
// are. The registration tells a slow broker from a silent one, so the client's own limit can be long.
func (l *Links) SetRegistered(addresses []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for address, b := range l.brokers {
		if b.registered && !slices.Contains(addresses, address) {
			b.registered = false
			b.departed = true
			l.outcomes.noteDeparture(address)
			b.cancel()
			b.ctx, b.cancel = context.WithCancel(context.Background())
		}
	}
	for _, address := range addresses {
		b := l.linkTo(address)
		b.registered = true
		b.departed = false
	}
}

// Suspend holds back all further requests and dials until Resume. Without it, the client would
// keep asking for metadata as long as a broker is away, even if it reads no partition.
func (l *Links) Suspend() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.resumed == nil {
		l.resumed = make(chan struct{})
	}
}

// Resume ends a Suspend.
func (l *Links) Resume() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.resumed != nil {
		close(l.resumed)
		l.resumed = nil
	}
}

// suspension returns a channel that Resume closes, or nil if requests may be sent.
func (l *Links) suspension() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.resumed
}

// Failures counts the dials and fetches that have failed. While the count stays the same, the
// fetches bring every new record.
func (l *Links) Failures() int64 { return l.failures.Load() }

// Hurry ends the long fetches. Call it after resuming a partition.
func (l *Links) Hurry() { l.hurry(func(string) bool { return true }) }

// ExpectLookup must be called before the client is given a partition without a leader epoch. Such
// a partition becomes readable with the response to some lookup. One with an epoch becomes readable
// when its own broker has confirmed the epoch, so the other brokers can be left alone.
func (l *Links) ExpectLookup() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lookupsUntil = time.Now().Add(lookupTime)
}

func (l *Links) expectsLookup() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Now().Before(l.lookupsUntil)
}

// noteResponse ends the long fetches that may lack a partition after a broker's response.
func (l *Links) noteResponse(broker string, key kmsg.Key) {
	switch isLookup := key == kmsg.Metadata || key == kmsg.ListOffsets; {
	case key == kmsg.OffsetForLeaderEpoch:
		l.hurry(func(address string) bool { return address == broker })
	case isLookup && l.expectsLookup():
		l.Hurry()
	}
}

func (l *Links) hurry(selects func(address string) bool) {
	var waiting []*conn
	l.mu.Lock()
	for address, b := range l.brokers {
		if !selects(address) {
			continue
		}
		b.shortSent = 0
		if b.waiting != nil {
			waiting = append(waiting, b.waiting)
			b.waiting = nil
			b.shortWanted = min(2*b.shortWanted, maxShortFetches)
		}
	}
	l.mu.Unlock()
	for _, c := range waiting {
		c.interrupted.Store(true)
		c.Close()
	}
}

// beginFetch reports whether the fetch that c is about to send may wait long.
func (l *Links) beginFetch(c *conn) (long bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.linkTo(c.broker)
	b.fetches = c
	if b.departed || b.shortSent < b.shortWanted {
		b.shortSent++
		return false
	}
	b.waiting = c
	return true
}

// endFetch notes the response to a fetch of c. It is idle if it has neither records nor errors.
func (l *Links) endFetch(c *conn, idle bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.linkTo(c.broker)
	if !idle {
		b.shortSent = 0
	}
	if b.waiting == c {
		b.waiting = nil
		b.shortWanted = minShortFetches
	}
}

// failFetch notes that a fetch of c has got no response. The client also ends its fetches when it
// moves or drops a partition, and then makes the others readable one by one.
func (l *Links) failFetch(c *conn, err error) {
	if !c.interrupted.Load() {
		l.failures.Add(1)
		if !l.hasDeparted(c.broker) {
			l.outcomes.noteUnanswered(c.broker, err, time.Since(c.fetchSent()), time.Now())
		}
	}
	l.endFetch(c, false)
}

func (l *Links) hasDeparted(broker string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.linkTo(broker).departed
}

// limitDeadline returns the deadline for a request to a broker, given that of the client.
func (l *Links) limitDeadline(broker string, deadline time.Time) time.Time {
	if l.hasDeparted(broker) && time.Until(deadline) > departedSilence {
		return time.Now().Add(departedSilence)
	}
	return deadline
}

// dial returns a connection that ends when its broker departs.
func (l *Links) dial(ctx context.Context, d client.Dialer, network, address string) (*conn, error) {
	if resumed := l.suspension(); resumed != nil {
		select {
		case <-resumed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	if !d.UsesSASL() { // the client would log in again, which a broker refuses
		if c := l.takeSpare(address); c != nil {
			return c, nil
		}
	}
	l.mu.Lock()
	present := l.linkTo(address).ctx
	l.mu.Unlock()
	limited, cancel := context.WithDeadline(ctx, l.limitDeadline(address, time.Now().Add(client.RetryLimit)))
	defer cancel()
	defer context.AfterFunc(present, cancel)()
	nc, err := d.DialContext(limited, network, address)
	if ctx.Err() == nil && !l.hasDeparted(address) {
		l.outcomes.tracker.Note(connectingTo(address), err, time.Now())
	}
	if err != nil {
		l.failures.Add(1)
		if present.Err() != nil { // the client would not repeat a request that was cancelled
			return nil, errInterrupted
		}
		return nil, err
	}
	return &conn{socket: newSocket(present, nc), links: l, broker: address}, nil
}
