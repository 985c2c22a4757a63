package api

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
)

// ElectLeaders (key 43): ELECTION_NOT_NEEDED for a partition that has a live leader. For any other
// it says that no candidate is available, and why.
//
// A null list asks about all partitions, and the response then has only those without a leader.
//
// Versions:
//
//	0    the preferred replica
//	1    the type of the election; an error for the whole response
//	2    flexible
const (
	electLeadersMax = 2

	electPreferred = 0
	electUnclean   = 1
)

var errNoElection = refuse(kerr.ElectionNotNeeded, "the partition's only replica leads it")

func (h *handlers) electLeaders(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ElectLeadersRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		v := h.viewReplicas(ctx, r, len(req.Topics), func(i int) string { return req.Topics[i].Topic })
		unavailable := kerr.PreferredLeaderNotAvailable
		if req.ElectionType == electUnclean {
			unavailable = kerr.EligibleLeadersNotAvailable
		} else if req.ElectionType != electPreferred && v.denied == nil {
			v.denied = refuse(kerr.InvalidRequest, "there is no election of type %d", req.ElectionType)
		}
		resp := &kmsg.ElectLeadersResponse{ErrorCode: h.code(v.denied)}
		add := func(topic string, number int32, err error) {
			if n := len(resp.Topics); n == 0 || resp.Topics[n-1].Topic != topic {
				resp.Topics = append(resp.Topics, kmsg.ElectLeadersResponseTopic{Topic: topic})
			}
			t := &resp.Topics[len(resp.Topics)-1]
			t.Partitions = append(t.Partitions, kmsg.ElectLeadersResponseTopicPartition{Partition: number, ErrorCode: h.code(err), ErrorMessage: detail(err)})
		}
		if req.Topics == nil && v.denied == nil {
			for t := range v.Topics.All() {
				led, _ := h.withLeaders(t) // a topic that Kafka hides has no partitions in Metadata either
				for _, p := range led.Partitions {
					if err := v.elect(&led, p.Number, unavailable); err != errNoElection {
						add(t.Name, p.Number, err)
					}
				}
			}
		}
		found := map[string]Topic{} // withLeaders copies all partitions
		for _, in := range req.Topics {
			t, err := v.topic(in.Topic)
			if led, ok := found[in.Topic]; ok {
				t = led
			} else if err == nil {
				if t, err = h.withLeaders(t); err == nil {
					found[in.Topic] = t
				}
			}
			for _, number := range in.Partitions {
				add(in.Topic, number, cmp.Or(err, v.elect(&t, number, unavailable)))
			}
		}
		return resp, nil
	}
}

// elect returns why an election changes nothing.
func (v *replicaView) elect(t *Topic, number int32, unavailable *kerr.Error) error {
	p, exists := t.Partition(number)
	switch _, alive := v.broker(p.Leader); {
	case !exists:
		return errNoSuchPartition
	case alive:
		return errNoElection
	case t.InKafka:
		return refuse(unavailable, "the partition has no leader in Kafka: ask Kafka itself for an election")
	case p.InEtcd:
		return refuse(unavailable, "the partition is in etcd, and a daemon takes it over without an election")
	}
	return refuse(unavailable, "the partition's only replica is on broker %d, which is down: start that daemon", p.Home)
}
