//go:build linux

package deathwatch

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// fakeRelay is also the Promise of each session.
type fakeRelay struct {
	cluster string

	mu            sync.Mutex
	refusal       error
	withdraw      func(error)
	open, reports int
}

func (r *fakeRelay) ClusterID() (string, error) {
	if r.cluster == "" {
		return "", errors.New("etcd is away")
	}
	return r.cluster, nil
}

func (r *fakeRelay) Take(_ context.Context, _ Session, withdraw func(error)) (Promise, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.refusal != nil {
		return nil, r.refusal
	}
	r.withdraw = withdraw
	r.open++
	return r, nil
}

func (r *fakeRelay) Report() { r.change(func() { r.open--; r.reports++ }) }
func (r *fakeRelay) Cancel() { r.change(func() { r.open-- }) }

func (r *fakeRelay) change(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (f *fixture) serveAgent(r *fakeRelay) (s *Server, path string) {
	path = filepath.Join(f.t.TempDir(), "s")
	return f.serve(func(o *ServerOptions) { o.Relay, o.Path, o.Store = r, path, nil }), path
}

func TestAgentReportsOnlyDeaths(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	r := &fakeRelay{cluster: f.id}
	s, path := f.serveAgent(r)
	var children []*child
	for _, id := range []string{"killed", "leaving", "staying"} {
		c := f.child(t, id, func(c *childConfig) { c.Path = path })
		c.says("watched by -1")
		children = append(children, c)
	}
	children[0].signal(syscall.SIGKILL)
	children[1].tell("close")
	wait.Until(t, "one session is left", func() bool { return s.Sessions() == 1 })
	must(t, s.Close())
	if r.open != 0 || r.reports != 1 {
		t.Errorf("%d promises are open, and %d deaths reported", r.open, r.reports)
	}
}

func TestMemberGoesOnAfterAWithdrawal(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.serve()
	r := &fakeRelay{cluster: f.id}
	_, path := f.serveAgent(r)
	c, events := f.asks(t, ClientOptions{agentSocket: path})
	a, lease := f.registered("a")
	c.Add(lease, a.key, a.secret)
	if e := toldOf(t, events, lease); !e.Watched || e.Broker != AgentBroker {
		t.Fatalf("%+v", e)
	}
	var withdraw func(error)
	r.change(func() { r.refusal, withdraw = errors.New("refused"), r.withdraw })
	withdraw(errors.New("withdrawn"))
	for _, want := range []ClientEvent{{lease, false, AgentBroker, "withdrawn"}, {lease, false, AgentBroker, "refused"}, {lease, true, 1, ""}} {
		if e := toldOf(t, events, lease); e != want {
			t.Fatalf("got %+v, want %+v", e, want)
		}
	}
}

// A member warns once if a socket that is meant for it does not watch, and is silent on a host without one.
func TestWarningOfAnUnwatchedMember(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	missing := filepath.Join(t.TempDir(), "none")
	_, refusing := f.serveAgent(&fakeRelay{cluster: f.id, refusal: errors.New("no right")})
	_, waiting := f.serveAgent(&fakeRelay{})
	_, foreign := f.serveAgent(&fakeRelay{cluster: "other"})
	for _, tc := range []struct {
		o    ClientOptions
		want string
	}{
		{ClientOptions{Path: missing}, "no such file"},
		{ClientOptions{Path: foreign}, "another cluster"},
		{ClientOptions{agentSocket: refusing}, "no right"},
		{ClientOptions{agentSocket: waiting}, "etcd is away"},
		{ClientOptions{agentSocket: missing}, ""},
		{ClientOptions{agentSocket: foreign}, ""},
	} {
		var log locked.Buffer
		tc.o.ClusterID = f.id
		c := &Client{o: tc.o, log: slog.New(slog.NewTextHandler(&log, nil)), sessions: map[registry.LeaseID]wish{1: {key("a"), NewSecret()}}}
		for range 3 {
			_, sockets := c.wanted()
			c.trySockets(t.Context(), sockets)
		}
		if n := strings.Count(log.String(), "level=WARN"); n != min(1, len(tc.want)) || !log.Contains(tc.want) {
			t.Errorf("%+v: want %q once, got %s", tc.o, tc.want, &log)
		}
	}
}
