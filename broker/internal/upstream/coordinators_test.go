package upstream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
)

func TestCoordinatorIsExplainedByWhatTheMetadataShows(t *testing.T) {
	all := []int32{1, 2, 3}
	for name, c := range map[string]struct {
		live    []int32
		offsets []Route
		want    string
	}{
		"too few replicas": {[]int32{1, 2}, []Route{{Leader: 2, Replicas: all, ISR: []int32{1, 2}}},
			"Kafka's broker 3 is down; partition 0 of __consumer_offsets has 2 of 3 replicas in sync"},
		"no leader": {[]int32{1}, []Route{{Leader: -1, Replicas: all}}, "are down; partition 0 of __consumer_offsets has no leader"},
		"sound":     {all, []Route{{Leader: 2, Replicas: all, ISR: all}}, "so the cause is unknown"},
		"hidden":    {[]int32{1, 2}, nil, "Kafka's broker 3 is down; the state of __consumer_offsets is unknown"},
	} {
		kafka := New(Options{Metrics: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler)})
		routes := &Routes{Brokers: map[int32]string{}, Topics: map[string]*Topic{"t": {Partitions: []Route{{Leader: 1, Replicas: all}}}}}
		for _, id := range c.live {
			routes.Brokers[id] = fmt.Sprint("kafka", id, ":9092")
		}
		kafka.routes.Store(routes)
		kafka.offsetsTopic = c.offsets
		kafka.record(nil)
		for _, cause := range []error{context.DeadlineExceeded, kerr.CoordinatorNotAvailable, kerr.CoordinatorLoadInProgress} {
			err := kafka.ExplainCoordinator("g", kafka.ExplainCoordinator("g", fmt.Errorf("broker 2 of Kafka: %w", cause)))
			if text := err.Error(); !errors.Is(err, cause) || strings.Count(text, c.want) != 1 || strings.Contains(text, "broker 2 of Kafka") {
				t.Errorf("%s: got %q, want %q", name, text, c.want)
			}
		}
		for _, other := range []error{nil, kerr.GroupAuthorizationFailed} {
			if err := kafka.ExplainCoordinator("g", other); err != other {
				t.Errorf("%s: %v has become %v", name, other, err)
			}
		}
	}
}
