package oldzk_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/internal/testkit/zktest"
)

const (
	watchedNode = "/consumers/g/ids"

	// The node is listed, then changes while the client is away, and then another node is read.
	listedAt, changedAt, readAt = 5, 7, 9

	opGet, opChildren, opSetWatches, opClose = 4, 12, 101, -11
)

// A brokenZooKeeper keeps its session, but ends each of the first two connections after one answer.
// Only the third connection restores watches.
type brokenZooKeeper struct {
	expires       bool // the second connection finds the session expired
	connections   atomic.Int32
	lastSeen      atomic.Int64 // the zxid of the latest handshake
	restoredSince atomic.Int64 // the zxid with which the watch was restored
}

func (z *brokenZooKeeper) dial(context.Context, string) (net.Conn, error) {
	client, server := net.Pipe()
	go z.serve(server, z.connections.Add(1))
	return client, nil
}

func (z *brokenZooKeeper) serve(conn net.Conn, number int32) {
	defer conn.Close()
	reply := func(xid int32, zxid int64, body []byte) {
		header := kbin.AppendInt32(kbin.AppendInt64(kbin.AppendInt32(nil, xid), zxid), 0)
		conn.Write(kbin.AppendBytes(nil, append(header, body...)))
	}
	frame, err := zktest.ReadFrame(conn)
	if err != nil {
		return
	}
	r := kbin.Reader{Src: frame}
	_, seen, timeout := r.Int32(), r.Int64(), r.Int32()
	z.lastSeen.Store(seen)
	session := int64(1)
	if z.expires && number == 2 {
		session = 0
	}
	greeting := kbin.AppendInt64(kbin.AppendInt32(kbin.AppendInt32(nil, 0), timeout), session)
	conn.Write(kbin.AppendBytes(nil, kbin.AppendBytes(greeting, make([]byte, 16))))
	if session == 0 {
		return
	}

	for frame, err := zktest.ReadFrame(conn); err == nil; frame, err = zktest.ReadFrame(conn) {
		r := kbin.Reader{Src: frame}
		switch xid, op := r.Int32(), r.Int32(); op {
		case opChildren:
			reply(xid, listedAt, make([]byte, 72)) // no children, and a Stat
			return
		case opGet:
			reply(xid, readAt, make([]byte, 72)) // no value, and a Stat
			if number < 3 {
				return
			}
		case opSetWatches:
			if number < 3 {
				continue
			}
			since := r.Int64()
			z.restoredSince.Store(since)
			if since < changedAt {
				event := kbin.AppendInt32(kbin.AppendInt32(nil, int32(zk.EventNodeChildrenChanged)), int32(zk.StateSyncConnected))
				reply(-1, -1, kbin.AppendBytes(event, []byte(watchedNode)))
			}
			reply(xid, readAt, nil)
		default:
			reply(xid, readAt, nil)
			if op == opClose {
				return
			}
		}
	}
}

// watchAndRead sets a watch on the first connection, and reads on a later one.
func (z *brokenZooKeeper) watchAndRead(t *testing.T) (changed <-chan struct{}) {
	conn, err := oldzk.Dial(t.Context(), "127.0.0.1:2181", oldzk.Through(oldzk.Login{}, z.dial))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	fired := make(chan struct{})
	if _, err := conn.Watch(watchedNode, func() { close(fired) }); err != nil {
		t.Fatal(err)
	}
	wait.Until(t, "a read succeeds", func() bool {
		_, _, err := conn.Get("/other")
		return err == nil
	})
	return fired
}

func TestWatchFiresAlthoughAnAnswerPrecedesItsRestoration(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		z := new(brokenZooKeeper)
		select {
		case <-z.watchAndRead(t):
		case <-time.After(time.Minute):
			t.Error("the watch has missed a change that came between two connections")
		}
		if got := z.restoredSince.Load(); got != listedAt {
			t.Errorf("the watch is restored with zxid %d, want %d", got, listedAt)
		}
		if got := z.lastSeen.Load(); got != readAt {
			t.Errorf("the handshake has zxid %d, want %d: a server that is behind would take the session", got, readAt)
		}
	})
}

// A ZooKeeper that was restored from a backup would refuse the old zxid for ever.
func TestNewSessionNamesNoZxid(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		z := &brokenZooKeeper{expires: true}
		z.watchAndRead(t)
		if got := z.lastSeen.Load(); got != 0 {
			t.Errorf("the handshake has zxid %d", got)
		}
	})
}
