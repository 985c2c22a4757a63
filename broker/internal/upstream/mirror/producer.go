package mirror

import (
	"context"
	"sync"
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
)

const (
	// searchLimit is how long FindProducer waits for the other daemons. A slow one is the most
	// likely to have requests in flight, so it gets as long as its session lasts by default.
	searchLimit = 6 * time.Second
	// maxSearches bounds the calls of FindProducer that have connections open.
	maxSearches = 64
)

// Leads implements api.KafkaTopics.
func (m *Mirror) Leads() bool { return m.substitute.Load() < 0 || m.opts.Kafka.Up() == nil }

// FindProducer implements api.KafkaTopics. Each question takes a new connection, which a daemon
// that stops or has died refuses at once.
func (m *Mirror) FindProducer(ctx context.Context, p upstreaminfo.Producer, daemons []api.Broker) (id, distance int32, found bool) {
	ctx, cancel := context.WithTimeout(ctx, searchLimit)
	defer cancel()
	select {
	case m.searches <- struct{}{}:
		defer func() { <-m.searches }()
	case <-ctx.Done():
		return 0, 0, false
	}
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, b := range daemons {
		if b.ID == m.opts.Self.ID {
			continue
		}
		asking.Go(func() {
			its, ok := p.AskDistance(ctx, m.opts.Dialer, client.NewNode(b.ID, b.Host, b.Port).Address)
			mu.Lock()
			defer mu.Unlock()
			if ok && (!found || its < distance) {
				id, distance, found = b.ID, its, true
			}
		})
	}
	asking.Wait()
	return id, distance, found
}
