package groups

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

// checkupLimit is how long a daemon has to answer a checkup.
const checkupLimit = 4 * time.Second

// An examiner asks daemons for their reports.
type examiner interface {
	Ask(ctx context.Context, id int32, rec registry.BrokerRecord) (checkup.Report, error)
	Close()
}

// clusterExaminer keeps a connection to each daemon.
type clusterExaminer struct{ *client.Cluster }

func dialExaminer(brokers map[int32]registry.BrokerRecord, dialer client.Dialer) (examiner, error) {
	if len(brokers) == 0 {
		return nil, registry.ErrNoBroker
	}
	cluster, err := dialer.NewCluster(client.SeedsOf(brokers), private.ClientOffsets, false)
	return clusterExaminer{cluster}, err
}

func (c clusterExaminer) Ask(ctx context.Context, id int32, rec registry.BrokerRecord) (checkup.Report, error) {
	return checkup.Ask(ctx, c.Cluster, client.NewNode(id, rec.Host, rec.Port))
}

// checkDaemons asks the daemons for their reports until ctx ends. It runs apart from the polls
// and uses the last known registrations, so that it goes on while etcd does not answer.
func (o *Observer) checkDaemons(ctx context.Context, dialer client.Dialer) {
	var brokers map[int32]registry.BrokerRecord
	for {
		o.mu.Lock()
		if o.health.daemons != nil {
			brokers = o.health.daemons.Registered
		}
		o.mu.Unlock()
		e, err := o.examine(brokers, dialer)
		if err == nil {
			o.checkWhileUnchanged(ctx, e, brokers)
			e.Close()
		}
		if !pause.Sleep(ctx, heartbeat) {
			return
		}
	}
}

func (o *Observer) checkWhileUnchanged(ctx context.Context, e examiner, brokers map[int32]registry.BrokerRecord) {
	for {
		answers := askAll(ctx, e, brokers)
		if ctx.Err() != nil {
			return
		}
		interval, unchanged := idlePoll, false
		o.changeHealth(func(h *health) {
			h.answers = answers
			unchanged = h.daemons != nil && reflect.DeepEqual(brokers, h.daemons.Registered) // a record points to its listeners
			if len(o.subscribers) > 0 {
				interval = heartbeat
			}
		})
		if !unchanged || !pause.Sleep(ctx, interval) {
			return
		}
	}
}

func askAll(ctx context.Context, e examiner, brokers map[int32]registry.BrokerRecord) map[int32]checked {
	ctx, cancel := context.WithTimeout(ctx, checkupLimit)
	defer cancel()
	answers := map[int32]checked{}
	var mu sync.Mutex
	var work contain.Group
	for id, rec := range brokers {
		work.Go(func() {
			report, err := e.Ask(ctx, id, rec)
			if errors.Is(err, context.DeadlineExceeded) {
				err = fmt.Errorf("no answer from %s within %s", rec.Address(), checkupLimit)
			}
			mu.Lock()
			defer mu.Unlock()
			answers[id] = checked{report, err, rec.Timestamp}
		})
	}
	work.Wait()
	return answers
}

// changeHealth calls change under the lock, and publishes what follows from it.
func (o *Observer) changeHealth(change func(*health)) {
	o.mu.Lock()
	defer o.mu.Unlock()
	before := o.health.outage()
	change(&o.health)
	if !reflect.DeepEqual(before, o.health.outage()) {
		pause.Signal(o.wake)
	}
	latest := *o.Latest()
	latest.cluster = o.health.status(time.Now(), &latest)
	if !reflect.DeepEqual(latest.cluster, o.Latest().cluster) {
		o.store(&latest)
	}
}

func (o *Observer) setDaemons(m *daemons.Map) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.health.daemons = m // the watcher publishes it together with the groups that it affects
}

func (o *Observer) setZooKeeperOutage(why string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.health.zooKeeper = why
}

func (o *Observer) setDroppedClients(list []cutover.Client) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.health.dropped = list
}

func (o *Observer) outage() outage {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.health.outage()
}
