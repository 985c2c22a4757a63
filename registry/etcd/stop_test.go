package etcd

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/internal/testkit/wait"
)

func TestHandOver(t *testing.T) {
	t.Parallel()
	servers := startServers(t)
	for _, s := range servers {
		defer crash(s)
	}
	servers[0].HandOver(t.Context())
	wait.Until(t, "it no longer leads", func() bool { return !servers[0].IsLeader() })
	awaitLeader(t, servers)
}

// etcd waits a second for a busy connection to its peer port.
func TestCloseDoesNotWaitForPeers(t *testing.T) {
	t.Parallel()
	o := freePorts(t, scratch.Dir(t))
	s, err := StartServer(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	peer, err := net.Dial("tcp", strings.TrimPrefix(o.ListenPeer, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	// The server asks for the body of this request, which never comes.
	fmt.Fprintf(peer, "POST /leases HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nExpect: 100-continue\r\n\r\n")
	if _, err := io.ReadFull(peer, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	if took, _ := pause.Timed(s.Close); took > 900*time.Millisecond {
		t.Errorf("Close has waited %s for the peer", took)
	}
	for _, address := range []string{o.ListenClient, o.ListenPeer} {
		ln, err := forksafe.Listen("tcp", strings.TrimPrefix(address, "http://"))
		if err != nil {
			t.Fatalf("a port is not free after Close: %v", err)
		}
		ln.Close()
	}
}

// A client that gives up a read is no fault of etcd.
func TestAbandonedReadIsNoError(t *testing.T) {
	for err, want := range map[error]string{context.Canceled: "DEBUG", context.DeadlineExceeded: "DEBUG", io.ErrUnexpectedEOF: "ERROR"} {
		var out strings.Builder
		log := zap.New(newLogCore(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug}))))
		log.Error("unexpected error during readonly txn", zap.Error(fmt.Errorf("applyTxn: failed Range: %w", err)))
		if !strings.Contains(out.String(), "level="+want) {
			t.Errorf("want %s: %s", want, &out)
		}
	}
}
