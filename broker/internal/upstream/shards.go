package upstream

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file has what Client.AskSharded knows about each kind of request.

const (
	anyBroker = -1
	// These versions are the first that take several groups. They came with Kafka 3.0.
	findCoordinatorBatches, offsetFetchBatches = 4, 8
)

var errNoBrokers = fmt.Errorf("no broker has answered yet: %w", kerr.BrokerNotAvailable)

// A target is a broker, or the reason why there is none.
type target struct {
	broker int32
	err    error
}

// A shard is the part of a request for one target.
type shard struct {
	target
	req            kmsg.Request
	topics, groups []string // whose leaders or coordinators have decided the target
	pinned         bool     // no other broker can answer it
}

// A SegmentsRequest is a ListOffsets that is sent only in version 0, which tells where segments begin.
// It fails at Kafka 4.
type SegmentsRequest struct{ kmsg.ListOffsetsRequest }

// MaxVersion implements kmsg.Request.
func (*SegmentsRequest) MaxVersion() int16 { return 0 }

// split returns the shards of a request, which it does not change.
func (c *Client) split(ctx context.Context, req kmsg.Request) []shard {
	routes := c.cluster.Routes()
	switch r := req.(type) {
	case *kmsg.ListOffsetsRequest:
		return splitByLeader(routes, r,
			func(r *kmsg.ListOffsetsRequest) *[]kmsg.ListOffsetsRequestTopic { return &r.Topics },
			func(t *kmsg.ListOffsetsRequestTopic) (string, *[]kmsg.ListOffsetsRequestTopicPartition) {
				return t.Topic, &t.Partitions
			},
			func(p kmsg.ListOffsetsRequestTopicPartition) int32 { return p.Partition })
	case *SegmentsRequest:
		shards := c.split(ctx, &r.ListOffsetsRequest)
		for i := range shards {
			shards[i].req = &SegmentsRequest{*shards[i].req.(*kmsg.ListOffsetsRequest)}
		}
		return shards
	case *kmsg.OffsetForLeaderEpochRequest:
		return splitByLeader(routes, r,
			func(r *kmsg.OffsetForLeaderEpochRequest) *[]kmsg.OffsetForLeaderEpochRequestTopic { return &r.Topics },
			func(t *kmsg.OffsetForLeaderEpochRequestTopic) (string, *[]kmsg.OffsetForLeaderEpochRequestTopicPartition) {
				return t.Topic, &t.Partitions
			},
			func(p kmsg.OffsetForLeaderEpochRequestTopicPartition) int32 { return p.Partition })
	case *kmsg.DeleteRecordsRequest:
		return splitByLeader(routes, r,
			func(r *kmsg.DeleteRecordsRequest) *[]kmsg.DeleteRecordsRequestTopic { return &r.Topics },
			func(t *kmsg.DeleteRecordsRequestTopic) (string, *[]kmsg.DeleteRecordsRequestTopicPartition) {
				return t.Topic, &t.Partitions
			},
			func(p kmsg.DeleteRecordsRequestTopicPartition) int32 { return p.Partition })
	case *kmsg.DescribeProducersRequest:
		return splitByLeader(routes, r,
			func(r *kmsg.DescribeProducersRequest) *[]kmsg.DescribeProducersRequestTopic { return &r.Topics },
			func(t *kmsg.DescribeProducersRequestTopic) (string, *[]int32) { return t.Topic, &t.Partitions },
			func(p int32) int32 { return p })
	case *kmsg.DescribeGroupsRequest:
		return c.splitByCoordinator(ctx, r.Groups, func(groups []string) kmsg.Request {
			part := *r
			part.Groups = groups
			return &part
		})
	case *kmsg.ConsumerGroupDescribeRequest:
		return c.splitByCoordinator(ctx, r.Groups, func(groups []string) kmsg.Request {
			part := *r
			part.Groups = groups
			return &part
		})
	case *kmsg.StreamsGroupDescribeRequest:
		return c.splitByCoordinator(ctx, r.Groups, func(groups []string) kmsg.Request {
			part := *r
			part.Groups = groups
			return &part
		})
	case *kmsg.DeleteGroupsRequest:
		return c.splitByCoordinator(ctx, r.Groups, func(groups []string) kmsg.Request {
			part := *r
			part.Groups = groups
			return &part
		})
	case *kmsg.OffsetCommitRequest:
		return c.toCoordinator(ctx, r.Group, r)
	case *kmsg.OffsetDeleteRequest:
		return c.toCoordinator(ctx, r.Group, r)
	case *kmsg.LeaveGroupRequest:
		return c.toCoordinator(ctx, r.Group, r)
	case *kmsg.OffsetFetchRequest:
		asked := make(map[string]kmsg.OffsetFetchRequestGroup, len(r.Groups))
		for _, g := range r.Groups {
			asked[g.Group] = g
		}
		return c.splitByCoordinator(ctx, slices.Collect(maps.Keys(asked)), func(groups []string) kmsg.Request {
			part := *r
			part.Groups = nil
			for _, name := range groups {
				part.Groups = append(part.Groups, asked[name])
			}
			return withOlderFields(part)
		})
	case *kmsg.FindCoordinatorRequest:
		both := *r
		both.CoordinatorKeys = []string{r.CoordinatorKey}
		req = &both
	case *kmsg.ListGroupsRequest, *kmsg.DescribeLogDirsRequest:
		return toEachBroker(routes, req)
	case *kmsg.DescribeConfigsRequest:
		for _, resource := range r.Resources {
			id, err := strconv.ParseInt(resource.ResourceName, 10, 32)
			if err == nil && resource.ResourceType == kmsg.ConfigResourceTypeBroker {
				return []shard{{target: target{broker: int32(id)}, req: copyRequest(r), pinned: true}}
			}
		}
	}
	return []shard{{target: target{broker: anyBroker}, req: req}}
}

// redirect returns the shards for the next attempt at s. resp is the last response, or nil.
func (c *Client) redirect(ctx context.Context, s shard, resp kmsg.Response) []shard {
	switch resp.(type) {
	case *kmsg.CreateTopicsResponse, *kmsg.CreatePartitionsResponse, *kmsg.DeleteTopicsResponse:
		// On ZooKeeper only the controller takes these. With KRaft any broker does, and the controller
		// in the metadata is a random one.
		if got, err := c.cluster.firstMetadata(ctx, c.cluster.addresses(), []string{}); err == nil {
			return []shard{{target: target{broker: got.resp.ControllerID}, req: copyRequest(s.req)}}
		}
	}
	if s.pinned {
		return []shard{s}
	}
	return c.split(ctx, s.req)
}

// splitByLeader splits a request with topics of type T and partitions of type P.
func splitByLeader[R kmsg.Request, T, P any](routes *Routes, req R, topicsOf func(R) *[]T, fieldsOf func(*T) (string, *[]P), numberOf func(P) int32) (shards []shard) {
	places := map[target]int{}
	for _, topic := range *topicsOf(req) {
		name, partitions := fieldsOf(&topic)
		parts := map[target][]P{}
		for _, p := range *partitions {
			route, err := routes.Route(name, uuid.Nil, numberOf(p))
			to := target{route.Leader, err}
			parts[to] = append(parts[to], p)
		}
		for to, part := range parts {
			if _, ok := places[to]; !ok {
				empty := copyRequest(req)
				*topicsOf(empty) = nil
				places[to] = len(shards)
				shards = append(shards, shard{target: to, req: empty})
			}
			s := &shards[places[to]]
			*partitions = part // topic is a copy
			topics := topicsOf(s.req.(R))
			*topics = append(*topics, topic)
			s.topics = append(s.topics, name)
		}
	}
	return shards
}

func (c *Client) splitByCoordinator(ctx context.Context, groups []string, request func(groups []string) kmsg.Request) (shards []shard) {
	found, parts := c.findCoordinators(ctx, groups), map[target][]string{}
	for _, group := range groups {
		parts[found[group]] = append(parts[found[group]], group)
	}
	for to, part := range parts {
		shards = append(shards, shard{target: to, req: request(part), groups: part})
	}
	return shards
}

func (c *Client) toCoordinator(ctx context.Context, group string, req kmsg.Request) []shard {
	return c.splitByCoordinator(ctx, []string{group}, func([]string) kmsg.Request { return copyRequest(req) })
}

func toEachBroker(routes *Routes, req kmsg.Request) (shards []shard) {
	if len(routes.Brokers) == 0 {
		return []shard{{target: target{anyBroker, errNoBrokers}, req: req}}
	}
	for id := range routes.Brokers {
		shards = append(shards, shard{target: target{broker: id}, req: copyRequest(req), pinned: true})
	}
	return shards
}

// withOlderFields repeats the first group of a request where Kafka 2.8 expects the only one.
func withOlderFields(req kmsg.OffsetFetchRequest) *kmsg.OffsetFetchRequest {
	req.Group, req.Topics = req.Groups[0].Group, nil
	for _, t := range req.Groups[0].Topics {
		req.Topics = append(req.Topics, kmsg.OffsetFetchRequestTopic{Topic: t.Topic, Partitions: t.Partitions})
	}
	return &req
}

// fillAllVersions lets callers read a response in the same way whatever its version is.
func fillAllVersions(req kmsg.Request, resp kmsg.Response) {
	switch r := resp.(type) {
	case *kmsg.FindCoordinatorResponse:
		switch {
		case r.Version < findCoordinatorBatches:
			key := req.(*kmsg.FindCoordinatorRequest).CoordinatorKey
			r.Coordinators = []kmsg.FindCoordinatorResponseCoordinator{{Key: key, NodeID: r.NodeID, ErrorCode: r.ErrorCode}}
		case len(r.Coordinators) == 0:
			r.ErrorCode = kerr.CoordinatorNotAvailable.Code
		default:
			r.NodeID, r.ErrorCode = r.Coordinators[0].NodeID, r.Coordinators[0].ErrorCode
		}
	case *kmsg.OffsetFetchResponse:
		if r.Version >= offsetFetchBatches {
			return
		}
		group := kmsg.OffsetFetchResponseGroup{Group: req.(*kmsg.OffsetFetchRequest).Group, ErrorCode: r.ErrorCode}
		for _, t := range r.Topics {
			topic := kmsg.OffsetFetchResponseGroupTopic{Topic: t.Topic}
			for _, p := range t.Partitions {
				topic.Partitions = append(topic.Partitions, kmsg.OffsetFetchResponseGroupTopicPartition(p))
			}
			group.Topics = append(group.Topics, topic)
		}
		r.Groups = []kmsg.OffsetFetchResponseGroup{group}
	}
}

// misdirected reports whether a response, which may be nil, says at any level that its broker is not
// the right one, or not yet.
func misdirected(resp kmsg.Response) bool {
	if resp == nil || resp.Key() == kmsg.Metadata.Int16() { // its codes describe partitions
		return false
	}
	return hasMisdirection(reflect.ValueOf(resp).Elem())
}

// hasMisdirection searches a struct of kmsg, in which every error code has the same name.
func hasMisdirection(v reflect.Value) bool {
	if code := v.FieldByName("ErrorCode"); code.IsValid() {
		switch kerr.TypedErrorForCode(int16(code.Int())) {
		case kerr.NotLeaderForPartition, kerr.LeaderNotAvailable, kerr.OffsetNotAvailable, kerr.NotController,
			kerr.NotCoordinator, kerr.CoordinatorNotAvailable, kerr.CoordinatorLoadInProgress:
			return true
		}
	}
	for i := range v.NumField() {
		list := v.Field(i)
		if list.Kind() != reflect.Slice || list.Type().Elem().Kind() != reflect.Struct {
			continue
		}
		for j := range list.Len() {
			if hasMisdirection(list.Index(j)) {
				return true
			}
		}
	}
	return false
}

// mergeResponses adds next to merged, which is nil for the first.
func mergeResponses(merged, next kmsg.Response) (kmsg.Response, error) {
	switch all := merged.(type) {
	case nil:
		return next, nil
	case *kmsg.ListGroupsResponse:
		more := next.(*kmsg.ListGroupsResponse)
		all.Groups = append(all.Groups, more.Groups...)
		all.ErrorCode = cmp.Or(all.ErrorCode, more.ErrorCode)
	case *kmsg.ListOffsetsResponse:
		all.Topics = append(all.Topics, next.(*kmsg.ListOffsetsResponse).Topics...)
	default:
		return nil, fmt.Errorf("%s to several brokers needs AskSharded", kmsg.NameForKey(next.Key()))
	}
	return merged, nil
}
