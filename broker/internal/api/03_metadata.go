package api

import (
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/registry"
)

// Metadata (key 3): the brokers, and who leads the partitions of which topics.
//
// A topic that does not exist is created if the request allows it and the daemon
// is set to; it is answered as it is then, or with LEADER_NOT_AVAILABLE while the
// registry does not show it yet, and the client asks again. Every topic has its own
// error; none fails the whole answer. One that is named twice is answered once.
// A leader that is not alive is told as none,
// with LEADER_NOT_AVAILABLE; replicas on brokers that are not alive are offline.
// So is a leader that cannot open the log, as with a failed directory in Kafka: producers
// then choose another partition. A log that can still be read keeps its leader.
//
// With --kafka, the daemon asks Kafka about a topic that it does not know, and Kafka creates it if it
// is set to as well. KafkaTopics.Leaders chooses the leaders. Muster's tools may ask for a report on
// Kafka in a tagged field; see package upstreaminfo.
//
// Versions:
//
//	0    an empty list asks for all topics
//	1    null asks for all, an empty list for none; controller, rack, internal
//	2    cluster id
//	4    the request says whether topics may be created; before, they may
//	5    offline replicas
//	6    LISTENER_NOT_FOUND for a leader that lacks the client's listener
//	7    leader epoch
//	8    authorized operations, with --acls; those of the cluster up to version 10
//	9    flexible
//	10   topic ids in the response
//	12   a topic may be named by its id alone; before, that is INVALID_REQUEST
//	13   an error for the whole response: we have none
const (
	metadataMin          = 0
	metadataMax          = 13
	metadataNullIsAll    = 1
	metadataAllowsCreate = 4
	metadataListener     = 6
	metadataByID         = 12
)

// maxTopicName is Kafka's limit: a directory is named after topic and partition.
const maxTopicName = 249

func (h *handlers) registerMetadata(srv *wire.Server) {
	srv.Register(int16(kmsg.Metadata), metadataMin, metadataMax, h.metadata)
}

func (h *handlers) metadata(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.MetadataRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		may := h.rightsOf(r)
		failed, err := h.createMissing(ctx, may, req)
		if err != nil {
			return nil, err
		}
		resp := kmsg.NewPtrMetadataResponse()
		if err := h.addKafkaReport(ctx, may, req, resp); err != nil {
			return nil, err
		}
		resolve := h.resolver(r) // after the creation: it may show what was made
		h.withSelf(&resolve.snap)
		daemons := resolve.snap
		resolve.snap = daemons.through(r.Listener)
		h.addBrokers(resp, &resolve.snap, r.Listener)
		if asksForAll(req) {
			for topic := range resolve.snap.Topics.All() {
				if !may.Sees(topic.Name) {
					continue
				}
				// Java's consumer with a pattern would stop at a topic that it may not see.
				if out := h.describeTopic(req.Version, &topic, &resolve.snap); out.ErrorCode == 0 {
					resp.Topics = append(resp.Topics, out)
				}
			}
		}
		for i := range distinctTopics(req.Topics) {
			resp.Topics = append(resp.Topics, resolve.askedTopic(req.Version, &req.Topics[i], failed))
		}
		addOperations(may, req, resp)
		if req.Version == metadataMin {
			h.noteDeniedTopics(r, resp)
		}
		h.keepProducer(ctx, r, resp, &daemons)
		return resp, nil
	}
}

func addOperations(may rights, req *kmsg.MetadataRequest, resp *kmsg.MetadataResponse) {
	resp.AuthorizedOperations = may.operations(req.IncludeClusterAuthorizedOperations, access.Cluster())
	for i := range resp.Topics {
		if t := &resp.Topics[i]; t.Topic != nil && t.ErrorCode != kerr.TopicAuthorizationFailed.Code {
			t.AuthorizedOperations = may.operations(req.IncludeTopicAuthorizedOperations, access.Topic(*t.Topic))
		}
	}
}

func asksForAll(req *kmsg.MetadataRequest) bool {
	if req.Version < metadataNullIsAll {
		return len(req.Topics) == 0
	}
	return req.Topics == nil
}

// distinctTopics are the places in a list of what is not named before: one that names a
// large topic ten thousand times is answered once, as by Kafka.
func distinctTopics(list []kmsg.MetadataRequestTopic) iter.Seq[int] {
	type named struct {
		name string
		null bool
		id   uuid.UUID
	}
	return func(yield func(int) bool) {
		seen := make(map[named]bool, len(list))
		for i := range list {
			t := named{null: list[i].Topic == nil, id: list[i].TopicID}
			if !t.null {
				t.name = *list[i].Topic
			}
			if !seen[t] && !yield(i) {
				return
			}
			seen[t] = true
		}
	}
}

// createMissing creates the topics that the request names and that do not exist,
// if that is wanted. It returns the error code for each that is not there even so.
func (h *handlers) createMissing(ctx context.Context, may rights, req *kmsg.MetadataRequest) (map[string]int16, error) {
	create := h.opts.AutoCreateTopics && (req.Version < metadataAllowsCreate || req.AllowAutoTopicCreation)
	failed := h.findInKafka(ctx, may, req, create)
	if !create {
		return failed, nil
	}
	snap, tried := h.cluster.Snapshot(), 0
	wait, cancel := context.WithTimeout(ctx, registryWait)
	defer cancel()
	var uncreatable []string
	for i := range req.Topics {
		name := req.Topics[i].Topic
		if name == nil || uuid.UUID(req.Topics[i].TopicID) != uuid.Nil || !validTopic(*name) {
			continue
		}
		if _, exists := snap.Topics.Get(*name); exists || h.opts.Kafka.Topics != nil && *name != registry.OffsetsTopic {
			continue
		}
		if _, seen := failed[*name]; seen || !may.Sees(*name) {
			continue
		}
		failed[*name] = kerr.LeaderNotAvailable.Code // if it is still missing afterwards
		if !may.creates(*name) && may.acls.Binds(may.client) {
			uncreatable = append(uncreatable, *name)
			continue
		}
		_ = may.needCreate(*name) // --acls log reports the lack, and serves the request
		tried++
		if tried > maxAutoCreate || wait.Err() != nil {
			continue
		}
		err := h.cluster.CreateTopic(wait, *name)
		if err != nil && ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if err != nil && !errors.Is(err, kerr.TopicAlreadyExists) && wait.Err() == nil {
			failed[*name] = h.codeFor(kmsg.Metadata, req.Version, err, "topic", *name, "request", "metadata")
		}
	}
	for _, name := range h.confirmMissing(ctx, uncreatable) {
		if err := may.needCreate(name); err != nil {
			failed[name] = h.code(err)
		}
	}
	return failed, nil
}

// confirmMissing returns those of the first maxAutoCreate names that the registry is known to lack too.
// A denial ends a client, so it must not come from a snapshot that lacks a new topic.
func (h *handlers) confirmMissing(ctx context.Context, names []string) []string {
	if len(names) == 0 {
		return names
	}
	ctx, cancel := context.WithTimeout(ctx, lookupWait)
	defer cancel()
	return slices.DeleteFunc(names[:min(len(names), maxAutoCreate)], func(name string) bool {
		stored, err := h.cluster.HasTopic(ctx, name)
		return stored || err != nil
	})
}

// findInKafka looks in Kafka for the topics that the request names. It returns the error code for
// each that is not found.
func (h *handlers) findInKafka(ctx context.Context, may rights, req *kmsg.MetadataRequest, create bool) map[string]int16 {
	failed := map[string]int16{}
	if h.opts.Kafka.Topics == nil || upstreaminfo.Asked(req) { // the report has its own wait for Kafka
		return failed
	}
	find := func(names []string, create bool) {
		for name, err := range h.findTopics(ctx, nil, len(names), func(i int) string { return names[i] }, create) {
			failed[name] = h.codeFor(kmsg.Metadata, req.Version, err, "topic", name, "request", "metadata")
		}
	}
	var names, uncreatable []string
	for i := range distinctTopics(req.Topics) {
		switch t := &req.Topics[i]; {
		case t.Topic == nil || uuid.UUID(t.TopicID) != uuid.Nil || !may.Sees(*t.Topic):
		case create && !may.creates(*t.Topic):
			uncreatable = append(uncreatable, *t.Topic)
		default:
			names = append(names, *t.Topic)
		}
	}
	// Only a topic that Kafka lacks needs the right to create it.
	find(uncreatable, false)
	for _, name := range uncreatable {
		if failed[name] != kerr.UnknownTopicOrPartition.Code {
			continue
		}
		if err := may.needCreate(name); err != nil {
			failed[name] = h.code(err)
		} else {
			delete(failed, name)
			names = append(names, name)
		}
	}
	find(names, create)
	return failed
}

func (h *handlers) addBrokers(resp *kmsg.MetadataResponse, snap *Snapshot, listener string) {
	brokers := snap.Brokers
	if len(brokers) == 0 {
		// All sessions have expired. librdkafka forgets the brokers that are not listed, and may then never connect again.
		if self, _ := h.opts.Self.through(listener); self.Host != "" {
			brokers = []Broker{self}
		}
	}
	for _, b := range brokers {
		broker := kmsg.NewMetadataResponseBroker()
		broker.NodeID, broker.Host, broker.Port, broker.Rack = b.ID, b.Host, b.Port, rack(b)
		resp.Brokers = append(resp.Brokers, broker)
	}
	resp.ClusterID = &snap.ClusterID
	resp.ControllerID = snap.Controller
}

func rack(b Broker) *string {
	if b.Rack == "" {
		return nil
	}
	return &b.Rack
}

// askedTopic answers one entry of the request.
func (r *resolver) askedTopic(version int16, in *kmsg.MetadataRequestTopic, failed map[string]int16) kmsg.MetadataResponseTopic {
	id := uuid.UUID(in.TopicID)
	if version < metadataByID {
		if in.Topic == nil || id != uuid.Nil {
			return failedTopic(version, in, kerr.InvalidRequest.Code)
		}
	} else if id != uuid.Nil || in.Topic == nil {
		ref := r.may.needTopic(access.Describe, r.byID(id))
		if ref.err != nil {
			return failedTopic(version, in, r.h.code(ref.err))
		}
		topic, _ := r.snap.Topics.Get(ref.name)
		return r.h.describeTopic(version, &topic, &r.snap)
	}
	if err := r.may.need(access.Describe, access.Topic(*in.Topic)); err != nil {
		return failedTopic(version, in, r.h.code(err))
	}
	if topic, ok := r.snap.Topics.Get(*in.Topic); ok {
		return r.h.describeTopic(version, &topic, &r.snap)
	}
	if !validTopic(*in.Topic) {
		return failedTopic(version, in, kerr.InvalidTopicException.Code)
	}
	if code, ok := failed[*in.Topic]; ok {
		return failedTopic(version, in, code)
	}
	return failedTopic(version, in, kerr.UnknownTopicOrPartition.Code)
}

func failedTopic(version int16, in *kmsg.MetadataRequestTopic, code int16) kmsg.MetadataResponseTopic {
	out := kmsg.NewMetadataResponseTopic()
	out.ErrorCode, out.Topic, out.TopicID = code, in.Topic, in.TopicID
	if out.Topic == nil && version < metadataByID {
		out.Topic = new(string) // the field could not be null yet
	}
	return out
}

func (h *handlers) describeTopic(version int16, t *Topic, snap *Snapshot) kmsg.MetadataResponseTopic {
	out := kmsg.NewMetadataResponseTopic()
	out.Topic, out.TopicID, out.IsInternal = &t.Name, t.ID, t.Internal
	led, err := h.withLeaders(*t)
	if err != nil {
		out.ErrorCode = h.code(err, "topic", t.Name, "request", "metadata")
	}
	partitions := led.Partitions
	out.Partitions = make([]kmsg.MetadataResponseTopicPartition, len(partitions))
	for i := range partitions {
		info, p := &partitions[i], &out.Partitions[i]
		p.Default()
		p.Partition, p.LeaderEpoch = info.Number, info.LeaderEpoch
		if !t.InKafka {
			p.LeaderEpoch = h.leaderEpoch(t.Name, info)
		}
		p.Leader = info.Leader
		p.Replicas, p.ISR = info.Replicas, info.ISR
		closed := h.isClosed(t, info)
		if _, alive := snap.broker(info.Leader); !alive || closed {
			p.Leader = -1
			p.ErrorCode = kerr.LeaderNotAvailable.Code
			if version >= metadataListener && slices.Contains(snap.unlisted, info.Leader) {
				p.ErrorCode = kerr.ListenerNotFound.Code
			}
		}
		for _, id := range info.Replicas {
			lacksLog := closed && id == info.Leader
			if _, alive := snap.broker(id); !alive || lacksLog {
				p.OfflineReplicas = append(p.OfflineReplicas, id)
			}
		}
	}
	return out
}

// isClosed reports whether a partition's leader cannot open its log. The daemon knows that of its own logs
// sooner than the registry, and also while the registry is away.
func (h *handlers) isClosed(t *Topic, info *PartitionInfo) bool {
	if t.InKafka || info.Leader != h.cluster.BrokerID() {
		return info.Closed
	}
	_, err := h.cluster.Partition(t.Name, info.Number)
	return errors.Is(err, kerr.KafkaStorageError)
}

// validTopic is Kafka's rule for new topics.
func validTopic(name string) bool {
	if name == "" || name == "." || name == ".." || len(name) > maxTopicName {
		return false
	}
	for i := range len(name) {
		if c := name[i]; !isAlphanumeric(c) && c != '.' && c != '_' && c != '-' {
			return false
		}
	}
	return true
}
