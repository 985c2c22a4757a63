package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
)

// With --kafka each daemon names itself as the leader. A Java producer, however, asks its least busy
// broker for metadata, and would move there with five requests in flight at its former daemon. Old
// producers have no sequence numbers, so their later records would overtake those. An old producer
// is therefore told the daemon to which it wrote last, for as long as that daemon serves it.
// Before its first request has arrived, that is the daemon that it was told last.

// keepProducer changes the leaders in a Metadata response for an old producer. It also answers
// another daemon's question about one.
func (h *handlers) keepProducer(ctx context.Context, r *wire.Request, resp *kmsg.MetadataResponse, snap *Snapshot) {
	kafka := h.opts.Kafka.Topics
	if kafka == nil {
		return
	}
	if p, asked := upstreaminfo.AskedProducer(r.Body.(*kmsg.MetadataRequest)); asked && h.rightsOf(r).needOverview() == nil && kafka.Leads() {
		if distance, found := r.NearestProducer(p.Name, p.CorrelationID); found {
			upstreaminfo.SetDistance(resp, distance)
		}
	}
	name, id := r.OldProducer()
	if name == "" {
		return
	}
	other, there, found := kafka.FindProducer(ctx, upstreaminfo.Producer{Name: name, CorrelationID: id}, having(snap.Brokers, r.Listener))
	here, local := r.NearestProducer(name, id)
	if !found || local && here <= there && kafka.Leads() {
		r.ExpectProducer()
		return
	}
	replicas := []int32{other}
	for _, topic := range resp.Topics {
		for i := range topic.Partitions {
			p := &topic.Partitions[i]
			if t, _ := snap.Topics.Get(*topic.Topic); t.InKafka && p.Leader >= 0 {
				p.Leader, p.Replicas, p.ISR = other, replicas, replicas
			}
		}
	}
}
