package etcdclient

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/muster-io/muster/internal/base/libtext"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// first returns the first endpoint that can serve within DialTimeout.
func (o *Options) first(ctx context.Context, secrets *tls.Config) (*conn, *answer, error) {
	return o.newSearch(secrets, o.DialTimeout/2).run(ctx)
}

// awaitFirst is first, without a limit for as long as etcd takes connections. It raises DialTimeout.
func (o *Options) awaitFirst(ctx context.Context, secrets *tls.Config) (*conn, *answer, error) {
	limit := cmp.Or(o.DialTimeout, BriefDialTimeout)
	o.DialTimeout = patientTimeout
	notice := time.AfterFunc(slowNotice, func() {
		o.Logger.Warn("etcd does not answer yet; waiting for it", "endpoints", strings.Join(o.Endpoints, ","))
	})
	defer notice.Stop()
	for {
		s := o.newSearch(secrets, limit/2)
		c, a, err := s.run(ctx)
		answers := errors.Is(err, registry.ErrSlow) || errors.Is(err, ErrNoQuorum)
		// DNS often fails while a cluster starts, and then caches that. But the name may also be mistyped, so
		// only a command whose probes show the cause waits for it.
		awaitsName := lookupFailed(err) && o.Waiting != nil
		mayPass := answers || awaitsName
		if !mayPass || ctx.Err() != nil {
			return c, a, err
		}
		o.tellWait(err)
		o.Logger.Warn("etcd cannot serve yet; waiting for it", "error", err)
		if !pause.Sleep(ctx, time.Second) && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return nil, nil, err // another search would have no time to learn the cause
		}
	}
}

// awaitFirstForAMinute is awaitFirst with the limit of a DialTimeout of zero.
func (o *Options) awaitFirstForAMinute(ctx context.Context, secrets *tls.Config) (*conn, *answer, error) {
	ctx, cancel := context.WithTimeout(ctx, patientTimeout)
	defer cancel()
	return o.awaitFirst(ctx, secrets)
}

// A search looks for the member that a new Store uses.
type search struct {
	*Options
	secrets  *tls.Config
	began    time.Time
	retryFor time.Duration // how long an endpoint that fails is tried again
}

func (o *Options) newSearch(secrets *tls.Config, retryFor time.Duration) *search {
	return &search{Options: o, secrets: secrets, began: time.Now(), retryFor: retryFor}
}

// A fleet that asked all members at once would cost each a handshake of TLS for every process, which starves
// etcd's heartbeats. So a search with a long DialTimeout tries the endpoints one after another, in random order.
// It adds the next when one fails, when its host has not taken the connection within reachPatience, or
// when it has not served within one to two times servePatience.
const (
	reachPatience = 300 * time.Millisecond
	servePatience = 2 * time.Second
)

// A trial tells a search how one endpoint fares. Each channel has a buffer of one.
type trial struct{ reached, failed chan struct{} }

// await returns when it is time to add the next endpoint.
func (t trial) await(ctx context.Context) {
	for limit := time.After(reachPatience); ; {
		select {
		case <-t.reached:
			limit = time.After(servePatience + rand.N(servePatience))
			continue
		case <-t.failed:
		case <-limit:
		case <-ctx.Done():
		}
		return
	}
}

// A result is what a search has found at one endpoint.
type result struct {
	endpoint string
	conn     *conn
	answer   *answer
	err      error
}

// run tries the endpoints side by side, since one that is down keeps silent for as long
// as it is given, and returns the first that can serve.
func (o *search) run(given context.Context) (*conn, *answer, error) {
	ctx, cancel := context.WithTimeout(given, o.DialTimeout)
	defer cancel()
	results := make(chan result, len(o.Endpoints))
	go func() { // ends before the last result is received
		for n, i := range rand.Perm(len(o.Endpoints)) {
			t := trial{make(chan struct{}, 1), make(chan struct{}, 1)}
			go func() {
				c, a, err := o.findBehind(ctx, o.Endpoints[i], t)
				if err != nil {
					pause.Signal(t.failed)
				}
				results <- result{o.Endpoints[i], c, a, err}
			}()
			if o.inFleet() && n < len(o.Endpoints)-1 {
				t.await(ctx)
			}
		}
	}()
	var found result
	var final error
	var failed []string
	var answers bool // some member does, but cannot serve
	cause := registry.ErrUnreachable
	for range o.Endpoints {
		switch r := <-results; {
		case found.conn != nil || final != nil: // too late
			if r.conn != nil {
				r.conn.close()
			}
		case r.err == nil:
			found = r
			cancel()
		case refused(r.err):
			final = fmt.Errorf("etcd at %s: %w", r.endpoint, o.advise(r.err))
			cancel()
		default:
			failed = append(failed, r.endpoint+": "+reason(r.err))
			if r.err == errNoQuorum {
				cause = registry.ErrNoLeader
			} else if errors.Is(r.err, registry.ErrSlow) && cause != registry.ErrNoLeader {
				cause = registry.ErrSlow
			}
			answers = answers || cannotServe(r.err)
		}
	}
	// A caller that gave up has learned nothing of them.
	if found.conn == nil && final == nil && errors.Is(given.Err(), context.Canceled) {
		final = fmt.Errorf("look for etcd at %s: %w", strings.Join(o.Endpoints, ", "), given.Err())
	}
	if found.conn == nil && final == nil {
		final = fmt.Errorf("no etcd at %s", strings.Join(failed, "; "))
		if cause == registry.ErrSlow {
			final = fmt.Errorf("no answer in time from etcd at %s", strings.Join(failed, "; "))
		}
		if slices.ContainsFunc(failed, nothingListens) {
			final = fmt.Errorf("%w (%s)", final, adviseStart(o.Endpoints))
		}
		if slices.ContainsFunc(failed, hungUp) {
			final = fmt.Errorf("%w (the connection was taken and closed, as by a load balancer that has no healthy member: check etcd's members)", final)
		}
		final = matching{final, cause}
	}
	if answers && final != nil {
		final = matching{final, ErrNoQuorum}
	}
	return found.conn, found.answer, final
}

// cannotServe reports whether a member has answered, and has not passed the question whether it can serve.
func cannotServe(err error) bool {
	return err == errNoQuorum || err == errSlow || errors.Is(err, errCannotServe)
}

// hungUp reports whether a failure is that of a connection that was closed before the server's first bytes.
func hungUp(failure string) bool {
	causes := []error{io.EOF, syscall.EPIPE, syscall.ECONNRESET}
	return slices.ContainsFunc(causes, func(cause error) bool { return strings.HasSuffix(failure, ": "+cause.Error()) })
}

func lookupFailed(err error) bool {
	return err != nil && strings.Contains(err.Error(), libtext.LookupFailed)
}

// nothingListens reports whether an endpoint has refused the connection, and not the DNS server that was asked for its name.
func nothingListens(failure string) bool {
	return mentions(failure, syscall.ECONNREFUSED) && !strings.Contains(failure, libtext.LookupFailed)
}

// adviseStart says what to do if nothing listens at the endpoints. A plain muster server serves
// only the default address. On a node of a cluster it would found another, empty one.
func adviseStart(endpoints []string) string {
	if len(endpoints) > 1 {
		return "start the daemons or etcd members at these addresses; if they run, their logs say what they wait for"
	}
	switch strings.TrimSuffix(strings.TrimPrefix(endpoints[0], "http://"), "/") {
	case "127.0.0.1:2379", "localhost:2379":
		return "start one with: muster server"
	}
	return "start the daemon or etcd member at that address, or list the other members too"
}

var errSilent = matching{errors.New("no answer: it is slow or cut off: " + adviseSlow), registry.ErrSlow}

// errCannotServe matches the failures of members that have answered with an error.
var errCannotServe = errors.New("the member cannot serve")

// maxConnections bounds the connections that a search keeps to one endpoint.
const maxConnections = 5

// findBehind is firstAnswer for an address that may stand for several members. If a connection's member is
// silent or has no leader, it adds another connection. It keeps the former ones, whose members may be only
// slow or electing. The error is that of the first connection, unless the user is refused.
func (o *search) findBehind(ctx context.Context, endpoint string, t trial) (*conn, *answer, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var connections sync.WaitGroup
	adding, stopAdding := context.WithCancel(ctx)
	defer stopAdding()
	var decided sync.Once
	var found result
	var firstErr error
	backoff := o.newBackoff()
	for n := range maxConnections {
		stalled := make(chan struct{}, 1)
		connections.Go(func() {
			c, a, err := o.firstAnswer(ctx, endpoint, t, func() { pause.Signal(stalled) })
			switch {
			case err == nil || refused(err):
				decided.Do(func() { found = result{endpoint, c, a, err} })
				cancel()
				if c != nil && c != found.conn {
					c.close()
				}
			case n > 0:
				pause.Signal(stalled)
			default:
				firstErr = err
				stopAdding()
				if err == errNoQuorum { // the others have had the time to find a member with a leader
					cancel()
				}
			}
		})
		select {
		case <-stalled:
		case <-adding.Done():
		}
		if adding.Err() != nil || !backoff.Wait(adding) {
			break
		}
	}
	connections.Wait()
	decided.Do(func() { found.err = firstErr })
	return found.conn, found.answer, found.err
}

// greetPatience is how long a search waits for a member's first answer before it adds a connection. With
// the default minute, a member of a fleet waits as long as a bare client of etcd waits for a handshake.
func (o *search) greetPatience() time.Duration {
	if o.inFleet() {
		return o.DialTimeout / 3
	}
	return o.DialTimeout / 5
}

// newBackoff paces the connections to an address whose member cannot serve.
func (o *search) newBackoff() pause.Backoff {
	return pause.Backoff{Min: retryOpen, Max: max(o.DialTimeout/5, retryOpen)}
}

// firstAnswer asks one endpoint until it answers. A slow endpoint has until ctx ends; a
// failing one is tried again for o.retryFor. The error is the last failure.
func (o *search) firstAnswer(ctx context.Context, endpoint string, t trial, stalled func()) (*conn, *answer, error) {
	var last error = errSilent
	backoff := o.newBackoff()
	silent := time.AfterFunc(o.greetPatience(), stalled)
	defer silent.Stop()
	var greeted bool
	tell := attempt{reached: func() { pause.Signal(t.reached) }, stalled: stalled, greeted: func() {
		greeted = true
		silent.Stop()
	}}
	for refusals := 0; ; {
		if ctx.Err() != nil {
			return nil, nil, last
		}
		if greeted { // the next connection may lead to a silent member
			greeted = false
			silent.Reset(o.greetPatience())
		}
		c, a, err := o.connect(ctx, endpoint, o.secrets, tell)
		if a != nil {
			c.awaitConnected(ctx) // as in ask
			return c, a, nil
		}
		if err == nil {
			if c, a, err = askFirst(ctx, c, o.DialTimeout/2, stalled); !errors.Is(err, errCannotServe) {
				return c, a, err
			}
		}
		pause.Signal(t.failed)
		err = explainSilence(err)
		probed, probeSecrets := probeAt(endpoint, o.Addresses[endpoint], o.secrets)
		wrong := wrongPort(ctx, probed, err)
		if wrong == nil {
			wrong = tlsMismatch(ctx, probed, probeSecrets, err)
		}
		if wrong != nil {
			if err = wrong; o.FailFast {
				return nil, nil, err
			}
		}
		if ctx.Err() == nil {
			last = err
		}
		if o.FailFast && mentions(err.Error(), syscall.ECONNREFUSED) {
			refusals++
		}
		delay := retryOpen
		if !transportFailed(err) || lookupFailed(err) { // the attempt has cost a member a handshake, or DNS some questions
			delay = max(min(backoff.Next(), o.retryFor-time.Since(o.began)), retryOpen)
		}
		if refused(err) || refusals == maxRefusals || time.Since(o.began) > o.retryFor || !pause.Sleep(ctx, delay) {
			return nil, nil, last
		}
	}
}

// explainSilence words the errors of a member that takes connections, but cannot serve for now. A login
// meets them before any question does, since it needs a quorum.
func explainSilence(err error) error {
	switch known := rpctypes.Error(err); {
	case greetedLate(err):
		return errSilent
	case refusedByLearner(err):
		return matching{errLearner, errCannotServe}
	case errors.Is(known, rpctypes.ErrNoLeader):
		return errNoQuorum
	case timedOutInEtcd(err), errors.Is(known, rpctypes.ErrLeaderChanged), errors.Is(known, rpctypes.ErrTooManyRequests):
		return errLoginLate
	}
	return err
}

var errLoginLate = matching{errors.New("it does not finish the login: most members of its cluster are down, or it is slow"), registry.ErrSlow}

const (
	// retryOpen is the pause before an endpoint is tried again.
	retryOpen = 100 * time.Millisecond
	// maxRefusals is the grace of FailFast. It counts attempts instead of time, so that
	// a stall of the machine does not use it up.
	maxRefusals = 10
)

// An attempt tells its search how a connection fares.
type attempt struct {
	reached func() // the endpoint's host has taken the connection
	greeted func() // a member has answered on it
	stalled func() // that member has no leader
}

// connect makes one attempt to reach an endpoint, logs in, and checks the member's version. The answer is
// nil unless the member has already said that it can serve.
func (o *Options) connect(ctx context.Context, endpoint string, secrets *tls.Config, tell attempt) (_ *conn, a *answer, _ error) {
	c, err := o.prepare(endpoint, secrets, nil)
	if err != nil {
		return nil, nil, err
	}
	defer context.AfterFunc(c.reached, tell.reached)()
	if c.login != nil {
		err = c.logInFirst(ctx, tell)
	}
	if err == nil {
		a, err = c.checkVersion(ctx)
	}
	if err != nil {
		c.close()
		return nil, nil, err
	}
	tell.greeted()
	return c, a, nil
}

// logInFirst is logIn for a member of which nothing is known. A login waits for a connection and for a
// leader, and never says which is missing. A check of the member's health needs no login, and does say.
func (c *conn) logInFirst(ctx context.Context, tell attempt) error {
	check := func(ctx context.Context) error {
		_, err := healthpb.NewHealthClient(c.client.ActiveConnection()).Check(clientv3.WithRequireLeader(ctx), &healthpb.HealthCheckRequest{})
		if errors.Is(rpctypes.Error(err), rpctypes.ErrNoLeader) {
			tell.stalled()
		}
		return err
	}
	if err := check(ctx); transportFailed(err) || refusedByLearner(err) {
		return err
	}
	tell.greeted()
	var checking sync.WaitGroup
	defer checking.Wait()
	loggingIn, done := context.WithCancel(ctx)
	defer done()
	checking.Go(func() { // a member that has just been cut off still believes in its leader
		for wait := examineAfter; pause.Sleep(loggingIn, wait); wait *= 2 {
			_ = check(loggingIn) // the login meets any other failure by itself
		}
	})
	return c.logIn(ctx)
}

// askFirst asks whether the member can serve, and closes c if it cannot. It calls stalled if the member has no leader.
func askFirst(ctx context.Context, c *conn, patience time.Duration, stalled func()) (*conn, *answer, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var found error
	a, err := c.askAndExamine(ctx, max(examineAfter, min(patience/5, examineMemberAfter)), func(err error) {
		found = err
		if found == errNoQuorum {
			stalled()
		}
	}, nil)
	if err == nil {
		return c, a, nil
	}
	c.close()
	switch {
	case refused(err), errors.Is(err, errProxy), errors.Is(err, errIncomplete):
	case ctx.Err() != nil, reason(err) == noAnswer, timedOutInEtcd(err):
		err = cmp.Or[error](found, errSlow)
	default:
		err = matching{errors.New(reason(err)), errCannotServe}
	}
	return nil, nil, err
}

// refused tells whether trying again is in vain.
func refused(err error) bool {
	for _, e := range []error{rpctypes.ErrAuthFailed, rpctypes.ErrUserEmpty, rpctypes.ErrInvalidAuthToken} {
		if errors.Is(rpctypes.Error(err), e) {
			return true
		}
	}
	return denied(err) || errors.Is(err, ErrVersion)
}

// advise adds what to do about it.
func (o *Options) advise(err error) error {
	switch {
	case denied(err):
		return convert(err)
	case errors.Is(err, rpctypes.ErrAuthFailed):
		return fmt.Errorf("user %q is refused: %w: check --etcd-user and --etcd-password-file", o.User, err)
	case errors.Is(rpctypes.Error(err), rpctypes.ErrUserEmpty):
		return fmt.Errorf("it wants a user: %w: set --etcd-user and --etcd-password-file", err)
	}
	return err
}
