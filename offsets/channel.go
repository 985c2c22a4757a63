package offsets

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/registry"
)

// channel is the connection to the coordinator of a group. One request is under way at
// a time, so that none overtakes another. Whoever finds no connection looks the
// coordinator up.
type channel struct {
	group   string
	brokers func(ctx context.Context) ([]string, error)
	dial    func(ctx context.Context, address string) (net.Conn, error)
	backoff time.Duration // before the coordinator is looked up again
	limit   time.Duration // of an answer
	log     *slog.Logger

	ctx    context.Context // ends with close
	cancel context.CancelFunc
	lock   chan struct{} // held by who uses what follows
	conn   *conn         // nil while there is none
	known  []string      // brokers, when they could last be listed
	turn   int           // which of them is asked next
}

const (
	// lookupLimit bounds one question for the coordinator: there are others to ask.
	lookupLimit = 3 * time.Second
	// A frame that is larger is no answer of ours.
	maxFrame = 64 << 20
)

// errClosed ends what is under way when a store is closed.
var errClosed = errors.New("the store is closed")

// exchange sends what request returns, which is called with the channel held, to the
// coordinator, and returns the answer. After an error it is not known whether the
// request took effect.
func (c *channel) exchange(ctx context.Context, request func() kmsg.Request) (kmsg.Response, error) {
	var res kmsg.Response
	err := c.with(ctx, func(ctx context.Context) (err error) {
		var sound bool
		if res, sound, err = c.conn.roundTrip(ctx, request(), c.limit); !sound || moved(res) {
			c.drop()
		}
		return err
	})
	return res, err
}

// with holds the channel, connected to the coordinator, while f runs.
func (c *channel) with(ctx context.Context, f func(ctx context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.ctx, cancel)()
	select {
	case c.lock <- struct{}{}:
		defer func() { <-c.lock }()
	case <-ctx.Done():
		return c.why(ctx.Err())
	}
	err := c.ensure(ctx)
	if err == nil {
		err = f(ctx)
	}
	if err != nil {
		return c.why(err)
	}
	return nil
}

// address is that of the coordinator.
func (c *channel) address(ctx context.Context) (address string, err error) {
	err = c.with(ctx, func(context.Context) error {
		address = c.conn.address
		return nil
	})
	return address, err
}

// why prefers the reason that the store was closed.
func (c *channel) why(err error) error {
	if c.ctx.Err() != nil {
		return errClosed
	}
	return err
}

func (c *channel) drop() {
	if c.conn != nil {
		_ = c.conn.nc.Close()
		c.conn = nil
	}
}

// close ends what is under way, and waits for it.
func (c *channel) close() {
	c.cancel()
	c.lock <- struct{}{}
	c.drop()
	<-c.lock
}

// ensure looks the coordinator up until there is a connection to it, or ctx ends.
func (c *channel) ensure(ctx context.Context) error {
	for c.conn == nil {
		err := c.lookup(ctx)
		if err == nil {
			break
		}
		if ctx.Err() == nil {
			c.log.Debug("no offset coordinator, looking again", "group", c.group, "error", err)
		}
		if !pause.Sleep(ctx, c.backoff) {
			return fmt.Errorf("look up the offset coordinator of group %s: %w (%w)", c.group, err, ctx.Err())
		}
	}
	return nil
}

// lookup asks one broker after the other until one answers, and connects to the
// coordinator that it names.
func (c *channel) lookup(ctx context.Context) error {
	list, err := c.brokers(ctx)
	if err == nil {
		c.known = list // else those of before have to do
	} else if len(c.known) == 0 {
		return err
	}
	if len(c.known) == 0 {
		return errors.New("no broker is registered")
	}
	err = nil
	for range c.known {
		c.turn = (c.turn + 1) % len(c.known)
		address, code, failed := c.ask(ctx, c.known[c.turn])
		switch {
		case failed != nil:
			err = errors.Join(err, failed)
			if ctx.Err() != nil {
				return err
			}
			continue
		case code != nil:
			return fmt.Errorf("broker %s: %w", c.known[c.turn], code)
		}
		return c.connect(ctx, address)
	}
	return err
}

// ask asks a broker where the coordinator is. code is what it answers instead.
func (c *channel) ask(ctx context.Context, broker string) (address string, code, err error) {
	ctx, cancel := context.WithTimeout(ctx, lookupLimit)
	defer cancel()
	nc, err := c.dial(ctx, broker)
	if err != nil {
		return "", nil, err
	}
	asked := newConn(nc, broker)
	defer nc.Close()
	req := kmsg.NewPtrFindCoordinatorRequest()
	req.Version, req.CoordinatorKey = 3, c.group
	answer, _, err := asked.roundTrip(ctx, req, lookupLimit)
	if err != nil {
		return "", nil, fmt.Errorf("broker %s: %w", broker, err)
	}
	res := answer.(*kmsg.FindCoordinatorResponse)
	if err := kerr.ErrorForCode(res.ErrorCode); err != nil {
		return "", err, nil
	}
	return net.JoinHostPort(res.Host, strconv.Itoa(int(res.Port))), nil, nil
}

func (c *channel) connect(ctx context.Context, address string) error {
	limited, cancel := context.WithTimeout(ctx, lookupLimit)
	defer cancel()
	nc, err := c.dial(limited, address)
	if err != nil {
		return err
	}
	c.log.Debug("connected to the offset coordinator", "group", c.group, "address", address)
	c.conn = newConn(nc, address)
	return nil
}

// moved tells whether an answer says that the coordinator is to be looked up anew.
func moved(res kmsg.Response) bool {
	found := false
	each(res, func(code int16) {
		err := kerr.ErrorForCode(code)
		found = found || errors.Is(err, kerr.NotCoordinator) || errors.Is(err, kerr.CoordinatorNotAvailable)
	})
	return found
}

// each calls f for all error codes of an answer.
func each(res kmsg.Response, f func(code int16)) {
	switch res := res.(type) {
	case *kmsg.OffsetCommitResponse:
		for _, t := range res.Topics {
			for _, p := range t.Partitions {
				f(p.ErrorCode)
			}
		}
	case *kmsg.OffsetFetchResponse:
		for _, g := range res.Groups {
			f(g.ErrorCode)
			for _, t := range g.Topics {
				for _, p := range t.Partitions {
					f(p.ErrorCode)
				}
			}
		}
	}
}

// conn is a connection to a broker.
type conn struct {
	nc      net.Conn
	address string
	format  *kmsg.RequestFormatter
	last    int32 // correlation id
}

func newConn(nc net.Conn, address string) *conn {
	return &conn{nc: nc, address: address, format: kmsg.NewRequestFormatter(kmsg.FormatterClientID("muster"))}
}

// roundTrip sends a request and reads its answer. The connection is of no more use
// when it returns that it is not sound.
func (c *conn) roundTrip(ctx context.Context, req kmsg.Request, limit time.Duration) (res kmsg.Response, sound bool, err error) {
	if err := c.nc.SetDeadline(time.Now().Add(limit)); err != nil {
		return nil, false, err
	}
	stop := context.AfterFunc(ctx, func() { _ = c.nc.SetDeadline(time.Unix(1, 0)) })
	res, err = c.talk(req)
	if !stop() && err != nil {
		err = fmt.Errorf("%w (%w)", ctx.Err(), err)
	}
	return res, err == nil && ctx.Err() == nil, err
}

func (c *conn) talk(req kmsg.Request) (kmsg.Response, error) {
	c.last++
	if _, err := c.nc.Write(c.format.AppendRequest(nil, req, c.last)); err != nil {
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
	frame := make([]byte, n)
	if _, err := io.ReadFull(c.nc, frame); err != nil {
		return nil, err
	}
	if got := int32(binary.BigEndian.Uint32(frame)); got != c.last {
		return nil, fmt.Errorf("an answer to request %d, not %d", got, c.last)
	}
	res := req.ResponseKind()
	res.SetVersion(req.GetVersion())
	r := kbin.Reader{Src: frame[4:]}
	if res.IsFlexible() {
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

// registered lists the brokers that are in the registry.
func registered(st registry.Store, root registry.Root) func(ctx context.Context) ([]string, error) {
	return func(ctx context.Context) ([]string, error) {
		ctx, cancel := context.WithTimeout(ctx, lookupLimit)
		defer cancel()
		kvs, _, err := registry.List(ctx, st, root.Brokers(), 0)
		if err != nil {
			return nil, fmt.Errorf("list brokers: %w", err)
		}
		var list []string
		for _, kv := range kvs {
			if _, rec, err := root.ParseBroker(kv); err == nil {
				list = append(list, net.JoinHostPort(rec.Host, strconv.Itoa(int(rec.Port))))
			}
		}
		return list, nil
	}
}
