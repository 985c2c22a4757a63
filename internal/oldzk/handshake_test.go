package oldzk_test

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/fakezk"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/internal/zkport"
)

func serveFake(t *testing.T, server *fakezk.Server) string {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go server.Serve(t.Context(), ln)
	return ln.Addr().String()
}

func TestLongestSession(t *testing.T) {
	server := fakezk.New("kafka", nil)
	server.MaxSessionMs = 180_000
	conn, err := oldzk.Dial(t.Context(), serveFake(t, server), oldzk.Login{})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if longest, err := conn.LongestSession(); longest != 3*time.Minute {
		t.Errorf("the longest session is %s, %v", longest, err)
	}
}

// The library opens a new session by itself, and would read the daemon's tree as that of the old ZooKeeper.
func TestNameThatBeginsToLeadToADaemonIsRefused(t *testing.T) {
	const opClose = -11
	var switched atomic.Bool
	var closed, served atomic.Int32
	daemon := func(conn net.Conn) {
		defer conn.Close()
		_, _ = zktest.ReadFrame(conn)
		_, _ = conn.Write(zktest.Encode(zktest.Encode(0, 10_000, int64(7), []byte(zkport.PasswordPrefix+"0123456789"))))
		request, err := zktest.ReadFrame(conn)
		if string(request) == string(zktest.Encode(1, opClose)) {
			closed.Add(1)
		} else if err == nil {
			served.Add(1)
		}
	}
	toZooKeeper := make(chan io.Closer, 100)
	login := oldzk.Through(oldzk.Login{}, func(_ context.Context, address string) (net.Conn, error) {
		if switched.Load() {
			near, far := net.Pipe()
			go daemon(far)
			return near, nil
		}
		conn, err := net.Dial("tcp", address)
		toZooKeeper <- conn
		return conn, err
	})
	address := serveFake(t, fakezk.New("kafka", nil))
	conn, err := oldzk.Dial(t.Context(), address, login)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	switched.Store(true)
	(<-toZooKeeper).Close()
	if _, err := conn.Children("/consumers"); err == nil {
		t.Error("a read has succeeded")
	}
	wait.Until(t, "the client ends its session at the daemon", func() bool { return closed.Load()+served.Load() > 0 })
	if _, err := oldzk.Dial(t.Context(), address, login); !errors.Is(err, oldzk.ErrDaemon) || served.Load() > 0 {
		t.Errorf("the daemon has got %d requests, and a new session the error %v", served.Load(), err)
	}
}
