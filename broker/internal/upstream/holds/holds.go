package holds

import (
	"context"
	"hash/crc32"
	"log/slog"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/kafka/private"
)

const (
	// maxGroups bounds the groups that clients can make a daemon hold.
	maxGroups = 20_000
	// tickInterval is the precision of the machines' times.
	tickInterval = 100 * time.Millisecond
	// senders is how many connections to a broker share the commits. Kafka answers each in order.
	senders = 8
	// maxJoins bounds the joins at one time. Each needs a connection, which Kafka blocks for seconds.
	maxJoins = 64
)

// Options configure Holds. All fields are required.
type Options struct {
	Kafka    *upstream.Cluster
	BrokerID int32
	// Alive reports whether a daemon is registered. It must not block.
	Alive func(broker int32) bool
	// ClusterID returns the id of Muster's cluster, not of Kafka's.
	ClusterID func() string
	// Confirm returns nil if this daemon has coordinated a shard at some time after the call began.
	Confirm func(ctx context.Context, shard int32) error
	// Subscribed returns the topics of a group's members at the daemons.
	Subscribed func(ctx context.Context, group string) ([]string, error)
	// CopyLast returns nil when Kafka has copies of all that a group has committed to the registry before the call.
	CopyLast func(ctx context.Context, group string) error

	Timeout time.Duration // of a request
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// Holds drives the machines of all groups. It is safe for concurrent use.
type Holds struct {
	opts    Options
	asker   *upstream.Client // for the requests that may be repeated
	senders [senders]*upstream.Client
	joins   chan struct{} // has a token for each join under way
	rejoins chan struct{} // likewise; they may wait long, and must not delay the joins
	session atomic.Int64  // the session timeout that Kafka has last accepted, or zero

	ctx     context.Context // of the actions
	cancel  context.CancelFunc
	actions sync.WaitGroup

	mu        sync.Mutex
	groups    map[string]*group
	sightings sightings
}

// A group is a machine with what its driver needs.
type group struct {
	machine
	name        string
	shard       int32
	coordinator int32     // in Kafka, or -1; only the action under way uses it
	guesses     int       // of a session timeout since the last join; likewise
	abandoned   time.Time // earlier surveys do not count
	logged      status
}

// status is what the log has last said of a group.
type status struct {
	held, wanted, taken, failing bool
}

// New returns Holds without a group. The caller must Run it.
func New(o Options) *Holds {
	h := &Holds{opts: o, groups: map[string]*group{}, joins: make(chan struct{}, maxJoins), rejoins: make(chan struct{}, maxJoins)}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	h.asker = o.Kafka.NewClient()
	for i := range h.senders {
		h.senders[i] = o.Kafka.NewClient()
	}
	metric.GaugeFunc(o.Metrics, "kafka_groups_held", "Groups that this daemon holds in Kafka.",
		func() int { return h.count(func(g *group) bool { return g.held() }) })
	metric.GaugeFunc(o.Metrics, "kafka_groups_wanted", "Held groups in which a client at Kafka waits for the release.",
		func() int { return h.count(func(g *group) bool { return g.held() && len(g.others) > 0 }) })
	return h
}

func (h *Holds) sender(name string) *upstream.Client {
	return h.senders[crc32.ChecksumIEEE([]byte(name))%senders]
}

// instance returns the group.instance.id of all daemons.
func (h *Holds) instance() string { return private.HolderPrefix + h.opts.ClusterID() }

func (h *Holds) count(is func(*group) bool) (n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, g := range h.groups {
		if is(g) {
			n++
		}
	}
	return n
}

// Run drives the groups until ctx ends. It releases none, so that the next coordinator can take
// them over. If there is none, Kafka ends their sessions.
func (h *Holds) Run(ctx context.Context) {
	tick := time.NewTicker(tickInterval)
	defer tick.Stop()
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-tick.C:
		}
		h.mu.Lock()
		now := time.Now()
		for _, g := range h.groups {
			h.advance(g, now)
		}
		h.mu.Unlock()
	}
	h.mu.Lock()
	h.cancel()
	for _, g := range h.groups {
		g.abandon()
	}
	h.mu.Unlock()
	h.actions.Wait()
	h.asker.Close()
	for _, c := range h.senders {
		c.Close()
	}
}

// Submit puts a request in its group's order, and returns it. It does not block.
func (h *Holds) Submit(r *Request) *Request {
	r.done = make(chan struct{})
	if r.Group == "" {
		r.Sender = Tool // Kafka stores offsets under this name, the default of old clients, but lets nobody join
	}
	for i := range r.Offsets {
		r.Offsets[i].Copy = h.isCopy(r.Offsets[i])
	}
	down := h.opts.Kafka.Up()
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.ctx.Err() != nil:
		r.end(errMoved)
	case !validName(r.Group):
		r.end(kerr.InvalidGroupID)
	case r.Group == "" && r.Kind == Acquire:
		r.end(nil) // nothing more can be done
	case down != nil:
		r.end(unavailable{down})
	case h.groups[r.Group] == nil && len(h.groups) >= maxGroups && r.needsHold():
		r.end(errTooMany)
	default:
		g, now := h.group(r.Group, r.Shard), time.Now()
		g.submit(r, now)
		h.advance(g, now)
	}
	return r
}

// validName reports whether Kafka can read a group's name. It would end the connection, which other
// groups share, or answer under another name.
func validName(name string) bool { return len(name) <= math.MaxInt16 && utf8.ValidString(name) }

// group returns the group of a name, which it adds if necessary. The caller holds h.mu.
func (h *Holds) group(name string, shard int32) *group {
	g := h.groups[name]
	if g == nil {
		g = &group{name: strings.Clone(name), shard: shard, coordinator: -1,
			machine: machine{partitions: h.partitions, timeout: h.opts.Timeout, wanted: topicSizes{}}}
		h.groups[g.name] = g
	}
	return g
}

func (h *Holds) partitions(topic string) int32 {
	if t := h.opts.Kafka.Routes().Topics[topic]; t != nil {
		return int32(len(t.Partitions))
	}
	return 0
}

// advance starts a group's next action. The caller holds h.mu.
func (h *Holds) advance(g *group, now time.Time) {
	if h.ctx.Err() != nil {
		return
	}
	for a := g.next(now); a.step != wait; a = g.next(now) {
		target := g
		if a.step == rejoin || a.step == copyLast { // the other actions change the driver's fields meanwhile
			target = &group{name: g.name, shard: g.shard, coordinator: -1}
		}
		h.actions.Go(func() {
			res := h.perform(target, a)
			h.mu.Lock()
			defer h.mu.Unlock()
			now := time.Now()
			g.finish(a, res, now)
			h.advance(g, now)
		})
	}
	h.logChange(g, now)
}

func (h *Holds) logChange(g *group, at time.Time) {
	trouble := g.trouble(at)
	needed := g.local == kafkaMembers || g.used.After(g.released) // groups in the registry get a look too
	was, now := g.logged, status{held: g.held(), wanted: g.held() && len(g.others) > 0, taken: needed && g.taken, failing: needed && trouble != nil}
	if now == was {
		return
	}
	g.logged = now
	log := h.opts.Logger.With("group", g.name)
	switch {
	case now.held && !was.held:
		log.Info("holding the upstream group")
	case was.held && !now.held:
		log.Info("no longer holding the upstream group")
	}
	if now.wanted && !was.wanted {
		log.Info("an upstream client waits for the group", "client", g.others[0].ClientID, "host", g.others[0].Host)
	}
	if now.taken && !was.taken && len(g.others) == 0 {
		log.Warn("Kafka has not confirmed the hold for too long; the group's consumers here wait")
	} else if now.taken && !was.taken {
		log.Warn("upstream clients are using the group; its consumers here wait", "client", g.others[0].ClientID, "host", g.others[0].Host)
	}
	if now.failing && !was.failing {
		log.Warn("cannot serve the upstream group; retrying", "error", trouble)
	} else if was.failing && !now.failing {
		log.Info("the upstream group no longer fails")
	}
}

// A Survey is a search for the members that groups have at the daemons.
type Survey struct {
	Began  time.Time
	Shards map[int32]bool     // that were searched
	Groups map[string]Members // those with members
	// Sightings has the groups of other shards that have members, and the empty ones of these.
	Sightings map[string]Sighting
}

// A Sighting is the last time at which a group is known to have had members.
type Sighting struct {
	Shard int32
	At    time.Time
}

// SightingLasts is how long a hold can outlast its last member, if its holder dies.
const SightingLasts = memberGrace + sessionTimeout

// sightings remembers which groups other coordinators may be holding.
type sightings struct {
	groups   map[string]Sighting
	searched map[int32]bool      // the shards of the last survey
	began    time.Time           // of that survey
	moved    map[int32]time.Time // when each shard last left this daemon
}

// abandon notes that a shard has left. It may be back before the next survey.
func (known *sightings) abandon(shard int32, now time.Time) {
	if known.moved == nil {
		known.moved = map[int32]time.Time{}
	}
	known.moved[shard] = now
}

// inherited takes in a survey. It returns the groups of its new shards whose holds may still last.
func (known *sightings) inherited(s Survey) map[string]Sighting {
	if known.groups == nil {
		known.groups = map[string]Sighting{}
	}
	for name, seen := range s.Sightings {
		if seen.At.After(known.groups[name].At) {
			known.groups[name] = seen
		}
	}
	found := map[string]Sighting{}
	for name, seen := range known.groups {
		over := s.Began.Sub(seen.At) >= SightingLasts
		stayed := known.searched[seen.Shard] && known.moved[seen.Shard].Before(known.began)
		if !over && s.Shards[seen.Shard] && !stayed {
			found[name] = seen
		}
		if over || s.Shards[seen.Shard] {
			delete(known.groups, name)
		}
	}
	known.searched, known.began = s.Shards, s.Began
	return found
}

// Members describes the members of a group at the daemons.
type Members struct {
	Shard int32
	// InKafka means that they keep their offsets in Kafka. For other members, the holder only keeps
	// a hold that exists, unless Taken is set.
	InKafka bool
	// Taken means that a cut-over has moved the group to Muster; see optional.go.
	Taken bool
	// Assignor is the one that they have chosen, in a classic group.
	Assignor string
}

// Surveyed holds the groups that have members, and releases those that have had none for long enough.
// It returns the groups whose members need the hold and do not have it, because clients of Kafka do or
// because Kafka does not give it.
func (h *Holds) Surveyed(s Survey) (lost []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for name, members := range s.Groups {
		h.group(name, members.Shard)
	}
	now := time.Now()
	for name, seen := range h.sightings.inherited(s) {
		h.group(name, seen.Shard).inherit(seen.At, now)
	}
	for name, g := range h.groups {
		switch members, found := s.Groups[name]; {
		case !s.Shards[g.shard] || s.Began.Before(g.abandoned):
		case members.InKafka:
			g.offer(members.Assignor)
			g.survey(kafkaMembers, s.Began, now)
		case members.Taken:
			g.survey(takenMembers, s.Began, now)
		case found:
			g.survey(someMembers, s.Began, now)
		default:
			g.survey(noMembers, s.Began, now)
		}
		if g.unused(now) {
			delete(h.groups, name)
		} else {
			h.advance(g, now)
		}
		if g.local == kafkaMembers && g.mustStopMembers() {
			lost = append(lost, name)
		}
	}
	return lost
}

// Wanted returns the groups that a survey would release if it found no members.
func (h *Holds) Wanted() (names []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	for name, g := range h.groups {
		if g.held() && g.local != orphaned && len(g.others) > 0 && !now.Before(g.keepUntil) && !g.awaitsCopier(now) {
			names = append(names, name)
		}
	}
	return names
}

// Abandon fails the requests of a shard that this daemon no longer coordinates.
func (h *Holds) Abandon(shard int32) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sightings.abandon(shard, time.Now())
	for _, g := range h.groups {
		if g.shard == shard {
			g.abandon()
			g.abandoned = time.Now()
		}
	}
}

// State reports whether this daemon holds a group, or else has reason to think that clients of Kafka
// have it or could get it. It does not ask Kafka.
func (h *Holds) State(name string) (held, taken bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	g := h.groups[name]
	return g != nil && g.held() && g.local != orphaned, g != nil && g.mustStopMembers()
}

// Covers reports whether this daemon holds a group with the partitions of list. It does not ask Kafka.
func (h *Holds) Covers(name string, list []Offset) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	g := h.groups[name]
	return g != nil && g.held() && g.covered.covers(&Request{Offsets: list})
}

// Awaited reports whether clients that are no members wait for the hold of a group, or for its end.
func (h *Holds) Awaited(name string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	g := h.groups[name]
	if g == nil {
		return false
	}
	keptForOutsider := g.held() && len(g.others) > 0 && time.Now().Before(g.keepUntil)
	return len(g.waiting) > 0 || keptForOutsider
}

// Full returns an error while the daemon holds no further group for a client.
func (h *Holds) Full() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.groups) >= maxGroups {
		return errTooMany
	}
	return nil
}
