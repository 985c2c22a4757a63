package api_test

import (
	"encoding/json"
	"os"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// What Kafka 4.4 serves is served, in all of its versions and from the first on, or
// stands in not_served.go with the reason.
func TestVersionsAgainstThoseOfKafka(t *testing.T) {
	var kafka struct {
		Keys []struct {
			Key, Min, Max int16
			Name          string
		}
	}
	text, err := os.ReadFile("testdata/kafka-4.4-versions.json")
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &kafka); err != nil || len(kafka.Keys) < 60 {
		t.Fatalf("%d keys, %v", len(kafka.Keys), err)
	}
	srv := everything(t)
	served := map[int16][2]int16{}
	for _, v := range srv.Versions() {
		served[v.Key] = [2]int16{v.Min, v.Max}
		if why := srv.Declined(v.Key); why != "" {
			t.Errorf("%s is served, and not, since %s", kmsg.NameForKey(v.Key), why)
		}
		if v.Max != kmsg.RequestForKey(v.Key).MaxVersion() {
			t.Errorf("%s is served to version %d, the codec knows %d", kmsg.NameForKey(v.Key), v.Max, kmsg.RequestForKey(v.Key).MaxVersion())
		}
	}
	for _, k := range kafka.Keys {
		ours, ok := served[k.Key]
		switch {
		case !ok && srv.Declined(k.Key) == "":
			t.Errorf("%s (key %d) is not served, and nobody says why", k.Name, k.Key)
		case ok && (ours[0] > k.Min || ours[1] < k.Max):
			t.Errorf("%s is served from %d to %d, by Kafka from %d to %d", k.Name, ours[0], ours[1], k.Min, k.Max)
		}
	}
}

// A client that asks regardless finds the reason in the broker's log.
func TestLogSaysWhyAKeyIsNotServed(t *testing.T) {
	t.Parallel()
	b := start(t, api.Options{})
	c := b.dial(t)
	c.send(kmsg.NewPtrPushTelemetryRequest())
	c.closed()
	wait.Until(t, "the log", func() bool {
		return containsAll(b.log.String(), "PushTelemetry", "telemetry of clients is not collected")
	})
}
