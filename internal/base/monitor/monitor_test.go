package monitor_test

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/muster-io/muster/internal/base/monitor"
)

type closedConnection struct{ http.ResponseWriter }

func (closedConnection) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }

func TestAbortedScrapeLogsNoWarning(t *testing.T) {
	metrics := prometheus.NewRegistry()
	metrics.MustRegister(collectors.NewGoCollector())
	for _, encoding := range []string{"identity", "gzip"} {
		var log strings.Builder
		req := httptest.NewRequest(http.MethodGet, "/metrics", nil)
		req.Header.Set("Accept-Encoding", encoding)
		monitor.Metrics(metrics, slog.New(slog.NewTextHandler(&log, nil))).ServeHTTP(closedConnection{httptest.NewRecorder()}, req)
		if n := strings.Count(log.String(), "\n"); n > 0 {
			t.Errorf("%s: %d log lines", encoding, n)
		}
	}
}
