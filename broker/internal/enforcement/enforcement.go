// Package enforcement keeps a cluster that enforces its ACLs from opening by a daemon's restart.
//
// Once all daemons have --acls enforce, one of them records that in the registry. While the record
// exists, a daemon with a laxer mode does not register, and serves no client. It keeps its member of
// etcd running, because muster acls lower-mode needs etcd to delete the record.
package enforcement

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/registry"
)

const (
	// callLimit bounds one call to the registry.
	callLimit = 5 * time.Second
	// waitSaid is how often Await reports that it still waits.
	waitSaid = 5 * time.Second
)

// Options configure a Keeper. All fields are required.
type Options struct {
	BrokerID       int32
	Mode           string // --acls
	SessionTimeout time.Duration
	// Voters returns the number of the embedded etcd's voters, or 0. Each is a daemon, even before it has enrolled.
	Voters   func() int
	Store    registry.Store
	Root     registry.Root
	Failures *retrylog.Tracker
	Logger   *slog.Logger
}

// A Keeper follows the record for one daemon. Call Await before the daemon registers, Start before it
// serves, and then Run. Close it in the end.
type Keeper struct {
	opts Options
	view *registry.View

	mu       sync.Mutex
	recorder recorder
}

// Open reads the record, and follows it from then on.
func Open(ctx context.Context, o Options) (_ *Keeper, err error) {
	k := &Keeper{opts: o}
	prefixes := []string{access.ModePath(o.Root)}
	if k.enforces() {
		prefixes = append(prefixes, o.Root.Brokers(), daemons.Prefix(o.Root))
	}
	k.view, err = registry.OpenView(ctx, o.Store, prefixes, registry.ViewOptions{Stall: o.SessionTimeout / 2, Logger: o.Logger}, k.observe)
	if err != nil {
		return nil, fmt.Errorf("read the cluster's mode of the ACLs: %w", err)
	}
	return k, nil
}

func (k *Keeper) enforces() bool { return k.opts.Mode == access.ModeEnforce }

func (k *Keeper) laxer() access.LaxerDaemon {
	return access.LaxerDaemon{Version: 1, Broker: k.opts.BrokerID, Mode: cmp.Or(k.opts.Mode, access.ModeOff)}
}

func (k *Keeper) isRecorded(s registry.Snapshot) bool {
	_, recorded := s.Get(0, access.ModePath(k.opts.Root))
	return recorded
}

// observe looks at the events too, because one change may both create and delete the record.
func (k *Keeper) observe(now registry.Snapshot, events []registry.Event) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, e := range events {
		if e.Key == access.ModePath(k.opts.Root) {
			k.recorder.sawRecord()
		}
	}
	k.recorder.sawCluster(k.isRecorded(now), k.daemonsOf(now))
}

func (k *Keeper) daemonsOf(s registry.Snapshot) *daemons.Map {
	root := k.opts.Root
	return daemons.Parse(root, s.WithPrefix(root.Brokers(), daemons.Prefix(root)), nil)
}

// Refusal returns why the daemon may not serve clients, or nil.
func (k *Keeper) Refusal() error {
	if k.enforces() || !k.isRecorded(k.view.Snapshot()) {
		return nil
	}
	return k.laxer()
}

// Await returns when Refusal is nil. Meanwhile it calls waits repeatedly, and has a key from which
// muster status learns the cause.
func (k *Keeper) Await(ctx context.Context, waits func(error)) error {
	defer k.announce(ctx)()
	for refusal := k.Refusal(); refusal != nil; refusal = k.Refusal() {
		waits(refusal)
		select {
		case <-k.view.Changed():
		case <-time.After(waitSaid):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ctx.Err(), refusal)
		}
	}
	return nil
}

// announce gives the key a random name, since that of a killed run lasts until its session ends.
func (k *Keeper) announce(ctx context.Context) (withdraw func()) {
	limited, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	a, err := registry.Announce(limited, k.opts.Store, registry.AnnounceOptions{
		Key:       access.LaxerPrefix(k.opts.Root) + rand.Text(),
		ValueFunc: func(registry.LeaseID) ([]byte, error) { return registry.Encode(k.laxer()) },
		TTL:       k.opts.SessionTimeout,
		Logger:    k.opts.Logger,
	})
	if err != nil {
		k.opts.Logger.Warn("cannot tell muster status why this daemon waits", "error", err)
		return func() {}
	}
	return func() {
		limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), callLimit)
		defer cancel()
		_ = a.Close(limited) // after a failure, the key ends with its lease
	}
}

// Start looks at the cluster with the daemon's own registration. So the last daemon to get enforce has
// recorded it before it is ready, and a laxer one notices a record that has overtaken its start.
func (k *Keeper) Start(ctx context.Context) error {
	if err := k.view.Reload(ctx); err != nil {
		return fmt.Errorf("read the cluster's mode of the ACLs: %w", err)
	}
	return cmp.Or(k.Refusal(), k.record(ctx))
}

// Run records enforce when that is due. It returns nil when ctx ends, or a Refusal: the cluster may
// have forgotten a daemon that was only cut off.
func (k *Keeper) Run(ctx context.Context) error {
	work := retrylog.Work("the record of --acls enforce")
	for {
		if err := k.Refusal(); err != nil {
			return err
		}
		if err := k.record(ctx); err != nil {
			if !pause.Sleep(ctx, k.opts.Failures.Fail(work, err, time.Now())) {
				return nil
			}
			continue
		}
		k.opts.Failures.Succeed(work)
		select {
		case <-k.view.Changed():
		case <-ctx.Done():
			return nil
		}
	}
}

// record writes the record if it is due.
func (k *Keeper) record(ctx context.Context) error {
	voters := k.opts.Voters()
	k.mu.Lock()
	due := k.recorder.isDue(voters)
	k.mu.Unlock()
	if !due {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	recorded, err := access.RecordEnforcement(ctx, k.opts.Store, k.opts.Root)
	if err != nil {
		return err
	}
	k.mu.Lock()
	k.recorder.sawRecord()
	k.mu.Unlock()
	if recorded {
		k.opts.Logger.Info("recorded that all daemons have --acls enforce; from now on, no laxer daemon serves clients")
	}
	return nil
}

// Close stops following the registry.
func (k *Keeper) Close() error {
	k.view.Close()
	return nil
}
