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
)

func TestHandOver(t *testing.T) {
	t.Parallel()
	servers := startServers(t)
	for _, s := range servers {
		defer crash(s)
	}
	// One attempt may be lost on a machine that stands still.
	for ctx := within(t, longEnough); servers[0].IsLeader(); servers[0].HandOver(ctx) {
		if ctx.Err() != nil {
			t.Fatal("it still leads")
		}
	}
	awaitLeader(t, servers)
}

// etcd waits a second for a busy connection to its peer port. A machine that stands still can
// look the same, so the test has several attempts.
func TestCloseDoesNotWaitForPeers(t *testing.T) {
	t.Parallel()
	prompt := func() bool {
		o := freePorts(t, t.TempDir())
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
		began := time.Now()
		s.Close()
		took := time.Since(began)
		for _, address := range []string{o.ListenClient, o.ListenPeer} {
			ln, err := net.Listen("tcp", strings.TrimPrefix(address, "http://"))
			if err != nil {
				t.Fatalf("a port is not free after Close: %v", err)
			}
			ln.Close()
		}
		return took < time.Second
	}
	for range 8 {
		if prompt() {
			return
		}
	}
	t.Error("each Close has waited for the peer")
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
