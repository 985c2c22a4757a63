package agent

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

const (
	// stopLimit is how long a stop waits for the last reports, and then for the key's deletion.
	stopLimit = 2 * time.Second
	// complaintPause is the least time between two warnings about one lasting failure.
	complaintPause = time.Minute
	// maxReasonBytes keeps a refusal within a line of deathwatch's protocol.
	maxReasonBytes = 600
)

// Options say where an agent listens. The functions may be nil, and must be quick.
type Options struct {
	Path   string // of the socket
	Logger *slog.Logger

	// OnReady is called when the agent can watch for the first time.
	OnReady   func()
	OnRefused func(deathwatch.RefusalReason)
	// OnReport hears whether a daemon has settled a death.
	OnReport func(settled bool)
}

// An Agent watches the members on its host. Use Listen and Run, and Close it.
type Agent struct {
	o      Options
	log    *slog.Logger
	record Record
	server *deathwatch.Server
	closed func() error
	// changed wakes the link, died hurries its call, and reported wakes a stop that waits for it.
	changed, died, reported chan struct{}

	mu         sync.Mutex
	ledger     *ledger
	clusterID  string
	wasReady   bool
	complaints map[string]time.Time // when each reason was logged, since the last success
}

// Listen makes the socket. Until Run has found a daemon, members are refused there.
func Listen(o Options) (*Agent, error) {
	a := &Agent{o: o, log: o.Logger.With("part", "agent"), record: ownRecord(o.Path), ledger: newLedger(errors.New("the agent has not reached a daemon yet")),
		changed: make(chan struct{}, 1), died: make(chan struct{}, 1), reported: make(chan struct{}, 1)}
	// Each process takes up to three files.
	watched := max(1, min(deathwatch.DefaultMaxConnections, monitor.OpenFileLimit()/4))
	var err error
	a.server, err = deathwatch.Serve(deathwatch.ServerOptions{Path: o.Path, Relay: relay{a}, MaxConnections: watched, Hooks: deathwatch.Hooks{OnRefused: o.OnRefused}, Logger: o.Logger})
	if err != nil {
		return nil, err
	}
	a.closed = sync.OnceValue(a.server.Close)
	return a, nil
}

// Run serves members until ctx ends. It then closes the socket, hands in the last reports, and deletes its key.
func (a *Agent) Run(ctx context.Context, st registry.Store, root registry.Root, dialer client.Dialer) {
	var work sync.WaitGroup
	defer work.Wait()
	linked, unlink := context.WithCancel(context.WithoutCancel(ctx))
	defer unlink()
	k := &keeper{store: st, root: root, record: a.record, log: a.log, connected: make(chan struct{}, 1)}
	work.Go(func() { k.run(ctx) })
	work.Go(func() { (&link{a: a, store: st, root: root, dialer: dialer, connected: k.connected}).run(linked) })
	<-ctx.Done()
	_ = a.Close() // the caller's Close returns the error
	for limit := time.After(stopLimit); a.countReports() > 0; {
		select {
		case <-a.reported:
		case <-limit:
			a.log.Warn("stopping before a daemon has taken all deaths; their leases are left to expire", "sessions", a.countReports())
			return
		}
	}
}

// Close closes the socket. It ends no session, and the members ask the agent's successor.
func (a *Agent) Close() error { return a.closed() }

// Sessions is how many sessions are watched.
func (a *Agent) Sessions() int { return a.server.Sessions() }

// SocketError returns why further members cannot reach the agent, or nil.
func (a *Agent) SocketError() error { return a.server.SocketError() }

// Problem returns why no daemon takes the agent, or nil.
func (a *Agent) Problem() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.ledger.down
}

func (a *Agent) countReports() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.ledger.reports)
}

// Fail tells the members and the log why the agent cannot watch. Before Run, the caller may know a reason.
func (a *Agent) Fail(reason error) {
	reason = errors.New(safetext.Abridge(reason.Error(), maxReasonBytes))
	a.mu.Lock()
	verdicts := a.ledger.fail(reason)
	due := a.noteComplaint(reason)
	a.mu.Unlock()
	if due {
		a.log.Warn("cannot watch members, so takeovers on this host wait for the session timeout; trying again", "error", reason)
	}
	deliver(verdicts)
}

// noteComplaint reports whether a reason is news to the log. Ports and times in it do not count. The caller holds a.mu.
func (a *Agent) noteComplaint(reason error) (isNew bool) {
	kind := strings.Join(strings.FieldsFunc(reason.Error(), unicode.IsDigit), "")
	maps.DeleteFunc(a.complaints, func(_ string, at time.Time) bool { return time.Since(at) >= complaintPause })
	if _, said := a.complaints[kind]; said {
		return false
	}
	if a.complaints == nil {
		a.complaints = map[string]time.Time{}
	}
	a.complaints[kind] = time.Now()
	return true
}

// nextBatch returns what the daemon must be told next.
func (a *Agent) nextBatch() batch {
	a.expireReports()
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.ledger.next()
}

func (a *Agent) expireReports() {
	a.mu.Lock()
	expired := a.ledger.expire(time.Now())
	a.mu.Unlock()
	for _, r := range expired {
		a.noteReport(r, "no daemon has taken the report in time")
	}
}

// succeed takes a daemon's response.
func (a *Agent) succeed(b batch, res response) {
	a.mu.Lock()
	verdicts, first := a.ledger.apply(b, res), !a.wasReady
	a.wasReady, a.complaints = true, nil
	a.mu.Unlock()
	deliver(verdicts)
	for i, r := range b.reports {
		a.noteReport(r, res.Denied[i])
	}
	if first && a.o.OnReady != nil {
		a.o.OnReady()
	}
}

func (a *Agent) noteReport(r report, failure string) {
	args := []any{"key", r.Key, "lease", registry.LeaseText(r.Lease), "took", time.Since(r.at)}
	if failure == "" {
		a.log.Info("a consumer's process has ended, and so has its session", args...)
	} else {
		a.log.Warn("a consumer's process has ended, its lease is left to expire", append(args, "error", failure)...)
	}
	if a.o.OnReport != nil {
		a.o.OnReport(failure == "")
	}
	pause.Signal(a.reported)
}

func deliver(verdicts []verdict) {
	for _, v := range verdicts {
		if v.withdraws {
			v.withdraw(v.err)
		} else {
			v.answer <- v.err
		}
	}
}

// change edits the ledger, and wakes the link.
func (a *Agent) change(edit func(*ledger)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	edit(a.ledger)
	pause.Signal(a.changed)
}

// relay implements deathwatch.Relay.
type relay struct{ *Agent }

func (r relay) ClusterID() (string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.clusterID == "" {
		return "", r.ledger.down
	}
	return r.clusterID, nil
}

func (r relay) Take(ctx context.Context, s deathwatch.Session, withdraw func(error)) (_ deathwatch.Promise, err error) {
	p := promise{r.Agent, &entry{Session: s, answer: make(chan error, 1), withdraw: withdraw}}
	if r.change(func(l *ledger) { err = l.add(p.e) }); err != nil {
		return nil, err
	}
	select {
	case err = <-p.e.answer:
	case <-ctx.Done():
		err = errors.New("the agent is stopping")
	}
	if err != nil {
		p.Cancel()
		return nil, err
	}
	return p, nil
}

// promise implements deathwatch.Promise.
type promise struct {
	a *Agent
	e *entry
}

func (p promise) Report() {
	p.a.change(func(l *ledger) { l.report(p.e, time.Now()) })
	pause.Signal(p.a.died)
}

func (p promise) Cancel() { p.a.change(func(l *ledger) { l.cancel(p.e) }) }
