package delivery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// States returns the share.States of the whole cluster. It asks the leaders of the partitions.
func (s *Service) States() share.States { return router{s} }

type router struct{ local *Service }

// maxRouted is the most partitions in one request to another daemon.
const maxRouted = 5000

var errIncomplete = errors.New("its response is incomplete")

// leaderOf returns the live broker that leads a partition.
func (s *Service) leaderOf(topic api.Topic, number int32) (api.Broker, error) {
	info, exists := topic.Partition(number)
	if !exists {
		return api.Broker{}, kerr.UnknownTopicOrPartition
	}
	for _, b := range s.opts.Cluster.Snapshot().Brokers {
		if b.ID == info.Leader {
			return b, nil
		}
	}
	return api.Broker{}, fmt.Errorf("the leader of partition %d of %s is not alive: %w", number, topic.Name, kerr.CoordinatorNotAvailable)
}

// A call is one method of share.States. Its results are summaries, of which only Err may be set.
type call struct {
	local  func(starts []share.Start) []share.Summary
	remote func(to api.Broker, starts []share.Start) ([]share.Summary, error)
}

// route makes a call at all leaders at the same time.
func (r router) route(starts []share.Start, c call) []share.Summary {
	out, byLeader := make([]share.Summary, len(starts)), map[api.Broker][]int{}
	for i, p := range starts {
		topic, _ := r.local.topic(p.Topic)
		if b, err := r.local.leaderOf(topic, p.Number); err != nil {
			out[i] = noSummary(err)
		} else {
			byLeader[b] = append(byLeader[b], i)
		}
	}
	var wg sync.WaitGroup
	for b, all := range byLeader {
		wg.Go(func() {
			for places := range slices.Chunk(all, maxRouted) {
				for j, one := range r.ask(b, mapped(places, func(i int) share.Start { return starts[i] }), c) {
					if one.Err != nil && !errors.Is(one.Err, kerr.FencedStateEpoch) && !errors.Is(one.Err, kerr.InvalidRequest) {
						// The cause is not wrapped: a leader may not yet know a topic that this daemon knows.
						one.Err = &api.Refusal{Code: kerr.CoordinatorNotAvailable, Message: fmt.Sprintf("broker %d: %v", b.ID, one.Err)}
					}
					out[places[j]] = one
				}
			}
		})
	}
	wg.Wait()
	return out
}

func (r router) ask(b api.Broker, starts []share.Start, c call) []share.Summary {
	if b.ID == r.local.opts.BrokerID {
		return c.local(starts)
	}
	out, err := c.remote(b, starts)
	if err != nil || len(out) != len(starts) {
		return slices.Repeat([]share.Summary{noSummary(cmp.Or(err, errIncomplete))}, len(starts))
	}
	return out
}

func mapped[A, B any](in []A, f func(A) B) []B {
	out := make([]B, len(in))
	for i, a := range in {
		out[i] = f(a)
	}
	return out
}

func startOf(p share.Partition) share.Start     { return share.Start{Partition: p} }
func partitionOf(s share.Start) share.Partition { return s.Partition }

// remoteError returns the error of a partition in another daemon's response.
func remoteError(code int16, message *string) error {
	if code == 0 || message == nil {
		return kerr.ErrorForCode(code)
	}
	return &api.Refusal{Code: kerr.TypedErrorForCode(code), Message: *message}
}

func (r router) Admit() error { return r.local.Admit() }

// sendChange gets a ticket, and sends req with it in tags.
func (r router) sendChange(ctx context.Context, to api.Broker, group string, req kmsg.Request, tags *kmsg.Tags) (kmsg.Response, error) {
	ask := &kmsg.ReadShareGroupStateSummaryRequest{GroupID: group}
	ask.UnknownTags.Set(private.TagTicket, nil)
	res, err := r.local.peers.Request(ctx, to, ask)
	if err != nil {
		return nil, err
	}
	if ticket, ok := client.Field(&res.(*kmsg.ReadShareGroupStateSummaryResponse).UnknownTags, private.TagTicket); ok {
		tags.Set(private.TagTicket, ticket)
	}
	return r.local.peers.Request(ctx, to, req)
}

// In the requests below each partition has a topic entry of its own. Responses keep their order.

func (r router) Initialize(ctx context.Context, group string, stateEpoch int32, starts []share.Start) []error {
	return mapped(r.route(starts, call{
		local: func(starts []share.Start) []share.Summary {
			return mapped(r.local.Initialize(ctx, group, stateEpoch, starts), noSummary)
		},
		remote: func(to api.Broker, starts []share.Start) (out []share.Summary, _ error) {
			req := &kmsg.InitializeShareGroupStateRequest{GroupID: group}
			for _, p := range starts {
				req.Topics = append(req.Topics, kmsg.InitializeShareGroupStateRequestTopic{TopicID: p.Topic,
					Partitions: []kmsg.InitializeShareGroupStateRequestTopicPartition{{Partition: p.Number, StateEpoch: stateEpoch, StartOffset: p.Offset}}})
			}
			res, err := r.sendChange(ctx, to, group, req, &req.UnknownTags)
			if err != nil {
				return nil, err
			}
			for _, t := range res.(*kmsg.InitializeShareGroupStateResponse).Topics {
				for _, p := range t.Partitions {
					out = append(out, noSummary(remoteError(p.ErrorCode, p.ErrorMessage)))
				}
			}
			return out, nil
		},
	}), func(s share.Summary) error { return s.Err })
}

func (r router) Delete(ctx context.Context, group string, parts []share.Partition) []error {
	return mapped(r.route(mapped(parts, startOf), call{
		local: func(starts []share.Start) []share.Summary {
			return mapped(r.local.Delete(ctx, group, mapped(starts, partitionOf)), noSummary)
		},
		remote: func(to api.Broker, starts []share.Start) (out []share.Summary, _ error) {
			req := &kmsg.DeleteShareGroupStateRequest{GroupID: group}
			for _, p := range starts {
				req.Topics = append(req.Topics, kmsg.DeleteShareGroupStateRequestTopic{TopicID: p.Topic,
					Partitions: []kmsg.DeleteShareGroupStateRequestTopicPartition{{Partition: p.Number}}})
			}
			res, err := r.sendChange(ctx, to, group, req, &req.UnknownTags)
			if err != nil {
				return nil, err
			}
			for _, t := range res.(*kmsg.DeleteShareGroupStateResponse).Topics {
				for _, p := range t.Partitions {
					out = append(out, noSummary(remoteError(p.ErrorCode, p.ErrorMessage)))
				}
			}
			return out, nil
		},
	}), func(s share.Summary) error {
		if s.Err == kerr.UnknownTopicOrPartition { // its leader removes the state by itself
			return nil
		}
		return s.Err
	})
}

func (r router) Summaries(ctx context.Context, group string, parts []share.Partition, deadLetters int) []share.Summary {
	return r.route(mapped(parts, startOf), call{
		local: func(starts []share.Start) []share.Summary {
			return r.local.Summaries(ctx, group, mapped(starts, partitionOf), deadLetters)
		},
		remote: func(to api.Broker, starts []share.Start) (out []share.Summary, _ error) {
			req := &kmsg.ReadShareGroupStateSummaryRequest{GroupID: group}
			private.AskShare(&req.UnknownTags, deadLetters)
			for _, p := range starts {
				req.Topics = append(req.Topics, kmsg.ReadShareGroupStateSummaryRequestTopic{TopicID: p.Topic,
					Partitions: []kmsg.ReadShareGroupStateSummaryRequestTopicPartition{{Partition: p.Number}}})
			}
			res, err := r.local.peers.Request(ctx, to, req)
			if err != nil {
				return nil, err
			}
			for _, t := range res.(*kmsg.ReadShareGroupStateSummaryResponse).Topics {
				for _, p := range t.Partitions {
					if described, ok := client.ReadShare(&p.UnknownTags); ok {
						out = append(out, share.Summary{StateEpoch: p.StateEpoch, LeaderEpoch: p.LeaderEpoch, SharePartition: described})
					} else {
						out = append(out, noSummary(cmp.Or(remoteError(p.ErrorCode, p.ErrorMessage), errIncomplete)))
					}
				}
			}
			return out, nil
		},
	})
}
