package conformance

import (
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"slices"
	"time"

	"github.com/go-zookeeper/zk"
)

// readLikeBurrow follows a new group as Burrow's ZooKeeper module does, with its client
// library. Burrow learns of everything by watches, numbers the partitions by counting
// children, and takes an offset's mtime for the time of the commit.
func (o *oldTools) readLikeBurrow() {
	conn, _, err := zk.Connect([]string{o.zookeeper}, longestZooKeeperSession, zk.WithLogger(log.New(io.Discard, "", 0)))
	if err != nil {
		o.t.Fatal(err)
	}
	defer conn.Close()
	groups := o.root + "/consumers"
	offsets := groups + "/late/offsets"
	var groupAdded, created <-chan zk.Event
	o.retryOnDisconnect(func() (err error) { _, _, groupAdded, err = conn.ChildrenW(groups); return err })
	o.retryOnDisconnect(func() (err error) { _, _, created, err = conn.ExistsW(offsets); return err })
	began := time.Now()
	o.consume("late")
	o.awaitEvent(groupAdded, zk.EventNodeChildrenChanged)
	o.awaitEvent(created, zk.EventNodeCreated)
	o.awaitChildren(conn, offsets, "orders")
	o.awaitChildren(conn, offsets+"/orders", "0", "1", "2")
	var changed <-chan zk.Event
	for p, offset := range []string{"3", "4", "5"} {
		changed = o.awaitCommit(conn, fmt.Sprint(offsets, "/orders/", p), offset, began)
	}

	began = time.Now()
	o.produce(2)
	o.awaitEvent(changed, zk.EventNodeDataChanged)
	o.awaitCommit(conn, offsets+"/orders/2", "6", began)

	// A commit through ZooKeeper's protocol has its time too.
	path := groups + "/imported/offsets/orders/0"
	began = time.Now()
	o.retryOnDisconnect(func() error { _, err := conn.Set(path, []byte("1"), -1); return err })
	o.awaitCommit(conn, path, "1", began)
}

// retryOnDisconnect repeats a request whose connection the daemon dropped because etcd stalled.
func (o *oldTools) retryOnDisconnect(request func() error) {
	o.t.Helper()
	var err error
	until(o.t, patience, "the daemon answers", func() bool {
		err = request()
		var broken net.Error
		return !errors.Is(err, zk.ErrConnectionClosed) && !errors.Is(err, zk.ErrNoServer) && !errors.As(err, &broken)
	})
	if err != nil {
		o.t.Fatal(err)
	}
}

func (o *oldTools) awaitEvent(watch <-chan zk.Event, want zk.EventType) {
	o.t.Helper()
	select {
	case e := <-watch:
		if e.Type != want {
			o.t.Fatalf("got %+v, want %v", e, want)
		}
	case <-time.After(patience):
		o.t.Fatalf("no %v", want)
	}
}

func (o *oldTools) awaitChildren(conn *zk.Conn, path string, want ...string) {
	o.t.Helper()
	for {
		var names []string
		var watch <-chan zk.Event
		o.retryOnDisconnect(func() (err error) { names, _, watch, err = conn.ChildrenW(path); return err })
		if slices.Sort(names); slices.Equal(names, want) {
			return
		}
		o.t.Logf("%s has the children %v so far", path, names)
		o.awaitEvent(watch, zk.EventNodeChildrenChanged)
	}
}

// awaitCommit follows a node until it holds an offset, checks its mtime, and returns the last watch.
func (o *oldTools) awaitCommit(conn *zk.Conn, path, offset string, after time.Time) (watch <-chan zk.Event) {
	o.t.Helper()
	for {
		var data []byte
		var stat *zk.Stat
		o.retryOnDisconnect(func() (err error) { data, stat, watch, err = conn.GetW(path); return err })
		if string(data) == offset {
			if from, to := after.UnixMilli(), time.Now().UnixMilli(); stat.Mtime < from || stat.Mtime > to {
				o.t.Errorf("%s has mtime %d, want %d to %d", path, stat.Mtime, from, to)
			}
			return watch
		}
		o.awaitEvent(watch, zk.EventNodeDataChanged)
	}
}
