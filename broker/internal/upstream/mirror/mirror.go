package mirror

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

const (
	// passInterval is the longest time between two comparisons of the registry with Kafka.
	passInterval = 5 * time.Second
	// sweepInterval is the time between two looks for topics that have been gone for keepGone.
	sweepInterval = 10 * time.Minute
	// passLimit bounds one comparison. The next one continues its work.
	passLimit = time.Minute
	// minRetry is the first pause after a change that could not be made yet.
	minRetry = 20 * time.Millisecond
)

// Cluster is the daemon's view of brokers and topics; see cluster.State.
type Cluster interface {
	Snapshot() api.Snapshot
	AwaitTopic(ctx context.Context, name string, id uuid.UUID, partitions int32) error
	AwaitDeletion(ctx context.Context, name string, id uuid.UUID) error
}

// Options configure a Mirror. All fields but Pattern are required.
type Options struct {
	Self    api.Broker
	Kafka   *upstream.Cluster
	Pattern string // --kafka-topics
	Store   registry.Store
	Root    registry.Root
	Cluster Cluster
	Dialer  client.Dialer // of the other daemons
	// Inspect is holds.Holds.Inspect.
	Inspect func(ctx context.Context, groups []string) []holds.Upstream
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// Mirror keeps the registry's topics equal to Kafka's, and implements api.KafkaTopics. It is safe
// for concurrent use.
type Mirror struct {
	opts    Options
	brokers *upstream.Client // asks single brokers of Kafka
	denials upstream.Denials
	view    *registry.View
	// substitute is a daemon that reaches Kafka while this one does not, or -1.
	substitute atomic.Int32
	searches   chan struct{} // one token for each FindProducer under way

	mu       sync.Mutex
	records  map[string]record    // as the view has them
	patterns map[int32]string     // --kafka-topics of the live daemons
	problems map[string]string    // the last that was logged, by topic
	listed   map[string]time.Time // see noteListed
	created  map[string]bool      // names that Kafka was asked to create since the last sweep
}

// Open mirrors the topics that Kafka has now. Call Run, and then Close.
func Open(ctx context.Context, o Options) (*Mirror, error) {
	m := &Mirror{opts: o, records: map[string]record{}, patterns: map[int32]string{}, problems: map[string]string{}, created: map[string]bool{}}
	m.listed = map[string]time.Time{}
	m.substitute.Store(-1)
	m.searches = make(chan struct{}, maxSearches)
	m.brokers = o.Kafka.NewClient()
	var err error
	m.view, err = registry.OpenView(ctx, o.Store, []string{o.Root.Topics(), o.Root.Brokers()}, registry.ViewOptions{Logger: o.Logger}, m.follow)
	if err != nil {
		m.brokers.Close()
		return nil, fmt.Errorf("mirror Kafka's topics: %w", err)
	}
	metric.GaugeFunc(o.Metrics, "kafka_topics", "Kafka's topics whose metadata is synced to the registry, without those that are gone.", func() int { return m.count(false) })
	metric.GaugeFunc(o.Metrics, "kafka_topics_gone", "Kafka's topics that are hidden, because Kafka no longer has them or no daemon serves them.", func() int { return m.count(true) })
	// Clients that name a topic would be served without this, but a list of all topics would be short.
	if m.pass(ctx, time.Time{}) {
		m.awaitAll(ctx)
	}
	return m, nil
}

// awaitAll waits until the daemon shows the topics that a pass has mirrored.
func (m *Mirror) awaitAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, passInterval) // a topic may be deleted meanwhile
	defer cancel()
	for name, k := range m.opts.Kafka.Routes().Topics {
		if exists(k) && checkSize(k) == nil && m.administers(name) && m.opts.Cluster.AwaitTopic(ctx, name, k.ID, 0) != nil {
			return
		}
	}
}

// Close releases the connections.
func (m *Mirror) Close() {
	m.view.Close()
	m.brokers.Close()
}

// follow takes the events of the view.
func (m *Mirror) follow(_ registry.Snapshot, events []registry.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range events {
		switch at := m.opts.Root.Locate(e.Key); {
		case at.Problem != nil:
		case at.Kind == registry.KindTopic && e.Deleted:
			delete(m.records, at.Topic)
		case at.Kind == registry.KindTopic:
			m.records[at.Topic] = parseRecord(m.opts.Root, e.KV)
		case at.Kind == registry.KindBroker && e.Deleted:
			delete(m.patterns, at.Broker)
		case at.Kind == registry.KindBroker:
			_, rec, _ := m.opts.Root.ParseBroker(e.KV) // the catalog logs the error
			m.patterns[at.Broker] = rec.KafkaTopics
			if rec.KafkaTopics != m.opts.Pattern {
				m.opts.Logger.Warn("daemons differ in --kafka-topics: clients find some topics only at some of them",
					"here", m.opts.Pattern, "other", at.Broker, "there", rec.KafkaTopics)
			}
		}
	}
}

func (m *Mirror) count(gone bool) (n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range m.records {
		if r.mirrored && r.gone.IsZero() != gone {
			n++
		}
	}
	return n
}

// Run mirrors until ctx ends.
func (m *Mirror) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.watchSubstitutes(ctx) })
	var swept time.Time
	retry := pause.Backoff{Min: minRetry, Max: passInterval}
	for {
		changed := m.opts.Kafka.Changed()
		var expire time.Time
		if now := time.Now(); now.Sub(swept) >= sweepInterval {
			swept, expire = now, now.Add(-keepGone)
			m.forgetCreations()
		}
		wait := passInterval
		if m.pass(ctx, expire) {
			retry.Reset()
		} else {
			wait = retry.Next()
		}
		if !pause.Sleep(ctx, minRetry) { // a burst of changes costs one pass
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-m.view.Changed():
		case <-time.After(wait):
		}
	}
}

// pass compares all records with Kafka's last list, and mends those that differ. It reports whether
// nothing is left to do.
func (m *Mirror) pass(ctx context.Context, expire time.Time) bool {
	if m.opts.Kafka.Up() != nil {
		return true
	}
	limited, cancel := context.WithTimeout(ctx, passLimit)
	defer cancel()
	settled := true
	for names := range slices.Chunk(m.differing(expire), maxNames) {
		// The list may be 5 s old, and it leaves out the topics that this daemon may not see.
		err := m.opts.Kafka.Refresh(limited, names...)
		var result outcome
		if err == nil {
			result, err = m.sync(limited, names, expire)
		}
		if err != nil {
			if ctx.Err() == nil {
				m.opts.Kafka.NoteAttempt(syncingAll, err)
			}
			return false
		}
		settled = settled && !result.pending
	}
	m.opts.Kafka.NoteAttempt(syncingAll, nil)
	return settled
}

// syncingAll and syncing are the mirror's work in the reports of lasting failures.
var syncingAll = retrylog.Work("syncing topic metadata from Kafka")

func syncing(topic string) retrylog.Subject { return retrylog.Topic("syncing the metadata of", topic) }

// differing returns the names whose keys seem to need a change, in order.
func (m *Mirror) differing(expire time.Time) (names []string) {
	routes, agreed := m.opts.Kafka.Routes(), m.agreed()
	m.mu.Lock()
	m.noteListed(routes)
	records := maps.Clone(m.records)
	maps.DeleteFunc(m.problems, func(name, _ string) bool {
		return name != "" && records[name].revision == 0 && routes.Topics[name] == nil
	})
	m.mu.Unlock()
	for name := range routes.Topics {
		if _, known := records[name]; !known {
			records[name] = record{}
		}
	}
	for name, r := range records {
		if s := m.planTopic(name, r, routes, agreed, expire); s.action != leave {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// planTopic gives the planner its facts, and logs the problem that it finds.
func (m *Mirror) planTopic(name string, r record, routes *upstream.Routes, agreed bool, expire time.Time) step {
	now := time.Now()
	deleted := expire.After(now) // by a client, and Kafka has confirmed it
	s := plan(facts{record: r, kafka: routes.Topics[name], served: m.Serves(name), agreed: agreed, unsettled: routes.Unsettled && !deleted, now: now, expire: expire})
	if routes.Topics[name] != nil { // a refused topic drops out of each list, and still has its problem
		m.report(name, s.problem)
	}
	if s.action == leave {
		m.opts.Kafka.NoteAttempt(syncing(name), nil)
	}
	return s
}

// Serves reports whether this daemon serves a topic of Kafka with this name.
func (m *Mirror) Serves(name string) bool {
	return m.opts.Kafka.Serves(name) && registry.ValidateTopicName(name) == nil
}

// agreed reports whether all live daemons serve the same topics.
func (m *Mirror) agreed() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, pattern := range m.patterns {
		if pattern != m.opts.Pattern {
			return false
		}
	}
	return true
}

// report logs a topic's problem unless that was its last one.
func (m *Mirror) report(name string, problem error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case problem == nil:
		delete(m.problems, name)
		return
	case m.problems[name] == problem.Error():
	default:
		m.opts.Logger.Warn("topic of Kafka is not served; its offsets stay", "topic", name, "error", problem)
	}
	m.problems[name] = problem.Error()
}
