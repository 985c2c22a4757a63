package api

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"runtime"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/time/rate"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access/audit"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// Defaults of Options, and limits that are no option.
const (
	// DefaultFetchMaxBytes is Kafka's fetch.max.bytes of a broker.
	DefaultFetchMaxBytes = 55 << 20

	// DefaultFetchMaxWait and DefaultProduceMaxWait are far above what clients ask
	// for (500 ms and 30 s), and bound what a broken one can.
	DefaultFetchMaxWait   = 5 * time.Minute
	DefaultProduceMaxWait = 5 * time.Minute

	// DefaultOffsetMetadataMaxBytes is Kafka's offset.metadata.max.bytes.
	DefaultOffsetMetadataMaxBytes = 4096

	// maxAutoCreate bounds the topics that one Metadata request creates, because each
	// is a transaction in etcd and the connection waits for them. The rest is answered
	// LEADER_NOT_AVAILABLE, and created when the client asks again.
	maxAutoCreate = 50

	// registryWait bounds what a request waits for the registry. It is below the 30 s
	// after which clients give a request up, so that they get an answer.
	registryWait = 20 * time.Second

	// lookupWait bounds the wait for the registry before a denial. It is short, because the client's other
	// requests wait too, and the client asks again.
	lookupWait = time.Second
)

// handlers is what the requests share.
type handlers struct {
	cluster  Cluster
	opts     Options
	versions func() []wire.VersionRange
	sessions sessionTable
	audit    *audit.Log
	tools    sync.Map // remote addresses of Muster's tools; see noteTool

	// converting bounds how many message sets of old clients are converted at once: each
	// may take a few times the size to which it is decompressed, and more than there are
	// processors would be no faster.
	converting chan struct{}

	refusedTransactions rate.Sometimes // limits the lines in the log
}

// Register makes srv serve every request of this package.
func Register(srv *wire.Server, c Cluster, o Options) {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.FetchMaxBytes <= 0 {
		o.FetchMaxBytes = DefaultFetchMaxBytes
	}
	if o.FetchMaxWait <= 0 {
		o.FetchMaxWait = DefaultFetchMaxWait
	}
	if o.OffsetMetadataMaxBytes <= 0 {
		o.OffsetMetadataMaxBytes = DefaultOffsetMetadataMaxBytes
	}
	if o.ProduceMaxWait <= 0 {
		o.ProduceMaxWait = DefaultProduceMaxWait
	}
	h := &handlers{cluster: c, opts: o, versions: srv.Versions, sessions: sessionTable{cache: newSessionCache()}, audit: audit.NewLog(o.Logger, o.Access),
		converting: make(chan struct{}, runtime.GOMAXPROCS(0)), refusedTransactions: rate.Sometimes{Interval: time.Minute}}
	declineNotServed(srv)
	srv.RegisterSASL()
	h.registerProduce(srv)
	h.registerFetch(srv)
	h.registerListOffsets(srv)
	h.registerMetadata(srv)
	h.registerAPIVersions(srv)
	h.registerInitProducerID(srv)
	h.registerOffsetForLeaderEpoch(srv)
	h.registerDescribeCluster(srv)
	h.registerDescribeProducers(srv)
	h.registerDescribeTopicPartitions(srv)
	h.registerAccess(srv)
	h.registerTransactions(srv)
	h.registerShares(srv)
	if o.Admin != nil {
		h.registerAdmin(srv)
	}
	if o.Quorum != nil {
		srv.Register(int16(kmsg.DescribeQuorum), 0, describeQuorumMax, h.describeQuorum)
	}
	if o.Locators != (Locators{}) {
		h.registerFindCoordinator(srv)
	}
	if o.Offsets != nil {
		h.registerOffsetCommit(srv)
		h.registerOffsetFetch(srv)
		h.registerOffsetDelete(srv)
		h.registerDeleteGroups(srv)
	}
	if o.Describer != nil {
		h.registerDescribeGroups(srv)
		h.registerListGroups(srv)
	}
	if o.Members != nil {
		h.registerMembers(srv)
		h.registerShareGroups(srv)
	}
}

// code is the error code of err on the wire; 0 for none. Errors without a code of
// their own are logged, since the client learns nothing from them.
func (h *handlers) code(err error, what ...any) int16 {
	if err == nil {
		return 0
	}
	if known, ok := errors.AsType[*kerr.Error](err); ok {
		return known.Code
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return kerr.RequestTimedOut.Code
	}
	h.opts.Logger.Error("request failed", append(what, "error", err)...)
	return kerr.UnknownServerError.Code
}

// detail is the message to go with an error code: that of the error right around
// the code, which is about what the client sent. What is wrapped around that is
// about this machine (directories, for one) and not for clients.
func detail(err error) *string {
	for err != nil {
		inner := errors.Unwrap(err)
		if _, ok := inner.(*kerr.Error); ok {
			return new(safetext.Clip(err.Error(), math.MaxInt16)) // it may quote the longest string that a request can have
		}
		err = inner
	}
	return nil // the code says it all
}

// topicRef names a topic the way a request did: by name, or by id.
type topicRef struct {
	name string
	err  error // the id is not known, or the client lacks a right
}

// resolver turns topic ids into names, within one request.
type resolver struct {
	h    *handlers
	snap Snapshot

	listener string
	may      rights
}

func (h *handlers) resolver(r *wire.Request) resolver {
	return resolver{h: h, snap: h.cluster.Snapshot(), listener: r.Listener, may: h.rightsOf(r)}
}

func (r *resolver) byName(name string) topicRef { return topicRef{name: name} }

func (r *resolver) byID(id uuid.UUID) topicRef {
	t, ok := r.snap.Topics.ByID(id)
	if !ok {
		return topicRef{err: kerr.UnknownTopicID}
	}
	return topicRef{name: t.Name}
}

// checkMeant refuses a question about another topic of the same name. Kafka's topics pass, because the
// registry learns of them after Kafka, which gives the answer.
func checkMeant(tags *kmsg.Tags, topic Topic) error {
	if !topic.InKafka && client.MeansOtherTopic(tags, topic.ID) {
		return kerr.UnknownTopicID
	}
	return nil
}

// partition is the partition to serve, if epoch, which is -1 for any, is the one
// that it is led under.
func (h *handlers) partition(ref topicRef, number, epoch int32) (partition.Partition, error) {
	if ref.err != nil {
		return nil, ref.err
	}
	p, err := h.cluster.Partition(ref.name, number)
	if err != nil || epoch < 0 {
		return p, err
	}
	switch led := p.LeaderEpoch(); {
	case epoch < led:
		return nil, kerr.FencedLeaderEpoch
	case epoch > led:
		return nil, kerr.UnknownLeaderEpoch
	}
	return p, nil
}

// internal reports whether only daemons may write to a topic.
func (h *handlers) internal(name string) bool {
	if name != registry.ShareStateTopic {
		return registry.InternalTopic(name)
	}
	topic, _ := h.cluster.Snapshot().Topics.Get(name)
	return topic.Internal
}

// leaderEpoch is the epoch to tell clients. After a loss, a log of this broker is ahead of
// the registry until the registry can be written.
func (h *handlers) leaderEpoch(topic string, info *PartitionInfo) int32 {
	if info.Leader == h.cluster.BrokerID() {
		if p, err := h.cluster.Partition(topic, info.Number); err == nil {
			return max(info.LeaderEpoch, p.LeaderEpoch())
		}
	}
	return info.LeaderEpoch
}

// leader tells a client that came to the wrong broker, or with an old epoch, where
// to go. ok is false where that is not known.
func (r *resolver) leader(topic string, number int32) (info PartitionInfo, b Broker, ok bool) {
	t, _ := r.snap.Topics.Get(topic)
	info, ok = t.Partition(number)
	if !ok || t.InKafka || r.h.isClosed(&t, &info) {
		return PartitionInfo{}, Broker{}, false
	}
	b, alive := r.snap.broker(info.Leader)
	b, ok = b.through(r.listener)
	return info, b, ok && alive
}

func (s *Snapshot) broker(id int32) (Broker, bool) {
	for _, b := range s.Brokers {
		if b.ID == id {
			return b, true
		}
	}
	return Broker{}, false
}
