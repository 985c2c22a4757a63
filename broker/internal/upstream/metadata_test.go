package upstream

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
)

func TestAFailedDialIsToldOnce(t *testing.T) {
	refuse := func(context.Context, string) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1}, Err: syscall.ECONNREFUSED}
	}
	c := New(Options{Seeds: []string{"127.0.0.1:1"}, Dialer: client.Dialer{Dial: refuse}, Metrics: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler)})
	defer c.Close()
	_, err := c.shared.sendTo(t.Context(), "127.0.0.1:1", kmsg.NewPtrMetadataRequest())
	if err == nil || strings.Count(err.Error(), "dial tcp") != 1 || !strings.HasSuffix(err.Error(), "dial tcp 127.0.0.1:1: connection refused") {
		t.Errorf("the error is %v", err)
	}
}
