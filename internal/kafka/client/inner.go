package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/muster-io/muster/registry"
)

// A daemon's inner address may lead to nothing from here, or to another daemon: loopback and
// private addresses mean something else on each host. So may an advertised address like
// localhost:9092. If a daemon has both, each connection therefore asks who answers.

// A path says which address has reached a daemon from this process. A greater one says more for the inner address.
type path int

const (
	untried path = iota
	byAdvertised
	innerLagged // like byAdvertised, but the inner port has accepted a connection
	byInner
)

const (
	// headStart is how long the inner address is tried alone, and how long it may lag behind the
	// advertised one.
	headStart = 100 * time.Millisecond
	// innerLimit bounds the wait for the port at an inner address that is not known to work.
	innerLimit = time.Second
)

// dialEither connects to a daemon with two addresses.
func (d Dialer) dialEither(ctx context.Context, network string, r route) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	begin := func(target string, limit time.Duration) *attempt {
		a := &attempt{done: make(chan struct{})}
		go func() {
			defer close(a.done)
			a.conn, a.err = d.dialVerified(ctx, network, r, target, limit)
		}()
		return a
	}
	lead := min(headStart, timeLeft(ctx)/2)
	var inner, outer *attempt
	switch r.path {
	case byAdvertised, innerLagged:
		outer = begin(r.address, dialLimit)
		if outer.succeeds(dialLimit) {
			return outer.conn, nil
		}
		inner = begin(r.inner, lead)
	case byInner:
		inner = begin(r.inner, dialLimit)
	default:
		inner = begin(r.inner, innerLimit)
	}
	if outer == nil && !inner.succeeds(lead) {
		outer = begin(r.address, dialLimit)
	}
	if outer != nil {
		awaitEither(inner, outer, lead)
		cancel()
		<-inner.done
		<-outer.done
	}
	return d.directory.choose(r, inner, outer)
}

// An attempt is a connection in the making.
type attempt struct {
	done chan struct{} // closed when the other fields are set
	conn net.Conn
	err  error
}

func (a *attempt) succeeds(within time.Duration) bool {
	select {
	case <-a.done:
		return a.err == nil
	case <-time.After(within):
		return false
	}
}

// awaitEither returns when an attempt has succeeded, or both have failed. A daemon that was starting
// answers at both addresses at once, so inner may take lag longer.
func awaitEither(inner, outer *attempt, lag time.Duration) {
	select {
	case <-inner.done:
		if inner.err != nil {
			<-outer.done
		}
	case <-outer.done:
		if outer.err != nil {
			<-inner.done
		}
		inner.succeeds(lag)
	}
}

// choose returns the result of two ended attempts, and remembers the path. outer may be nil if
// inner has succeeded.
//
// Callers take a refused connection for the daemon's end. So the error wraps the inner address's
// only if that has worked before, or if the daemon may be there: it is slow, or has just changed.
func (d *directory) choose(r route, inner, outer *attempt) (net.Conn, error) {
	late := errors.Is(inner.err, context.DeadlineExceeded) || errors.Is(inner.err, os.ErrDeadlineExceeded)
	accepts := errors.Is(inner.err, errGreeting) || r.path == innerLagged
	slow := late && accepts
	switch {
	case inner.err == nil:
		if outer != nil && outer.err == nil {
			outer.conn.Close()
		}
		d.setPath(r, byInner, true)
		return inner.conn, nil
	case outer.err == nil:
		stranger := errors.Is(inner.err, errOtherDaemon) || errors.Is(inner.err, ErrOtherCluster)
		if errors.Is(inner.err, errGreeting) && !stranger {
			d.setPath(r, innerLagged, false)
		} else {
			d.setPath(r, byAdvertised, !late && !errors.Is(inner.err, context.Canceled))
		}
		return outer.conn, nil
	case r.path == byInner || slow || errors.Is(inner.err, errOutdated) || r.path == untried && keysDiffer(inner.err):
		return nil, fmt.Errorf("%v (and at its internal address: %w)", outer.err, inner.err)
	}
	return nil, fmt.Errorf("%w (and at its internal address: %v)", outer.err, inner.err)
}

// dialVerified connects to the daemon of r at target. limit bounds the wait for the port.
func (d Dialer) dialVerified(ctx context.Context, network string, r route, target string, limit time.Duration) (net.Conn, error) {
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	nc, err := d.dialPort(limited, network, target)
	if err == nil {
		nc, err = d.directory.greet(ctx, nc, r, r.address)
	}
	if err != nil {
		return nil, err
	}
	// If ctx has ended, the round trip may have spoiled nc.
	if err := cmp.Or(identify(ctx, nc, r, target), ctx.Err(), nc.SetDeadline(time.Time{})); err != nil {
		nc.Close()
		return nil, fmt.Errorf("%w: %w", errGreeting, err)
	}
	return nc, nil
}

// CheckAdvertised returns why the advertised address of a daemon does not lead to it from here. It
// returns nil if d would not use the daemon's inner address, so that any request tells.
func CheckAdvertised(ctx context.Context, d Dialer, address string) error {
	if d.directory == nil {
		return nil
	}
	r := d.directory.route(address)
	if !d.hasChoice(r) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, LookupTimeout)
	defer cancel()
	conn, err := d.dialVerified(ctx, "tcp", r, address, dialLimit)
	if err == nil {
		conn.Close()
	}
	return err
}

// Identify returns which of the daemons with the advertised addresses answers at target, such as the local
// end of a tunnel. That daemon has proved its cluster as it does on any other connection. d must be from NewDialer.
func Identify(ctx context.Context, d Dialer, target string, advertised []string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, dialLimit)
	defer cancel()
	if !d.directory.await(ctx, d.directory.doubt(), firstReadPatience) {
		return "", errNoListing
	}
	// The directory lacks the cluster id if the key is proof enough, but the question about the daemon needs it.
	id, _, err := registry.GetKey(ctx, d.directory.store, d.directory.root.ClusterID())
	if err != nil || id == nil {
		return "", fmt.Errorf("read the cluster id: %w", cmp.Or(err, errors.New("the registry has none")))
	}
	var failure error
	for _, address := range advertised {
		r := d.directory.route(address)
		r.clusterID = string(id.Value)
		conn, err := d.dialVerified(ctx, "tcp", r, target, dialLimit)
		if err == nil {
			conn.Close()
			return address, nil
		}
		if !errors.Is(err, errOtherDaemon) { // the next may still fit, since only some daemons may take the key
			failure = cmp.Or(failure, err)
		}
	}
	return "", cmp.Or(failure, errors.New("the daemon there is not registered"))
}

// hasChoice reports whether the daemon has an inner address, and the caller has not chosen the way.
func (d Dialer) hasChoice(r route) bool {
	return r.inner != "" && d.Dial == nil && d.Redirects[r.address] == ""
}
