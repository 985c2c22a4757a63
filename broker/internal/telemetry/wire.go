package telemetry

import (
	"errors"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/kafka/usage"
)

// Wire counts Kafka requests. Counters are created at the first use of a key and
// version; after that, counting takes no lock. Client ids and addresses are unbounded,
// so Usage counts them instead of labels.
type Wire struct {
	requests       *prometheus.CounterVec // by api, version, result
	errors         *prometheus.CounterVec // by api, error
	times          *prometheus.HistogramVec
	received, sent *prometheus.CounterVec // by api
	open           prometheus.Gauge
	accepted       prometheus.Counter
	refused        prometheus.Counter
	frames         *prometheus.CounterVec // by reason
	Usage          *usage.Table
	keys           [kmsg.MaxKey + 1]atomic.Pointer[keyMetrics]
}

// maxVersions exceeds the number of versions of any request.
const maxVersions = 32

// keyMetrics are the metrics of one request key.
type keyMetrics struct {
	api            string
	time           prometheus.Observer
	received, sent prometheus.Counter
	versions       [maxVersions]atomic.Pointer[versionMetrics]
}

// versionMetrics counts the requests of one key in one version, by result.
type versionMetrics [wireResults]prometheus.Counter

type wireResult int

const (
	wireOK      wireResult = iota // answered without an error code, or no answer was wanted
	wireError                     // answered with at least one error code
	wireDropped                   // the connection ended first

	wireResults
)

func (r wireResult) String() string { return [wireResults]string{"ok", "error", "dropped"}[r] }

// frameReasons are the labels of refused frames.
var frameReasons = map[error]string{
	wire.ErrFrameSize:   "size",
	wire.ErrFrameCut:    "cut",
	wire.ErrHeader:      "header",
	wire.ErrBody:        "body",
	wire.ErrUnsupported: "unsupported",
}

func newWire(r prometheus.Registerer) *Wire {
	w := &Wire{
		Usage:    usage.New(time.Now),
		requests: metric.Counters(r, "wire_requests_total", "Kafka requests, by key, version and result.", "api", "version", "result"),
		errors:   metric.Counters(r, "wire_errors_total", "Error codes in responses, one per partition or topic.", "api", "error"),
		times: metric.Histogram(r, "wire_request_duration_seconds",
			"Time from the last byte of a request to the last byte of its response.", metric.RequestBuckets, "api"),
		received: metric.Counters(r, "wire_received_bytes_total", "Bytes of requests.", "api"),
		sent:     metric.Counters(r, "wire_sent_bytes_total", "Bytes of responses.", "api"),
		open:     metric.Gauges(r, "wire_connections", "Connections that are open.").WithLabelValues(),
		accepted: metric.Counter(r, "wire_connections_accepted_total", "Connections that were accepted."),
		refused:  metric.Counter(r, "wire_connections_refused_total", "Connections closed at once since there were too many."),
		frames:   metric.Counters(r, "wire_frames_refused_total", "Invalid frames that closed their connection, by reason.", "reason"),
	}
	r.MustRegister(oldRequests{w.Usage})
	for _, reason := range frameReasons {
		w.frames.WithLabelValues(reason)
	}
	return w
}

// Hooks returns the hooks for the wire server.
func (w *Wire) Hooks() wire.Hooks {
	return wire.Hooks{
		OnConnect:    func(string) { w.open.Inc(); w.accepted.Inc() },
		OnDisconnect: w.disconnect,
		OnRefused:    func(string) { w.refused.Inc() },
		OnAnswer:     w.answer,
		OnRequest:    w.request,
	}
}

func (w *Wire) disconnect(_ string, err error) {
	w.open.Dec()
	for sentinel, reason := range frameReasons {
		if errors.Is(err, sentinel) {
			w.frames.WithLabelValues(reason).Inc()
			return
		}
	}
}

// answer counts error codes, and reports whether there are any.
func (w *Wire) answer(key int16, resp kmsg.Response) (failed bool) {
	api.ErrorCodes(resp, func(code int16) {
		failed = true
		w.errors.WithLabelValues(kmsg.NameForKey(key), kerr.TypedErrorForCode(code).Message).Inc()
	})
	return failed
}

func (w *Wire) request(i wire.RequestInfo) {
	w.Usage.Count(i.ClientID, i.Key, i.Version, i.Remote)
	k := w.key(i.Key)
	result := wireOK
	switch {
	case i.Err != nil:
		result = wireDropped
	case i.Failed:
		result = wireError
	}
	w.version(k, i.Version)[result].Inc()
	k.time.Observe(i.Duration.Seconds())
	k.received.Add(float64(i.RequestBytes))
	k.sent.Add(float64(i.ResponseBytes))
}

// key returns the metrics of a key that the server knows. Racing first calls get the
// same underlying counters.
func (w *Wire) key(key int16) *keyMetrics {
	k := w.keys[key].Load()
	if k == nil {
		name := kmsg.NameForKey(key)
		k = &keyMetrics{api: name, time: w.times.WithLabelValues(name),
			received: w.received.WithLabelValues(name), sent: w.sent.WithLabelValues(name)}
		if !w.keys[key].CompareAndSwap(nil, k) {
			k = w.keys[key].Load()
		}
	}
	return k
}

func (w *Wire) version(k *keyMetrics, version int16) *versionMetrics {
	slot := &k.versions[min(int(version), maxVersions-1)]
	v := slot.Load()
	if v == nil {
		v = new(versionMetrics)
		for result := range wireResults {
			v[result] = w.requests.WithLabelValues(k.api, strconv.Itoa(int(version)), result.String())
		}
		slot.Store(v)
	}
	return v
}

// oldRequests collects the requests in versions that Kafka 4 refuses, by client.
type oldRequests struct{ table *usage.Table }

var oldRequestsDesc = metric.Desc("wire_old_requests_total",
	"Requests in versions that Kafka 4 refuses, by client.", "client_id", "api", "version")

func (o oldRequests) Describe(c chan<- *prometheus.Desc) { c <- oldRequestsDesc }

func (o oldRequests) Collect(c chan<- prometheus.Metric) {
	for _, old := range o.table.Old() {
		c <- prometheus.MustNewConstMetric(oldRequestsDesc, prometheus.CounterValue, float64(old.Requests),
			old.Client, old.Request, strconv.Itoa(int(old.Version)))
	}
}
