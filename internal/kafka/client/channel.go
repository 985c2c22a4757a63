package client

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/pause"
)

const (
	// LookupTimeout bounds each step of finding the coordinator, so that a silent broker
	// does not keep the others from being asked.
	LookupTimeout = 3 * time.Second
	// maxFrame bounds the memory that a response may claim.
	maxFrame = 64 << 20
	// A Channel that has lost its coordinator repeats so many lookups after retryInterval,
	// because another daemon takes over within moments.
	quickLookups = 20
)

// Channel is a connection to the coordinator of one group. All exported fields but Dialer
// are required. It is not safe for concurrent use.
type Channel struct {
	Group   string
	Brokers func(ctx context.Context) ([]string, error) // addresses to ask for the coordinator
	Dialer  Dialer
	Backoff time.Duration // between lookups
	Timeout time.Duration // of a request
	Logger  *slog.Logger

	conn  *conn    // nil while disconnected
	known []string // the last successful result of Brokers
	turn  int      // index in known of the broker that was asked last
	quick int      // how many quickLookups are left
}

// Request connects if necessary and sends req once. After an error the request may or
// may not have taken effect.
func (c *Channel) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	if c.conn != nil && c.conn.closedWhileIdle() {
		c.Disconnect()
	}
	if _, err := c.Connect(ctx); err != nil {
		return nil, err
	}
	res, err := c.conn.roundTrip(ctx, req, c.Timeout)
	if err != nil || ctx.Err() != nil || coordinatorMoved(res) {
		c.Disconnect()
	} else {
		c.conn.watchIdle()
	}
	return res, err
}

// Connect returns the address of the coordinator. If there is no connection, it tries to
// make one until ctx is done, or it is denied the group.
func (c *Channel) Connect(ctx context.Context) (address string, err error) {
	for c.conn == nil {
		if address, err = c.findCoordinator(ctx); err == nil {
			c.conn, err = c.Dialer.connect(ctx, address, c.stepLimit(len(c.known)-1))
		}
		if err == nil {
			c.Logger.Debug("connected to the offset coordinator", "group", c.Group, "address", address)
			break
		}
		if errors.Is(err, kerr.GroupAuthorizationFailed) {
			return "", fmt.Errorf("look up the offset coordinator of group %s: %w", c.Group, ExplainDenial(c.Dialer, err))
		}
		if ctx.Err() == nil {
			c.Logger.Debug("no offset coordinator, looking again", "group", c.Group, "error", err)
		}
		wait := c.Backoff
		if c.quick > 0 {
			wait, c.quick = min(wait, retryInterval), c.quick-1
		}
		if !pause.Sleep(ctx, wait) {
			return "", fmt.Errorf("look up the offset coordinator of group %s: %w (%w)", c.Group, err, ctx.Err())
		}
	}
	return c.conn.address, nil
}

// Disconnect closes the connection, if there is one.
func (c *Channel) Disconnect() {
	if c.conn != nil {
		_ = c.conn.nc.Close()
		c.conn, c.quick = nil, quickLookups
	}
}

// stepLimit returns the limit of a step of the lookup, after which so many other brokers are left to
// try. With none left, a repetition would only queue behind the first request.
func (c *Channel) stepLimit(others int) time.Duration {
	if others > 0 {
		return LookupTimeout
	}
	return max(LookupTimeout, c.Timeout)
}

// findCoordinator asks the brokers in turn until one answers.
func (c *Channel) findCoordinator(ctx context.Context) (address string, err error) {
	limited, cancel := context.WithTimeout(ctx, c.stepLimit(len(c.known)))
	list, err := c.Brokers(limited)
	cancel()
	if err == nil {
		c.known = list
	}
	if len(c.known) == 0 {
		return "", cmp.Or(err, errors.New("no broker is registered"))
	}
	var failures error
	for asked := range c.known {
		c.turn = (c.turn + 1) % len(c.known)
		broker := c.known[c.turn]
		res, err := c.askBroker(ctx, broker, c.stepLimit(len(c.known)-asked-1))
		if err == nil {
			res := res.(*kmsg.FindCoordinatorResponse)
			if err := kerr.ErrorForCode(res.ErrorCode); err != nil {
				return "", fmt.Errorf("broker %s: %w", broker, err)
			}
			return net.JoinHostPort(res.Host, strconv.Itoa(int(res.Port))), nil
		}
		failures = errors.Join(failures, fmt.Errorf("broker %s: %w", broker, err))
		if ctx.Err() != nil {
			break
		}
	}
	return "", failures
}

func (c *Channel) askBroker(ctx context.Context, address string, limit time.Duration) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	conn, err := c.Dialer.connect(ctx, address, limit)
	if err != nil {
		return nil, err
	}
	defer conn.nc.Close()
	return conn.roundTrip(ctx, &kmsg.FindCoordinatorRequest{Version: 3, CoordinatorKey: c.Group}, limit)
}

// coordinatorMoved reports whether any error code in res calls for a new lookup.
func coordinatorMoved(res kmsg.Response) (moved bool) {
	check := func(code int16) {
		moved = moved || code == kerr.NotCoordinator.Code || code == kerr.CoordinatorNotAvailable.Code
	}
	switch res := res.(type) {
	case *kmsg.OffsetCommitResponse:
		for _, t := range res.Topics {
			for _, p := range t.Partitions {
				check(p.ErrorCode)
			}
		}
	case *kmsg.OffsetFetchResponse:
		for _, g := range res.Groups {
			check(g.ErrorCode)
			for _, t := range g.Topics {
				for _, p := range t.Partitions {
					check(p.ErrorCode)
				}
			}
		}
	}
	return moved
}

// conn is a connection to a broker.
type conn struct {
	nc      net.Conn
	address string
	format  *kmsg.RequestFormatter
	last    int32      // correlation ID
	idle    chan error // receives the end of the read that watchIdle has begun
}

// watchIdle reads between two requests, to notice that the broker has closed the connection.
// Otherwise the first commit after the loss of a coordinator would always fail.
func (c *conn) watchIdle() {
	c.idle = make(chan error, 1)
	_ = c.nc.SetReadDeadline(time.Time{}) // if it fails, so does the read
	go func() {
		_, err := c.nc.Read(make([]byte, 1))
		c.idle <- err
	}()
}

// closedWhileIdle ends the read of watchIdle, and reports whether the connection is useless.
func (c *conn) closedWhileIdle() bool {
	if c.idle == nil {
		return false
	}
	_ = c.nc.SetReadDeadline(time.Unix(1, 0)) // it fails only if the read has ended
	return !errors.Is(<-c.idle, os.ErrDeadlineExceeded)
}

// roundTrip sends a request and reads its response. If it fails or ctx is done, the
// connection must not be used again.
func (c *conn) roundTrip(ctx context.Context, req kmsg.Request, timeout time.Duration) (_ kmsg.Response, err error) {
	if err := c.nc.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = c.nc.SetDeadline(time.Unix(1, 0)) })
	defer func() {
		if !stop() && err != nil {
			err = fmt.Errorf("%w (%w)", ctx.Err(), err)
		}
	}()
	frame, err := c.nextFrame(req)
	if err != nil {
		return nil, err
	}
	if _, err := c.nc.Write(frame); err != nil {
		return nil, err
	}
	var size [4]byte
	if _, err := io.ReadFull(c.nc, size[:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(size[:])
	if n < 4 || n > maxFrame {
		return nil, fmt.Errorf("an answer of %d bytes", n)
	}
	frame = make([]byte, n)
	if _, err := io.ReadFull(c.nc, frame); err != nil {
		return nil, err
	}
	if got := int32(binary.BigEndian.Uint32(frame)); got != c.last {
		return nil, fmt.Errorf("an answer to request %d, not %d", got, c.last)
	}
	res := req.ResponseKind()
	res.SetVersion(req.GetVersion())
	r := kbin.Reader{Src: frame[4:]}
	if res.IsFlexible() && res.Key() != kmsg.ApiVersions.Int16() { // whose header never has tags
		kmsg.SkipTags(&r)
		if !r.Ok() {
			return nil, errors.New("an answer whose header is cut short")
		}
	}
	if err := res.ReadFrom(r.Src); err != nil {
		return nil, fmt.Errorf("answer to request %d: %w", req.Key(), err)
	}
	return res, nil
}

// nextFrame encodes the connection's next request.
func (c *conn) nextFrame(req kmsg.Request) ([]byte, error) {
	frame := c.format.AppendRequest(nil, req, c.last+1)
	if frame == nil {
		return nil, fmt.Errorf("encode %s: it has a string of more than %d bytes", kmsg.NameForKey(req.Key()), math.MaxInt16)
	}
	c.last++
	return frame, nil
}
