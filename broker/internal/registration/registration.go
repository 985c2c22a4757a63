// Package registration keeps a daemon in the registry: its cluster id, its broker
// record, its partition counts, and the list of its closed logs.
package registration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/datadir"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/base/buildinfo"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

const (
	// CallTimeout bounds one call of the daemon to the registry.
	CallTimeout = 5 * time.Second
	// dialTimeout is how long the address of a former run may be silent before its lease decides.
	dialTimeout = 2 * time.Second
	// leaseLook is the pause between looks at that lease.
	leaseLook = 250 * time.Millisecond
)

// ErrNoSession refuses a registry write by a daemon whose lease may have expired.
var ErrNoSession = errors.New("the daemon has lost its session with the registry")

// Options configure a Registration. All fields are required.
type Options struct {
	BrokerID       int32
	Host           string // advertised to clients, with Port
	Port           int32
	Record         registry.BrokerRecord // the optional fields about listeners and security
	SessionTimeout time.Duration
	Store          registry.Store
	Root           registry.Root
	Dir            *datadir.Dir
	Fail           func(error) // gets ErrRestored; needed only with SetView
	Metrics        prometheus.Registerer
	Logger         *slog.Logger
	// Failures, if set, gets the work that keeps failing.
	Failures *retrylog.Tracker
	// ExternalEtcd says that the daemon embeds no etcd. Identify then founds no cluster among the keys of
	// other programs, unless ExplicitRoot is set.
	ExternalEtcd, ExplicitRoot bool
}

// Registration is a daemon's presence in the registry. Call Identify, JoinWithKafka or
// JoinWithoutKafka, Register, Run and Close, in that order.
type Registration struct {
	dialer client.Dialer

	Pulse monitor.Pulse // of Run

	opts                   Options
	attempts, sessionsLost *prometheus.CounterVec
	sessionStalls          prometheus.Counter
	kick                   chan struct{} // wakes Run
	identified             int64         // the revision at which the cluster id was created
	kafka, kafkaTopics     string        // Kafka's cluster id and --kafka-topics; set before Register
	view                   atomic.Pointer[registry.View]

	mu            sync.Mutex
	announcement  *registry.Announcement
	counts        map[string]count // wanted, by topic
	dirty         map[string]bool  // topics whose count this session has yet to write
	closed        map[closedLog]bool
	closedChanged bool // this session has yet to write closed
}

// New returns a Registration. It does not contact the registry.
func New(o Options) *Registration {
	o.Failures = cmp.Or(o.Failures, retrylog.NewTracker(o.Logger))
	r := &Registration{opts: o, counts: map[string]count{}, dirty: map[string]bool{}, closed: map[closedLog]bool{}, kick: make(chan struct{}, 1),
		attempts: metric.CountersBy(o.Metrics, "registrations_total", "Attempts of the daemon to register itself, by outcome.",
			"outcome", "registered", "held", "failed"),
		sessionsLost: metric.CountersBy(o.Metrics, "sessions_lost_total", "Sessions of the daemon that were lost, by reason.",
			"reason", "deadline", "lease_gone", "abandoned"),
		sessionStalls: metric.Counter(o.Metrics, "session_stalls_total", "Times that half of the session's time to live passed without a renewal."),
	}
	metric.GaugeFunc(o.Metrics, "session_remaining_seconds", "Time until the daemon's session expires without a renewal; 0 once it has expired.",
		func() float64 { left, _ := r.Remaining(); return left.Seconds() })
	metric.GaugeFunc(o.Metrics, "session_ttl_seconds", "Time to live that the registry granted the session.",
		func() float64 { _, ttl := r.Remaining(); return ttl.Seconds() })
	return r
}

// announced returns the announcement, or nil before Register.
func (r *Registration) announced() *registry.Announcement {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.announcement
}

// CheckSession returns ErrNoSession unless the daemon may write to the registry.
func (r *Registration) CheckSession() error {
	if a := r.announced(); a == nil || !a.Alive() {
		return ErrNoSession
	}
	return nil
}

// Remaining returns the time until the session expires and its time to live, or zeros.
func (r *Registration) Remaining() (left, ttl time.Duration) {
	a := r.announced()
	if a == nil {
		return 0, 0
	}
	return a.Session().Left(), a.Session().TTL()
}

// Session returns the newest session. Call it only after Register.
func (r *Registration) Session() *registry.Session { return r.announced().Session() }

// Lease returns the lease of the newest session, or 0.
func (r *Registration) Lease() registry.LeaseID {
	a := r.announced()
	if a == nil {
		return 0
	}
	return a.Session().Lease()
}

// Register writes the broker record and restores it whenever it is lost, until Close. It
// first revokes the lease of this data directory's previous run, unless that run
// goes on at another address, which means that the directory is a copy. A record held by
// another daemon is an error that names the holder.
func (r *Registration) Register(ctx context.Context) error {
	if err := r.checkReleases(ctx); err != nil {
		return err
	}
	former := r.opts.Dir.Lease()
	if former != 0 {
		kv, _, err := registry.GetKey(ctx, r.opts.Store, r.opts.Root.Broker(r.opts.BrokerID))
		if err != nil {
			return fmt.Errorf("look for the former registration: %w", err)
		}
		if kv != nil && kv.Lease == former {
			inUse, err := r.servedElsewhere(ctx, *kv)
			if err != nil {
				return fmt.Errorf("find out whether the former registration is in use: %w", err)
			}
			if inUse {
				former = 0
			}
		}
	}
	a, err := registry.Announce(ctx, r.opts.Store, registry.AnnounceOptions{
		Key:             r.opts.Root.Broker(r.opts.BrokerID),
		ValueFunc:       r.brokerRecord,
		TTL:             r.opts.SessionTimeout,
		Former:          former,
		Listener:        r.onAnnounceEvent,
		SessionListener: r.onSessionEvent,
		Logger:          r.opts.Logger.With("host", r.opts.Host, "port", r.opts.Port),
	})
	if held, ok := errors.AsType[*registry.HeldError](err); ok {
		return r.heldError(held)
	}
	if err != nil {
		return err
	}
	// The first daemon with --kafka may have come since the last check. From now on it would see this one.
	if err := r.checkKafka(ctx); err != nil {
		return errors.Join(err, a.Close(ctx))
	}
	if err := daemons.Enroll(ctx, r.opts.Store, r.opts.Root, r.opts.BrokerID, r.opts.Host, r.opts.Port, r.opts.Record.Listeners, r.opts.ExternalEtcd); err != nil {
		r.opts.Logger.Warn("cannot record this daemon as expected; it is reported as down only if it stores partitions", "error", err)
	}
	r.opts.Dir.Keep()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.announcement = a
	return nil
}

// servedElsewhere reports whether a broker record is that of a daemon which runs at another address.
func (r *Registration) servedElsewhere(ctx context.Context, kv registry.KV) (bool, error) {
	_, rec, err := r.opts.Root.ParseBroker(kv)
	if err != nil || rec.Host == r.opts.Host && rec.Port == r.opts.Port {
		return false, nil
	}
	limited, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := r.dialer.DialContext(limited, "tcp", rec.Address())
	lookup, _ := errors.AsType[*net.DNSError](err)
	switch {
	case err == nil:
		_ = conn.Close() // nothing was sent
	case errors.Is(err, syscall.ECONNREFUSED), lookup != nil && lookup.IsNotFound:
		return false, nil
	default: // a machine that is gone is as silent as one that is busy, or behind a firewall
		r.opts.Logger.Info("the address of the former run is silent; waiting for its lease to end", "address", rec.Address(), "error", err)
		if renewed, err := r.isRenewed(ctx, kv.Lease); err != nil || !renewed {
			return false, err
		}
	}
	r.opts.Logger.Warn("data directory may be a copy of one in use: somebody serves at the address that it last registered", "address", rec.Address())
	return true, nil
}

// isRenewed waits until a lease ends, or has outlasted its time twice. Once proves nothing, because a
// new leader of etcd extends all leases.
func (r *Registration) isRenewed(ctx context.Context, lease registry.LeaseID) (bool, error) {
	var due time.Time
	for outlasted := -1; ; {
		left, err := r.opts.Store.Remaining(ctx, lease)
		switch {
		case errors.Is(err, registry.ErrLeaseNotFound):
			return false, nil
		case err != nil:
			return false, err
		case left > 0 && time.Now().After(due):
			outlasted++
			due = time.Now().Add(left + time.Second) // etcd rounds down
		}
		if outlasted == 2 {
			return true, nil
		}
		if !pause.Sleep(ctx, leaseLook) {
			return false, ctx.Err()
		}
	}
}

// recordFormat is registry.BrokerRecord.Format.
const recordFormat = 5

// brokerRecord returns the value to register under a lease.
func (r *Registration) brokerRecord(lease registry.LeaseID) ([]byte, error) {
	if err := r.checkUnchanged(); err != nil {
		return nil, err
	}
	// Save the lease first, so that a crash cannot leave a record that nobody may revoke.
	if err := r.opts.Dir.SetLease(lease); err != nil {
		return nil, err
	}
	rec := r.opts.Record
	rec.Version, rec.Host, rec.Port, rec.JMXPort = 1, r.opts.Host, r.opts.Port, -1
	rec.Timestamp, rec.Format, rec.KafkaTopics = strconv.FormatInt(time.Now().UnixMilli(), 10), recordFormat, r.kafkaTopics
	rec.MusterVersion, _ = buildinfo.Read()
	return registry.Encode(rec)
}

func (r *Registration) onAnnounceEvent(e registry.AnnounceEvent) {
	switch e.Kind {
	case registry.AnnounceRegistered:
		r.attempts.WithLabelValues("registered").Inc()
		r.mu.Lock()
		defer r.mu.Unlock()
		for topic := range r.counts {
			r.dirty[topic] = true
		}
		r.closedChanged = r.closedChanged || len(r.closed) > 0
		r.wake()
	case registry.AnnounceHeld:
		r.attempts.WithLabelValues("held").Inc()
	case registry.AnnounceFailed:
		r.attempts.WithLabelValues("failed").Inc()
	}
}

func (r *Registration) onSessionEvent(e registry.SessionEvent) {
	switch e.Kind {
	case registry.SessionStalled:
		r.sessionStalls.Inc()
	case registry.SessionLost:
		reason := "abandoned"
		if errors.Is(e.Err, registry.ErrSessionExpired) {
			reason = "deadline"
		} else if errors.Is(e.Err, registry.ErrLeaseGone) {
			reason = "lease_gone"
		}
		r.sessionsLost.WithLabelValues(reason).Inc()
	}
}

func (r *Registration) heldError(held *registry.HeldError) error {
	where := "an unreadable record"
	if _, rec, err := r.opts.Root.ParseBroker(held.KV); err == nil {
		where = rec.Address()
	}
	return fmt.Errorf("broker id %d is taken by %s, whose lease has %.0f s left: if that daemon has ended, wait so long and start again; "+
		"otherwise choose another --broker-id, or stop that daemon",
		r.opts.BrokerID, where, held.Left.Seconds())
}

// Close removes the daemon's keys from the registry, if the registry answers.
func (r *Registration) Close() error {
	a := r.announced()
	if a == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), CallTimeout)
	defer cancel()
	if err := a.Close(ctx); err != nil {
		// The last daemons of a cluster stop without a quorum, which is not a failure. The next
		// start revokes the lease if it has not expired.
		r.opts.Logger.Warn("registration is left to expire", "lease", registry.LeaseText(r.Lease()), "error", err)
	}
	return nil
}
