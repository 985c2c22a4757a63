package api

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// CreateTopics (key 19): creates topics, each on its own: one that fails stops no other.
//
// The answer comes when this broker can use the new topic; others follow within the
// moment that the registry takes to tell them, and a client that is faster is told to
// ask again. Partitions may be placed by hand, on one broker each, numbered from 0; the
// other two numbers must then be -1. A topic that the request names twice is refused with
// INVALID_REQUEST, and nothing is created of that name. A setting that promises what
// Muster does not do is INVALID_CONFIG. One that only tunes Kafka is stored without effect.
//
// Versions:
//
//	0    topics and a timeout in, an error of each out
//	1    validate only; error message
//	2    throttling
//	4    -1 for the defaults of the broker: taken in all versions
//	5    flexible; partitions, replication factor and settings of the new topic
//	7    topic id
const createTopicsMax = 7

func (h *handlers) registerCreateTopics(srv *wire.Server) {
	srv.Register(int16(kmsg.CreateTopics), 0, createTopicsMax, h.createTopics)
}

func (h *handlers) createTopics(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.CreateTopicsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp := kmsg.NewPtrCreateTopicsResponse()
		wait, cancel := within(ctx, req.TimeoutMillis)
		defer cancel()
		may := h.rightsOf(r)
		first, again := unique(len(req.Topics), func(i int) string { return req.Topics[i].Topic })
		resp.Topics = make([]kmsg.CreateTopicsResponseTopic, len(first))
		each(len(first), func(i int) {
			in, out := &req.Topics[first[i]], &resp.Topics[i]
			out.Default()
			out.Topic = in.Topic
			var made CreatedTopic
			t, err := newTopic(in, req.ValidateOnly)
			err = cmp.Or(may.needCreate(in.Topic), err)
			if again[in.Topic] {
				err = refuse(kerr.InvalidRequest, "the topic is named twice in the request")
			}
			if err == nil {
				made, err = h.opts.Admin.CreateTopic(wait, t)
			}
			out.ErrorCode, out.ErrorMessage = h.code(err, "request", "create_topics", "topic", in.Topic), detail(err)
			switch {
			case err != nil:
			case may.gets(access.DescribeConfigs, access.Topic(in.Topic)):
				describeCreated(out, &made)
			default:
				out.TopicID, out.ConfigErrorCode = made.ID, kerr.TopicAuthorizationFailed.Code
			}
		})
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return resp, nil
	}
}

func describeCreated(out *kmsg.CreateTopicsResponseTopic, made *CreatedTopic) {
	out.TopicID, out.NumPartitions, out.ReplicationFactor = made.ID, made.Partitions, made.ReplicationFactor
	for i := range made.Settings {
		s := &made.Settings[i]
		c := kmsg.NewCreateTopicsResponseTopicConfig()
		c.Name, c.Value, c.ReadOnly, c.Source, c.IsSensitive = s.Name, s.told(), s.ReadOnly, int8(s.Source), s.Sensitive
		out.Configs = append(out.Configs, c)
	}
}

// newTopic is the topic that a request asks for, if it is a proper one.
func newTopic(in *kmsg.CreateTopicsRequestTopic, validateOnly bool) (NewTopic, error) {
	t := NewTopic{Name: in.Topic, Partitions: in.NumPartitions, ReplicationFactor: int32(in.ReplicationFactor),
		Config: make(map[string]string, len(in.Configs)), ValidateOnly: validateOnly}
	for i := range in.Configs {
		c := &in.Configs[i]
		if c.Value == nil {
			return t, refuse(kerr.InvalidConfig, "setting %q has no value", c.Name)
		}
		t.Config[c.Name] = *c.Value
	}
	switch placed := len(in.ReplicaAssignment); {
	case !validTopic(t.Name):
		return t, refuse(kerr.InvalidTopicException, "a topic's name has 1 to %d letters, digits, dots, underscores and dashes, and is not . or ..", maxTopicName)
	case placed > 0 && (t.Partitions != -1 || t.ReplicationFactor != -1):
		return t, refuse(kerr.InvalidRequest, "with a manual replica assignment, the number of partitions and the replication factor must be -1")
	case placed > 0:
		t.Partitions, t.ReplicationFactor = int32(placed), 1
	case t.Partitions == 0 || t.Partitions < -1:
		return t, refuse(kerr.InvalidPartitions, "the number of partitions is %d: it must be 1 or more, or -1 for the default", t.Partitions)
	case t.ReplicationFactor == 0 || t.ReplicationFactor < -1:
		return t, refuse(kerr.InvalidReplicationFactor, "the replication factor is %d: it must be 1 or more, or -1 for the default", t.ReplicationFactor)
	}
	var err error
	t.Placement, err = placement(in.ReplicaAssignment)
	return t, err
}

// placement sorts what is placed by hand by partition, which must be those from 0 on.
func placement(list []kmsg.CreateTopicsRequestTopicReplicaAssignment) ([][]int32, error) {
	if len(list) == 0 {
		return nil, nil
	}
	placed := make([][]int32, len(list))
	for i := range list {
		switch n := list[i].Partition; {
		case n < 0 || int(n) >= len(list):
			return nil, refuse(kerr.InvalidReplicaAssignment, "partition %d of %d is placed: they are numbered from 0", n, len(list))
		case placed[n] != nil:
			return nil, refuse(kerr.InvalidReplicaAssignment, "partition %d is placed twice", n)
		case len(list[i].Replicas) == 0:
			return nil, refuse(kerr.InvalidReplicaAssignment, "partition %d has no replica", n)
		default:
			placed[n] = list[i].Replicas
		}
	}
	return placed, nil
}

// told is the value as clients see it.
func (s *Setting) told() *string {
	if s.Sensitive {
		return nil
	}
	return &s.Value
}
