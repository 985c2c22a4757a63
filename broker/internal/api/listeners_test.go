//go:build integration

package api_test

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/reqtest"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
)

// Daemon 1 has the topic and the group, and lacks the listener NEW. Daemon 2 is asked.
func TestAnswersHaveTheAddressesOfTheListener(t *testing.T) {
	t.Parallel()
	cfg := upstreamtest.Config(t, upstreamtest.Kafka(t))
	cfg.Kafka, cfg.OffsetsTopicPartitions = nil, 1
	cfg.Listeners, cfg.ListenerAdvertise = []string{"BOTH=PLAINTEXT://127.0.0.1:0"}, []string{"BOTH=127.0.0.11:1"}
	one := upstreamtest.Start(t, cfg)
	at := reqtest.Dial(t, "127.0.0.1", one.Address()).Prepare("orders", "g")
	cfg = one.Peer(t, 2)
	cfg.Listeners, cfg.ListenerAdvertise = append(cfg.Listeners, "NEW=PLAINTEXT://127.0.0.1:0"), nil
	two := upstreamtest.Start(t, cfg)
	plain, both, only := reqtest.Dial(t, "127.0.0.1", two.Address()), reqtest.Dial(t, "127.0.0.1", two.ListenerAddress("BOTH")), reqtest.Dial(t, "127.0.0.1", two.ListenerAddress("NEW"))

	for _, key := range []kmsg.Key{kmsg.Metadata, kmsg.DescribeCluster, kmsg.FindCoordinator, kmsg.Produce, kmsg.Fetch} {
		req := reqtest.Usual(key, key.Request().MaxVersion(), at)
		both.Until(req, func(resp kmsg.Response) bool { return mentions(resp, "127.0.0.11") })
		if resp := plain.Ask(req); mentions(resp, "127.0.0.11") || !mentions(resp, "127.0.0.1") {
			t.Errorf("%s through --listen: %+v", key.Name(), resp)
		}
		if resp := only.Ask(req); mentions(resp, "127.0.0.1") != (key == kmsg.Metadata || key == kmsg.DescribeCluster) {
			t.Errorf("%s through NEW: %+v", key.Name(), resp)
		}
	}
	wantCodes(t, "Metadata 5", only.Ask(reqtest.Usual(kmsg.Metadata, 5, at)), 5)
	wantCodes(t, "FindCoordinator", only.Ask(reqtest.Usual(kmsg.FindCoordinator, 3, at)), 15)
	resp := only.Ask(reqtest.Usual(kmsg.Metadata, 6, at)).(*kmsg.MetadataResponse)
	wantCodes(t, "Metadata 6", resp, 72)
	if b := resp.Brokers; len(b) != 1 || fmt.Sprint(b[0].Host, ":", b[0].Port) != two.ListenerAddress("NEW") || resp.ControllerID != 2 {
		t.Errorf("through NEW: %+v", resp)
	}
	if p := only.Ask(reqtest.Usual(kmsg.DescribeTopicPartitions, 0, at)).(*kmsg.DescribeTopicPartitionsResponse).Topics[0].Partitions[0]; p.LeaderID != -1 {
		t.Errorf("DescribeTopicPartitions through NEW: %+v", p)
	}
}
