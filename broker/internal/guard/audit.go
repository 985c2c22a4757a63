package guard

import (
	"errors"
	"hash/maphash"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
)

// Each of the two logs, of logins and of denials, has these limits.
const (
	linesPerSecond = 5
	lineBurst      = 100
	repeatAfter    = time.Minute
)

// audit has the counters and the logs of refusals.
type audit struct {
	logins, denials     *prometheus.CounterVec
	loginLog, denialLog *sampler
}

func newAudit(r prometheus.Registerer) audit {
	return audit{
		logins:   metric.Counters(r, "logins_total", "Logins with a password, a certificate or the cluster key, and connections refused before one.", "listener", "result"),
		denials:  metric.Counters(r, "acl_denials_total", "Operations that the ACLs refuse, or with --acls log would refuse.", "operation", "resource_type"),
		loginLog: newSampler(), denialLog: newSampler(),
	}
}

// OnLogin returns the function that counts and logs the logins of a listener.
func (g *Guard) OnLogin(listener string) func(access.Client, error) {
	g.logins.WithLabelValues(listener, "failed") // a rate needs the zero before the first failure
	return func(c access.Client, err error) {
		defer g.logins.WithLabelValues(listener, loginResult(err)).Inc()
		if err == nil {
			return
		}
		cause := safetext.Clip(err.Error(), access.MaxName)
		if omitted, ok := g.loginLog.admit(g.table.Version(), line{client: c, text: listener + cause}); ok {
			g.opts.Logger.Warn("login failed", "listener", listener, "principal", c.Principal, "address", c.Address.String(), "error", cause, "omitted", omitted)
		}
	}
}

// LogMisdirected logs that a connection is closed because its client has dialed the name of the daemon wanted.
func (g *Guard) LogMisdirected(listener string, c access.Client, serverName string, wanted int32) {
	serverName = strings.ToLower(serverName)
	if omitted, ok := g.loginLog.admit(g.table.Version(), line{client: c, text: listener + serverName}); ok {
		g.opts.Logger.Warn("closed a connection that is meant for another daemon; the client's DNS may still have an old address", "listener", listener,
			"address", c.Address.String(), "server_name", serverName, "wanted", wanted, "omitted", omitted)
	}
}

func loginResult(err error) string {
	switch {
	case err == nil:
		return "ok"
	case errors.Is(err, wire.ErrSessionExpired):
		return "expired"
	case errors.Is(err, wire.ErrLoginTimeout):
		return "timeout"
	case errors.Is(err, wire.ErrEvicted):
		return "evicted"
	case errors.Is(err, wire.ErrNotAllowed):
		return "not_allowed"
	}
	return "failed"
}

func (g *Guard) reportDenial(c access.Client, op access.Operation, r access.Resource, d access.Decision) {
	g.denials.WithLabelValues(op.String(), r.Type.String()).Inc()
	omitted, ok := g.denialLog.admit(g.table.Version(), line{c, op, r.Type, r.Name})
	if !ok {
		return
	}
	message, reason := "request denied", "no ACL allows it"
	if d.Waived {
		message = "request would be denied"
	}
	if d.Unreadable {
		reason = "an ACL is unreadable"
	} else if d.ACL != nil {
		reason = "an ACL denies it"
	}
	g.opts.Logger.Warn(message, "principal", d.Principal, "address", c.Address.String(), "operation", op.String(),
		"resource_type", r.Type.String(), "resource", safetext.Clip(r.Name, access.MaxName), "reason", reason, "omitted", omitted)
}

// A line is what tells one line of a log from another.
type line struct {
	client access.Client
	op     access.Operation
	kind   access.ResourceType
	text   string
}

// A sampler bounds a log. Repeated lines do not use up its rate, so a busy client cannot hide the
// single refusal of another.
type sampler struct {
	seed  maphash.Seed
	limit *rate.Limiter

	mu      sync.Mutex
	seen    map[uint64]bool // bounded by the rate
	since   time.Time
	version uint64
	omitted int
}

func newSampler() *sampler {
	return &sampler{seed: maphash.MakeSeed(), limit: rate.NewLimiter(linesPerSecond, lineBurst), seen: map[uint64]bool{}}
}

// admit reports whether to log l, and how many new lines the rate has suppressed since the last.
// Lines repeat at once under a new version of the table: the operator wants to see what is left.
func (s *sampler) admit(version uint64, l line) (omitted int, ok bool) {
	hash := maphash.Comparable(s.seed, l)
	s.mu.Lock()
	defer s.mu.Unlock()
	if version > s.version || time.Since(s.since) >= repeatAfter {
		clear(s.seen)
		s.version, s.since = version, time.Now()
	}
	if s.seen[hash] {
		return 0, false
	}
	if !s.limit.Allow() {
		s.omitted++
		return 0, false
	}
	omitted, s.omitted, s.seen[hash] = s.omitted, 0, true
	return omitted, true
}
