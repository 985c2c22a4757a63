package upstream

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/metric"
)

type metrics struct {
	requests  *prometheus.CounterVec
	durations *prometheus.HistogramVec
	converted *prometheus.CounterVec
	throttled prometheus.Counter
}

func newMetrics(r prometheus.Registerer, up func() bool) *metrics {
	metric.BoolFunc(r, "kafka_up", "1 if Kafka has answered within the last 10 s, else 0.", up)
	return &metrics{
		requests:  metric.Counters(r, "kafka_requests_total", "Requests to Kafka. The result is ok if a response came, and otherwise error.", "request", "result"),
		durations: metric.Histogram(r, "kafka_request_duration_seconds", "Time until Kafka's response, including the wait of a long poll.", metric.RequestBuckets, "request"),
		converted: metric.CountersBy(r, "kafka_converted_bytes_total", "Bytes of records that were converted between old formats and Kafka's.", "direction", "produce", "fetch"),
		throttled: metric.Counter(r, "kafka_throttled_seconds_total", "Time for which Kafka's quotas have delayed this daemon's connections."),
	}
}

// Converted returns the counter of converted bytes for a direction, "produce" or "fetch".
func (c *Cluster) Converted(direction string) prometheus.Counter {
	return c.metrics.converted.WithLabelValues(direction)
}

func (m *metrics) observe(ctx context.Context, req kmsg.Request, began time.Time, err error) {
	name := kmsg.NameForKey(req.Key())
	switch {
	case err == nil:
		m.requests.WithLabelValues(name, "ok").Inc()
		m.durations.WithLabelValues(name).Observe(time.Since(began).Seconds())
	case !errors.Is(ctx.Err(), context.Canceled): // the daemon had no more use for the response
		m.requests.WithLabelValues(name, "error").Inc()
	}
}

// OnBrokerThrottle implements kgo.HookBrokerThrottle.
func (m *metrics) OnBrokerThrottle(_ kgo.BrokerMetadata, delay time.Duration, _ bool) {
	m.throttled.Add(max(delay, 0).Seconds())
}
