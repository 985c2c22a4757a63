//go:build integration

package tests

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// A move to the daemon that is asked would let later records overtake those in flight.
func TestOldProducerStaysWithItsDaemon(t *testing.T) {
	t.Parallel()
	first := upstreamtest.Start(t, upstreamtest.Config(t, upstreamtest.Kafka(t, kfake.SeedTopics(1, "orders"))))
	second := upstreamtest.Start(t, first.Peer(t, 2))
	old := func(clientID string) []kgo.Opt {
		return []kgo.Opt{kgo.ClientID(clientID), kgo.MaxVersions(kversion.V0_10_2())}
	}
	leader := func(opts ...kgo.Opt) int32 {
		req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new("orders")}}}
		return mirrorAsk[*kmsg.MetadataResponse](t, first, req, opts...).Topics[0].Partitions[0].Leader
	}
	if _, err := upstreamtest.Client(t, []string{second.Address()}, old("producer-1")...).SeedBrokers()[0].Request(t.Context(), &kmsg.ProduceRequest{}); err != nil {
		t.Fatal(err)
	}
	wait.Until(t, "the first daemon to name the second", func() bool { return leader(old("producer-1")...) == 2 })
	if other, modern := leader(old("producer-2")...), leader(kgo.ClientID("producer-1")); other != 1 || modern != 1 {
		t.Errorf("another producer is sent to daemon %d, and a new one to daemon %d", other, modern)
	}
	if err := second.Close(); err != nil {
		t.Fatal(err)
	}
	if got := leader(old("producer-1")...); got != 1 {
		t.Errorf("the producer is sent to daemon %d, after its own has stopped", got)
	}
}

// Its first records may be on their way to the daemon that it was told first.
func TestOldProducerStaysBeforeItsFirstRecordArrives(t *testing.T) {
	t.Parallel()
	first := upstreamtest.Start(t, upstreamtest.Config(t, upstreamtest.Kafka(t, kfake.SeedTopics(1, "orders"))))
	second := upstreamtest.Start(t, first.Peer(t, 2))
	producer := upstreamtest.Client(t, []string{first.Address(), second.Address()}, kgo.ClientID("producer-1"), kgo.MaxVersions(kversion.V0_10_2()))
	for _, asked := range []int{0, 1, 0, 1} {
		req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new("orders")}}}
		resp, err := req.RequestWith(t.Context(), producer.SeedBrokers()[asked])
		if err != nil {
			t.Fatal(err)
		}
		if got := resp.Topics[0].Partitions[0].Leader; got != 1 {
			t.Fatalf("daemon %d sends the producer to daemon %d", asked+1, got)
		}
	}
}
