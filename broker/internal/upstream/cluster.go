// Package upstream connects a daemon to the Kafka cluster that --kafka names, and follows that
// cluster's metadata. The packages below it mirror topics, produce, fetch and hold groups.
package upstream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

const (
	// listInterval is the time between two listings of all topics.
	listInterval = 5 * time.Second
	// refreshPause is the least time between two questions about metadata, and retryPause the time
	// after one that has failed.
	refreshPause, retryPause = 20 * time.Millisecond, 250 * time.Millisecond
	// SilenceLimit is how long Kafka may not answer before it counts as down.
	SilenceLimit = 10 * time.Second
	// maxStale bounds the names in one question. Clients choose them.
	maxStale = 10_000
)

// ErrUnreachable marks a failure of Connect that may pass by itself.
var ErrUnreachable = errors.New("does not answer")

// Options configure a Cluster. All fields but Topics are required.
type Options struct {
	Seeds    []string // host:port
	Dialer   client.Dialer
	BrokerID int32          // of this daemon, for the client id
	Topics   *regexp.Regexp // the topics to serve; nil means all
	Metrics  prometheus.Registerer
	Logger   *slog.Logger
}

// A Cluster is the Kafka behind a daemon. Call Connect, then Run, and Close at the end. It is safe
// for concurrent use.
type Cluster struct {
	opts     Options
	metrics  *metrics
	probe    *Client // asks for metadata; its connections are not verified first
	shared   *Client
	routes   atomic.Pointer[Routes]
	delays   delays
	denials  Denials
	failures *retrylog.Tracker
	wake     chan struct{}
	refused  bool // Kafka is down although it answers; only Run uses it

	mu      sync.Mutex
	id      string
	view    view
	heard   time.Time // of the last response with metadata
	failure error     // of the last question
	down    bool
	changed chan struct{}
	next    *question
	lacking map[string]string // by address, the request versions that a broker lacks

	offsetsTopic []Route // Kafka's own, if the last listing had it
}

// A question collects what the next Metadata request asks for.
type question struct {
	all    bool
	topics map[string]bool
	done   chan struct{}
	err    error
}

func newQuestion() *question { return &question{topics: map[string]bool{}, done: make(chan struct{})} }

// New returns a Cluster that has not connected yet.
func New(o Options) *Cluster {
	c := &Cluster{opts: o, wake: make(chan struct{}, 1), changed: make(chan struct{}), next: newQuestion(), down: true,
		failure: fmt.Errorf("%s has not answered yet", kafkaAt(o.Seeds...))}
	c.routes.Store(&Routes{})
	c.failures = retrylog.NewTracker(o.Logger)
	c.lacking = map[string]string{}
	c.delays.episodes = map[delayKey]episode{}
	c.metrics = newMetrics(o.Metrics, func() bool { return c.Up() == nil })
	c.view = newView(o.Seeds, time.Now())
	c.probe, c.shared = c.newClient(checkingWrites(o.Dialer.DialContext, c.noteHangUp), nil), c.NewClient()
	return c
}

// noteHangUp notes that a broker has closed a connection. It may have restarted between two listings.
func (c *Cluster) noteHangUp() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.view.blankUntil = time.Now().Add(blankTime)
}

// Connect lists Kafka's topics for the first time. Its error names the cause. If it wraps
// ErrUnreachable, the caller may call Expect and go on.
func (c *Cluster) Connect(ctx context.Context) error {
	err := c.ask(ctx, &question{all: true})
	c.record(err)
	c.checkVersions(ctx, 2*hedgeDelay) // a silent broker must not delay the start
	return err
}

// Expect sets the id of the only cluster whose responses count. It fails if Connect has reached
// another.
func (c *Cluster) Expect(id string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.id != "" && c.id != id {
		return fmt.Errorf("%s: %w", c, otherCluster(c.id, id))
	}
	c.id = id
	return nil
}

// ID returns Kafka's cluster id, or "" before Connect has succeeded or Expect was called.
func (c *Cluster) ID() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.id
}

// Seeds returns the addresses of --kafka.
func (c *Cluster) Seeds() []string { return c.opts.Seeds }

// String names the cluster in messages.
func (c *Cluster) String() string { return kafkaAt(c.opts.Seeds...) }

// Serves reports whether a topic of Kafka is to be mirrored and served.
func (c *Cluster) Serves(topic string) bool {
	return !registry.InternalTopic(topic) && topic != registry.ShareStateTopic && (c.opts.Topics == nil || c.opts.Topics.MatchString(topic))
}

// Routes returns the latest metadata.
func (c *Cluster) Routes() *Routes { return c.routes.Load() }

// Changed returns a channel that is closed at the next change of Routes or Up. Take it before you
// read them.
func (c *Cluster) Changed() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.changed
}

// Up returns nil if Kafka has answered within SilenceLimit, and otherwise the cause.
func (c *Cluster) Up() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.down {
		return c.failure
	}
	return nil
}

// Stale has Kafka asked about a topic soon. It never blocks.
func (c *Cluster) Stale(topic string) { c.enqueue([]string{topic}) }

// Refresh asks Kafka about some topics, or all if none is named, and returns when Routes has the
// response. The question is sent after the call.
func (c *Cluster) Refresh(ctx context.Context, topics ...string) error {
	q := c.enqueue(topics)
	select {
	case <-q.done:
		return q.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (c *Cluster) enqueue(topics []string) *question {
	c.mu.Lock()
	defer c.mu.Unlock()
	q := c.next
	for _, name := range topics {
		if len(q.topics) < maxStale {
			q.topics[name] = true
		}
	}
	q.all = q.all || len(topics) == 0 || len(q.topics) == maxStale
	pause.Signal(c.wake)
	return q
}

// Run keeps Routes up to date until ctx ends.
func (c *Cluster) Run(ctx context.Context) {
	var reviews sync.WaitGroup
	defer reviews.Wait()
	reviews.Go(func() {
		for pause.Sleep(ctx, listInterval) {
			c.Review(ctx)
		}
	})
	reviews.Go(func() {
		for pause.Sleep(ctx, versionsInterval) {
			c.checkVersions(ctx, metadataLimit)
		}
	})
	list := time.NewTicker(listInterval)
	defer list.Stop()
	if c.Up() != nil {
		c.enqueue(nil)
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-list.C:
			c.enqueue(nil)
			continue
		case <-c.wake:
		}
		c.mu.Lock()
		q := c.next
		c.next = newQuestion()
		c.mu.Unlock()
		q.err = c.ask(ctx, q)
		if ctx.Err() == nil {
			c.logChange(c.record(q.err))
		}
		close(q.done)
		delay := refreshPause
		if q.err != nil {
			delay = retryPause
			c.enqueue(nil)
		}
		pause.Sleep(ctx, delay)
	}
}

// ask sends a question and applies the response.
func (c *Cluster) ask(ctx context.Context, q *question) error {
	before, names := c.Routes(), slices.Collect(maps.Keys(q.topics))
	var got metadataResult
	var err error
	switch {
	case q.all:
		got, err = c.listTopics(ctx, before, names)
	case len(names) > 0:
		got, err = c.metadata(ctx, names)
	default:
		return nil
	}
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if routes := c.view.applyMetadata(before, got, q.all, c.Serves, time.Now()); routes != before {
		if routes.Unsettled && !before.Unsettled { // a listing may end the doubt at once
			c.next.all = true
			pause.Signal(c.wake)
		}
		c.routes.Store(routes)
		c.notify()
	}
	if q.all && !c.view.lagging[got.address] {
		c.offsetsTopic = findOffsetsTopic(got.resp)
	}
	return nil
}

// listTopics returns all topics, and what Kafka says of some names and of the topics that it has left out.
func (c *Cluster) listTopics(ctx context.Context, before *Routes, names []string) (metadataResult, error) {
	listing, err := c.metadata(ctx, nil)
	if err != nil {
		return listing, err
	}
	if err := checkTopicIDs(listing.resp); err != nil {
		return listing, fmt.Errorf("%s: %w", c, err)
	}
	names = append(names, before.unlisted(listing.resp)...)
	if len(names) == 0 {
		return listing, nil
	}
	named, err := c.metadata(ctx, names)
	if err == nil {
		listing.resp.Topics = append(listing.resp.Topics, named.resp.Topics...)
	}
	return listing, err
}

// record notes the outcome of a question, and reports whether Up has changed.
func (c *Cluster) record(err error) (changed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failure = err
	if err == nil {
		c.heard = time.Now()
	} else {
		c.view.noteOutage(time.Now())
	}
	down := err != nil && time.Since(c.heard) >= SilenceLimit
	if down == c.down {
		return false
	}
	c.down = down
	c.notify()
	return true
}

// logChange logs a change of Up. It also logs that a silent Kafka has begun to refuse the daemon,
// or has turned out to be another cluster, because waiting will not mend that.
func (c *Cluster) logChange(changed bool) {
	err, wasRefused := c.Up(), c.refused
	c.refused = err != nil && !errors.Is(err, ErrUnreachable)
	if err != nil && (changed || c.refused && !wasRefused) {
		c.opts.Logger.Warn("Kafka is unavailable", "error", err)
	} else if changed {
		c.opts.Logger.Info("Kafka is available")
	}
}

func (c *Cluster) notify() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// Ask is Client.Ask on the Cluster's own connections. Produce needs a Producer instead, and Fetch
// needs Dial.
func (c *Cluster) Ask(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	return c.shared.Ask(ctx, req)
}

// AskSharded is like Ask, but returns the response or error of each broker.
func (c *Cluster) AskSharded(ctx context.Context, req kmsg.Request) []kgo.ResponseShard {
	return c.shared.AskSharded(ctx, req)
}

// addresses returns the live brokers and the seeds, the most credible first.
func (c *Cluster) addresses() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.view.addresses(c.Routes())
}

// Close ends the Cluster's own connections. Each Client is closed by its owner.
func (c *Cluster) Close() {
	c.shared.Close()
	c.probe.Close()
}
