package groups

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// One look cannot tell a trend, so daemons observe the groups: every daemon with --http, and the
// one that has been registered longest. The commands read members, offsets and lag themselves, and
// ask the five oldest daemons for the rest. Without one, trends and troubles are unknown.
//
// What a daemon has observed is in its memory. After a restart it needs up to 90 s to find a stall
// again, unless the member has stated longer delays, and "since" starts anew. It also forgets the jobs
// that commit to the registry, and which topics a stopped group read last. The time of a death is in the history.
//
// A daemon that has not read a group's change within 6 s is behind. It then reports that, and none
// of that group's troubles, which may have ended.
//
// A daemon follows at most 5,000 groups, and takes no more once they have 50,000 partitions. With
// --http it then prefers the groups with members, and the page counts the others. Without --http it
// stops observing, and checks again every 10 minutes. "muster groups" shows the state and lag of
// all groups in either case.

// tooManyPause is how long an Observer with AllOrNothing rests before it counts again.
const tooManyPause = 10 * time.Minute

// ObserverOptions are the settings of an Observer.
type ObserverOptions struct {
	Store registry.Store
	Root  registry.Root
	// Filter, if not nil, returns a Store whose lists and watches skip the keys that keep
	// rejects, so that commits cost the Observer nothing.
	Filter func(keep func(key string) bool) registry.Store
	// Addresses maps the advertised address of a broker to the one to dial instead.
	Addresses map[string]string
	// Dialer reaches the daemons. The zero value means groupapi.NewDialer(Store, Root).
	Dialer groupapi.Dialer
	// AllOrNothing makes the Observer rest, and free its memory, while the groups exceed its limits.
	AllOrNothing bool
	// RecordDeaths lets the Observer write the time of a death that nobody else records to the group's history.
	RecordDeaths bool
	// Failures, if not nil, learns of the writes for RecordDeaths that fail.
	Failures *retrylog.Tracker
	// Ignore, if not nil, matches the groups that never have Troubles.
	Ignore *regexp.Regexp
	Logger *slog.Logger // nil discards
}

func (o ObserverOptions) daemonDialer() client.Dialer {
	if o.Addresses != nil {
		o.Dialer.Redirects = o.Addresses
	}
	return client.WithRegistry(o.Dialer, o.Store, o.Root)
}

// Observer follows all groups and daemons, and knows their Facts and Status over time. It watches the registry
// for changes of members and owners, and polls the offsets and the ends of logs. It is
// safe for concurrent use.
type Observer struct {
	latest  atomic.Pointer[Observation]
	wake    chan struct{}
	connect connector
	examine func(map[int32]registry.BrokerRecord, client.Dialer) (examiner, error)

	mu          sync.Mutex
	subscribers map[chan struct{}]string // to the group, or ""
	health      health
}

// NewObserver returns an Observer that knows nothing until it runs.
func NewObserver() *Observer {
	o := &Observer{wake: make(chan struct{}, 1), connect: connectBrokers, examine: dialExaminer, subscribers: map[chan struct{}]string{}}
	o.latest.Store(&Observation{})
	return o
}

// Latest returns what the Observer knows now.
func (o *Observer) Latest() *Observation { return o.latest.Load() }

// Subscribe returns a channel that receives after each new Observation, about once a second
// or more often. The Observer polls faster until cancel is called, fastest for the group,
// which may be empty.
func (o *Observer) Subscribe(group string) (changed <-chan struct{}, cancel func()) {
	c := make(chan struct{}, 1)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.subscribers[c] = group
	pause.Signal(o.wake)
	return c, func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		delete(o.subscribers, c)
	}
}

// Current returns the facts of the group, or of all groups if it is empty. It first polls
// those that stand still again, as long as ctx allows: they may just have stalled or recovered.
// For all groups, it also waits until the latest changes of the registry have been read.
func (o *Observer) Current(ctx context.Context, group string) (list []*Facts) {
	asked := time.Now()
	if group == "" {
		o.awaitChanges(ctx)
	}
	var changed <-chan struct{}
	for {
		latest, unconfirmed := o.Latest(), false
		list = nil
		for _, f := range latest.Groups {
			if group == "" || f.Group == group {
				list = append(list, f)
				unconfirmed = unconfirmed || f.mayStall() && latest.polled.Before(asked)
			}
		}
		if !unconfirmed || ctx.Err() != nil {
			return list
		}
		if changed == nil {
			var cancel func()
			changed, cancel = o.Subscribe("")
			defer cancel()
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// wanted returns the groups that subscribers have named. It is empty without subscribers.
func (o *Observer) wanted() map[string]bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	names := map[string]bool{}
	for name := range maps.Values(o.subscribers) {
		names[name] = true
	}
	return names
}

func (o *Observer) publish(latest *Observation) {
	o.mu.Lock()
	defer o.mu.Unlock()
	latest.cluster = o.health.status(time.Now(), latest)
	o.store(latest)
}

// store makes an Observation the latest. o.mu must be held.
func (o *Observer) store(latest *Observation) {
	o.latest.Store(latest)
	for c := range o.subscribers {
		pause.Signal(c)
	}
}

// Run observes until ctx ends or the store is closed. It tries again after other failures. The
// Observations report each failure.
// A panic of any of its goroutines continues in the caller's, which may then call Run again.
// Otherwise call it once.
func (o *Observer) Run(ctx context.Context, opts ObserverOptions) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	defer func() {
		if ctx.Err() == nil { // a panic: what it knew would pass for current
			o.publish(&Observation{Err: errPanicked})
		}
	}()
	log := cmp.Or(opts.Logger, slog.New(slog.DiscardHandler))
	for ok := true; ok; ok = pause.Sleep(ctx, tooManyPause) {
		if err := o.observe(ctx, opts, log); errors.Is(err, registry.ErrStoreClosed) {
			stop()
		}
		if ctx.Err() == nil {
			log.Info("too many groups to observe; their trends and stalls are unknown", "max_groups", MaxObserved, "max_partitions", MaxObservedPartitions)
			o.publish(&Observation{Err: errTooMany})
		}
	}
}

var (
	errTooMany  = errors.New("there are too many groups to observe")
	errPanicked = errors.New("the observer has failed and starts again; see the daemon's log")
)

// observe returns when ctx ends, the store is closed, or there are too many groups.
func (o *Observer) observe(ctx context.Context, opts ObserverOptions, log *slog.Logger) error {
	w := newWatcher(o, opts)
	defer w.poller.close()
	defer o.changeHealth(func(h *health) { *h = health{} }) // nothing keeps it current
	var checks contain.Group
	defer checks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	checks.Go(func() {
		defer cancel() // a panic continues in Wait
		o.checkDaemons(ctx, opts.daemonDialer())
	})
	for ok := true; ok; ok = pause.Sleep(ctx, time.Second) {
		err := w.run(ctx)
		if ctx.Err() != nil || errors.Is(err, errTooMany) {
			return err
		}
		if errors.Is(err, registry.ErrStoreClosed) {
			w.fail(err)
			return err
		}
		log.Debug("cannot observe groups, trying again", "error", err)
		if !errors.Is(err, registry.ErrCompacted) {
			w.fail(err)
		}
	}
	return ctx.Err()
}
