package offsetroute

import (
	"context"
	"log/slog"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/registry"
)

// TopicStore keeps the offsets of the groups that this daemon coordinates; see groupcoord.Manager.
// Its errors wrap Kafka's codes. The error of a method is about the whole group, and each
// partition has its own in Err. A partition that comes with an Err is not stored or read.
type TopicStore interface {
	// IsLocal returns false if a group's requests must go to another daemon, or there is no
	// coordinator yet. The error tells why this store cannot serve the group now; the other
	// methods would fail with it.
	IsLocal(group string) (bool, error)
	// Commit puts a commit in order at once, without waiting for the store. It refuses a partition
	// with ILLEGAL_GENERATION if its Fence, its Expected offset or its owner is out of date.
	// accepted may be nil.
	Commit(req *api.OffsetCommitRequest, accepted offsetstore.Accepted) offsetstore.Pending
	// WritesEtcd reports whether this daemon stores the group's commits in etcd.
	WritesEtcd(group string) bool
	// Fetch reads durable offsets. After a fetch with fences, no earlier owner can commit.
	Fetch(req *api.OffsetFetchRequest) (wait func(context.Context) error)
	// Delete removes offsets, but refuses those of topics that the group is reading.
	Delete(ctx context.Context, group string, list []api.OffsetFetch) error
	// DeleteGroup removes a group without members, and its offsets.
	DeleteGroup(ctx context.Context, group string) error
	// Members tells whether a group has Kafka members. After an error the result is zero.
	Members(ctx context.Context, group string) (offsetstore.Members, error)
}

// Cluster is the daemon's view of brokers and topics; see cluster.State.
type Cluster interface {
	Snapshot() api.Snapshot
	HasPeers() bool
}

// Session says whether the daemon may write to the registry; see registration.Registration.
type Session interface {
	CheckSession() error
}

// Options configure a Router. All fields are required, but only RefuseReset needs Roster, and Gate may be nil.
type Options struct {
	BrokerID int32
	Address  string // of this daemon; the seed for reaching other coordinators
	Dialer   client.Dialer

	Topic TopicStore
	// InKafka says that Topic keeps the offsets in Kafka, which may have some before the topic exists.
	InKafka bool
	Gate    *cutover.Gate
	// ReadOld calls a function with a session in the old ZooKeeper. Only a Gate needs it.
	ReadOld func(context.Context, func(oldzk.Reader) error) error
	// Rescue is copier.Copier.Rescue. Only a Gate needs it.
	Rescue func(ctx context.Context, group string, p registry.Partition, offset int64) (readAgain bool, err error)
	// Order and Commits are shared with Topic.
	Order   *offsetstore.Order
	Commits *offsetstore.Counters

	Store   registry.Store
	Root    registry.Root
	Cluster Cluster
	Session Session
	Roster  *follower.Roster
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// Router implements api.Offsets, zookeeper.Offsets and groupcoord.Router.
type Router struct {
	opts   Options
	modes  *modeCache
	writer *registryWriter
	peer   peers
	dual   *dualMetrics

	outsiders outsiders
	// settles counts the calls of Settle that have ended. A fetch that spans one may have read the topic too early.
	settles atomic.Uint64
}

// New returns a Router. The caller must Run and Close it.
func New(o Options) *Router {
	r := &Router{opts: o, dual: newDualMetrics(o.Metrics)}
	r.modes, r.peer.r = newModeCache(&r.opts), r
	r.outsiders.known = map[outsider]*outsiderState{}
	r.writer = newRegistryWriter(&r.opts, r.modes)
	return r
}

// Run writes commits to the registry until ctx ends. direct, if not nil, is a faster way to the
// same registry; alone then reports whether it leads to the only member of etcd.
func (r *Router) Run(ctx context.Context, direct registry.Store, alone func() bool) {
	r.writer.turn <- struct{}{}
	r.writer.direct, r.writer.alone = direct, alone
	<-r.writer.turn
	r.writer.writeLoop(ctx)
}

// ForgetModes empties the cache of modes. A daemon must do so before it coordinates further
// groups, because a migration refreshes only the cache of the coordinator.
func (r *Router) ForgetModes() { r.modes.forget() }

// MembersUseTopic implements groupcoord.Router. If the mode cannot be read, the cached one
// decides, and without one it reports false.
func (r *Router) MembersUseTopic(ctx context.Context, group string) bool {
	known, _ := r.modes.recent(ctx, group, false)
	return known.stores(position.ByZooKeeper).Topic
}

// InDual implements groupcoord.Router.
func (r *Router) InDual(group string) bool {
	return r.modes.cached(group).phase == registry.StorageDual
}

// Partitions implements api.Offsets.
func (r *Router) Partitions(ctx context.Context, topics []string) (map[string]map[int32]bool, error) {
	return offsetstore.ReadPartitions(ctx, r.opts.Store, r.opts.Root, topics)
}

// Close closes the connections to other daemons.
func (r *Router) Close() { r.peer.close() }
