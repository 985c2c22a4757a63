package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

const (
	// callLimit bounds a read of the registry, a dial, and a request. It outlasts an election in etcd.
	callLimit = 5 * time.Second
	// reportLimit replaces it at first while a death waits: another daemon is quicker than a frozen one.
	// Each failure doubles it, since the cause may be a slow etcd.
	reportLimit = time.Second
	// The search for a daemon is repeated after a pause that doubles between these bounds.
	minSearchPause = 50 * time.Millisecond
	maxSearchPause = 2 * time.Second
)

var (
	errNoAgents = errors.New("its answer has nothing about agents")
	errSilent   = errors.New("it does not answer in time")
)

// A link is the driver that keeps an agent connected to one daemon.
type link struct {
	a         *Agent
	store     registry.Store
	root      registry.Root
	dialer    client.Dialer
	connected chan<- struct{} // is signaled for each daemon that takes the agent

	clusterID string
	daemons   map[int32]string // their addresses, as last read
	last      int32            // the daemon that has served last
	haste     time.Duration    // the limit of a call while a death waits
}

func (l *link) run(ctx context.Context) {
	l.haste = reportLimit
	backoff := pause.Backoff{Min: minSearchPause, Max: maxSearchPause, Jitter: true}
	for {
		began := time.Now()
		err := l.search(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			l.a.Fail(err)
			l.a.expireReports()
		case time.Since(began) > maxSearchPause: // a daemon that keeps dropping the agent must not make it spin
			backoff.Reset()
			continue
		}
		if !backoff.Wait(ctx) {
			return
		}
	}
}

// search stays with the first daemon that takes the agent, and returns nil when that is lost. It tries
// the known daemons before it reads the registry, whose etcd may be electing a leader just then.
func (l *link) search(ctx context.Context) error {
	failures := map[int32]error{}
	if l.tryDaemons(ctx, failures) {
		return nil
	}
	known, clusterID := l.daemons, l.clusterID
	if err := l.readDaemons(ctx); err != nil {
		return err
	}
	maps.DeleteFunc(failures, func(id int32, _ error) bool { return l.daemons[id] != known[id] || l.clusterID != clusterID })
	if l.tryDaemons(ctx, failures) {
		return nil
	}
	var reasons []string
	for _, id := range slices.Sorted(maps.Keys(failures)) {
		reasons = append(reasons, fmt.Sprintf("daemon %d: %v", id, failures[id]))
	}
	return errors.New(cmp.Or(strings.Join(reasons, "; "), "no daemon is registered"))
}

func (l *link) readDaemons(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	kv, _, err := registry.GetKey(ctx, l.store, l.root.ClusterID())
	if err != nil {
		return fmt.Errorf("read the cluster id: %w", err)
	}
	if kv == nil {
		return fmt.Errorf("no cluster at the registry root %s", l.root.Key("/"))
	}
	live, _, err := registry.LiveBrokers(ctx, l.store, l.root) // the doctor reports unreadable records
	if err != nil {
		return fmt.Errorf("list the daemons: %w", err)
	}
	l.clusterID, l.daemons = string(kv.Value), map[int32]string{}
	for id, b := range live {
		l.daemons[id] = b.Address()
	}
	l.a.mu.Lock()
	defer l.a.mu.Unlock()
	l.a.clusterID = l.clusterID
	return nil
}

// tryDaemons tries the daemons that have not failed yet, and reports whether one has served. The order is
// random, which spreads the agents, except that the daemon that was lost comes last.
func (l *link) tryDaemons(ctx context.Context, failures map[int32]error) (served bool) {
	ids := slices.Collect(maps.Keys(l.daemons))
	rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	if i := slices.Index(ids, l.last); i >= 0 {
		ids = append(slices.Delete(ids, i, i+1), l.last)
	}
	for _, id := range ids {
		if failures[id] != nil {
			continue
		}
		served, failures[id] = l.converse(ctx, id)
		l.a.change((*ledger).disconnect)
		if l.a.countReports() > 0 && !served {
			l.haste = min(2*l.haste, callLimit)
		}
		if served && ctx.Err() == nil {
			l.a.log.Info("lost the daemon; looking for another", "broker", id, "error", failures[id])
		}
		if served {
			return true
		}
	}
	return false
}

// call runs f within callLimit. Once a death waits, even behind this call, f has only l.haste left.
func (l *link) call(ctx context.Context, f func(context.Context) error) error {
	var hurrier sync.WaitGroup
	defer hurrier.Wait()
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	hurrier.Go(func() {
		for l.a.countReports() == 0 {
			select {
			case <-l.a.died:
			case <-ctx.Done():
				return
			}
		}
		pause.Sleep(ctx, l.haste)
		cancel()
	})
	err := f(ctx)
	if err != nil && ctx.Err() != nil {
		return errSilent
	}
	return err
}

// converse tells a daemon all that happens, until that fails. served reports whether it has answered at all.
func (l *link) converse(ctx context.Context, id int32) (served bool, _ error) {
	var conn *client.TaggedConn
	err := l.call(ctx, func(ctx context.Context) (err error) {
		conn, err = l.dialer.DialTagged(ctx, l.daemons[id], private.ClientAgent)
		return err
	})
	if err != nil {
		return false, err
	}
	defer conn.Close()
	for pingAt := time.Now(); ctx.Err() == nil; {
		b := l.a.nextBatch()
		if b.isEmpty() && time.Now().Before(pingAt) {
			idle, cancel := context.WithDeadline(ctx, pingAt)
			err := conn.Idle(idle, l.a.changed)
			cancel()
			if err != nil {
				return served, err
			}
			continue
		}
		var res response
		err := l.call(ctx, func(ctx context.Context) (err error) {
			res, err = l.exchange(ctx, conn, b)
			return err
		})
		if err != nil {
			return served, err
		}
		if !served {
			l.a.log.Info("reporting to a daemon", "broker", id, "address", l.daemons[id])
			pause.Signal(l.connected)
		}
		served, l.last, pingAt = true, id, time.Now().Add(pingPause)
		l.haste = reportLimit
		l.a.succeed(b, res)
	}
	return served, ctx.Err()
}

func (l *link) exchange(ctx context.Context, conn *client.TaggedConn, b batch) (res response, _ error) {
	req := request{Cluster: l.clusterID, Agent: l.a.record, Forget: b.forget}
	for _, e := range b.watch {
		req.Watch = append(req.Watch, claim{e.Lease, e.Key, e.Notice})
	}
	for _, r := range b.reports {
		req.Dead = append(req.Dead, death{r.Lease, r.Key, r.Secret})
	}
	value, _ := json.Marshal(req) // it has only text and numbers
	tags, err := conn.Ask(ctx, private.TagAgent, value, callLimit)
	if err != nil {
		return res, err
	}
	value, answered := client.Field(tags, private.TagAgent)
	if !answered {
		return res, errNoAgents
	}
	if err := json.Unmarshal(value, &res); err != nil {
		return res, fmt.Errorf("read the answer: %w", err)
	}
	if res.Refusal != "" {
		return res, errors.New(res.Refusal)
	}
	return res, nil
}
