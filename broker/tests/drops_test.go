//go:build integration

package tests

import (
	"net/netip"
	"regexp"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// sendAndLeave sends a request as a producer with acks=0 does, which reads no answer.
func sendAndLeave(t *testing.T, address string, req kmsg.Request) {
	s, err := connect(t, address)
	must(t, err)
	defer s.nc.Close()
	_, err = s.nc.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("shop")).AppendRequest(nil, req, 1))
	must(t, err)
}

func withoutAcks(topic string, records []byte) *kmsg.ProduceRequest {
	return &kmsg.ProduceRequest{Topics: []kmsg.ProduceRequestTopic{{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: records}}}}}
}

func awaitDrop(t *testing.T, httpAddress, labels string) {
	t.Helper()
	wait.For(t, func() string {
		_, page := get(t, httpAddress, "/metrics", "")
		if regexp.MustCompile(`(?m)^muster_wire_producer_drops\{.*` + labels).MatchString(page) {
			return ""
		}
		return "no drop with " + labels + " among " + regexp.MustCompile(`(?s)muster_wire_producer_drops\{.*?\n#`).FindString(page)
	})
}

func TestDeniedProducerIsReported(t *testing.T) {
	t.Parallel()
	d := startEveryListener(t)
	sendAndLeave(t, d.Address(), withoutAcks("orders", nil))
	awaitDrop(t, d.HTTPAddress(), `TOPIC_AUTHORIZATION_FAILED.*client_id="shop".*users create old-clients --network 127.0.0.1.*topic="orders"`)
	d.dial(d.Address(), nil).ask(&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new("hidden")}}})
	awaitDrop(t, d.HTTPAddress(), `--operation write --topic hidden`)

	// The address had no user so far. With one, its Produce requests reach the registry, and nothing else does.
	must(t, d.editor.ChangeUser(t.Context(), "shop", func(u *access.User, _ bool) (bool, error) {
		u.Networks = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
		return true, nil
	}))
	d.dial(d.Address(), nil).ask(&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new("hidden")}}})
	_, _ = d.dial(d.ListenerAddress("sasl_plaintext"), nil).try(&kmsg.MetadataRequest{})
	awaitDrop(t, d.HTTPAddress(), `connection closed`)
	sendAndLeave(t, d.Address(), withoutAcks("clicks", nil))
	var stored []cutover.Client
	wait.For(t, func() string {
		var err error
		stored, err = cutover.ReadClients(t.Context(), d.Registry(), "")
		must(t, err)
		if len(stored) == 0 {
			return "no client is stored"
		}
		return ""
	})
	if len(stored) != 1 || len(stored[0].Drops) != 1 || stored[0].Drops[0].Topic != "clicks" {
		t.Errorf("the registry has %+v", stored)
	}
}

func TestProducerAtAPortWithLoginsIsReported(t *testing.T) {
	t.Parallel()
	for _, listener := range []string{"ssl", "sasl_plaintext"} {
		d := startEveryListener(t)
		s := d.dial(d.ListenerAddress(listener), nil)
		_, _ = s.try(&kmsg.MetadataRequest{})
		awaitDrop(t, d.HTTPAddress(), `connection closed.*host="127.0.0.1"`)
	}
}

func TestRefusedRecordsAreReported(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, withHTTP(t))
	_, err := registry.CreateTopic(t.Context(), d.Registry(), "", registry.TopicSpec{Name: "orders", Partitions: 1, ReplicationFactor: 1}, []int32{1})
	must(t, err)
	sendAndLeave(t, d.Address(), withoutAcks("missing", nil))
	awaitDrop(t, d.HTTPAddress(), `UNKNOWN_TOPIC_OR_PARTITION.*create the topic.*topic="missing"`)
	sendAndLeave(t, d.Address(), withoutAcks("orders", []byte("these are no records, although they are long enough")))
	awaitDrop(t, d.HTTPAddress(), `topic="orders"`)
}
