package guard

import (
	"context"
	"errors"
	"hash/maphash"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pause"
)

const (
	// httpListener names the --http port in logs and metrics. No --listener has a name in small letters.
	httpListener = "http"

	// Clients are spread over loginQueues by their address. A queue checks one password at a time,
	// and stops for wrongPasswordDelay after a wrong one. So guessing costs the daemon at most 32
	// checks a second, and one guesser delays only the clients of its own queue.
	loginQueues        = 8
	wrongPasswordDelay = 250 * time.Millisecond
	loginQueueLimit    = 10 * time.Second

	// recheckEvery is how long a stream may outlast its login.
	recheckEvery = 250 * time.Millisecond
)

var (
	errLoginsQueued = errors.New("too many logins are waiting")
	errNoDescribe   = errors.New("this page needs a user with the right to describe the cluster")
)

// OnHTTPHandshake returns the function that counts and logs the failed handshakes of the --http port.
func (g *Guard) OnHTTPHandshake() func(remote string, err error) {
	report := g.OnLogin(httpListener)
	return func(remote string, err error) { report(access.ClientAt(remote), err) }
}

// An HTTPLogin checks the passwords of one port. It remembers none, because the speed of a cache would
// confirm guesses past the queues.
type HTTPLogin struct {
	guard  *Guard
	report func(access.Client, error)
	seed   maphash.Seed
	queues [loginQueues]chan struct{}
}

// NewHTTPLogin returns an HTTPLogin with empty queues.
func (g *Guard) NewHTTPLogin() *HTTPLogin {
	l := &HTTPLogin{guard: g, report: g.OnLogin(httpListener), seed: maphash.MakeSeed()}
	for i := range l.queues {
		l.queues[i] = make(chan struct{}, 1)
	}
	return l
}

// Require serves next to users who give their password by HTTP Basic authentication, and
// who may describe the cluster. That right is needed in every mode of the ACLs. A request's
// context ends when the password changes or the right is lost.
//
// Until the users are loaded, everybody gets unloaded instead.
func (l *HTTPLogin) Require(next, unloaded http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-l.guard.loaded:
			l.serveUser(w, r, next)
		default:
			unloaded.ServeHTTP(w, r)
		}
	})
}

func (l *HTTPLogin) serveUser(w http.ResponseWriter, r *http.Request, next http.Handler) {
	name, password, given := r.BasicAuth()
	if !given {
		askForLogin(w, "this page needs the name and password of a Muster user who may describe the cluster; see docs/secure.md#create-users")
		return
	}
	table, client := l.guard.table, access.ClientAt(r.RemoteAddr)
	mayDescribe := func() bool { return table.Decide(client, access.Describe, access.Cluster()).Allowed }
	x := &access.Exchange{Table: table, Mechanism: access.Plain}
	err := l.checkPassword(r.Context(), x, client.Address, name, password)
	client.Principal = x.Principal()
	if err == nil && !mayDescribe() {
		err = errNoDescribe
	}
	if errors.Is(err, context.Canceled) {
		http.Error(w, "the client has hung up", http.StatusBadRequest)
		return
	}
	l.report(client, err)
	switch {
	case errors.Is(err, errLoginsQueued):
		http.Error(w, err.Error(), http.StatusTooManyRequests)
	case errors.Is(err, errNoDescribe):
		askForLogin(w, err.Error()) // after a 403, a browser would offer no other login
	case err != nil:
		askForLogin(w, "wrong user name or password")
	default:
		valid := x.Validity()
		serveWhile(w, r, next, func() bool { return valid() && mayDescribe() })
	}
}

func askForLogin(w http.ResponseWriter, reason string) {
	w.Header().Set("WWW-Authenticate", `Basic realm="Muster", charset="UTF-8"`)
	http.Error(w, reason, http.StatusUnauthorized)
}

// checkPassword runs the exchange in the queue of the client's address.
func (l *HTTPLogin) checkPassword(ctx context.Context, x *access.Exchange, from netip.Addr, name, password string) error {
	queue := l.queues[maphash.Comparable(l.seed, from)%loginQueues]
	select {
	case queue <- struct{}{}:
	case <-time.After(loginQueueLimit):
		return errLoginsQueued
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-queue }()
	_, _, err := x.Step([]byte("\x00" + name + "\x00" + password))
	if err != nil {
		pause.Sleep(context.WithoutCancel(ctx), wrongPasswordDelay) // a guesser gains nothing by hanging up
	}
	return err
}

func serveWhile(w http.ResponseWriter, r *http.Request, next http.Handler, valid func() bool) {
	ctx, cancel := context.WithCancel(r.Context())
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		for pause.Sleep(ctx, recheckEvery) {
			if !valid() {
				cancel()
			}
		}
	})
	next.ServeHTTP(w, r.WithContext(ctx))
}
