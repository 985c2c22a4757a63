package etcdclient

import (
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/isolate"
	"github.com/muster-io/muster/registry"
)

// Close waits for what the Store has begun, the questions to members that keep silent
// included, and nothing is left.
func TestCloseLeavesNothing(t *testing.T) {
	if !isolate.Run(t, nil) {
		return
	}
	good := etcdtest.Start(t, nil)
	left := func() (list []string) {
		buf := make([]byte, 1<<22)
		for g := range strings.SplitSeq(string(buf[:runtime.Stack(buf, true)]), "\n\n") {
			if strings.Contains(g, "etcdclient.(*conns)") || strings.Contains(g, "clientv3.(*watch") {
				list = append(list, g)
			}
		}
		return list
	}
	before := len(left())
	least := time.Hour
	for range 5 {
		st, err := Open(t.Context(), Options{Endpoints: []string{good, silentEndpoint(t), deadEndpoint()}})
		if err != nil {
			t.Fatal(err)
		}
		s, err := registry.OpenSession(t.Context(), st, registry.SessionOptions{})
		if err != nil {
			t.Fatal(err)
		}
		v := openView(t, st, registry.ViewOptions{}, "/x/")
		c, _ := st.conns.use(t.Context())
		st.conns.tell(connEvent{conn: c, lost: true}) // all are asked now
		v.Close()
		if err := s.Close(within(t, longEnough)); err != nil {
			t.Error(err)
		}
		began := time.Now()
		st.Close()
		least = min(least, time.Since(began))
	}
	// A question to a silent member takes questionLimit, each time. A Close that waits for
	// the machine does so now and then.
	if least > localLimit/2 {
		t.Errorf("the fastest Close took %s", least)
	}
	for deadline := time.Now().Add(longEnough); len(left()) > before; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%d goroutines of the Stores, %d before:\n%s", len(left()), before, strings.Join(left(), "\n\n"))
		}
	}
}

// A connection that gRPC does not report as ready yet looks like a lost one. Were it put to use,
// the Store would leave a healthy member, and cut off the writes under way.
func TestNewConnectionIsReady(t *testing.T) {
	st := openOwn(t)
	for range 20 {
		former, _, _ := st.conns.now()
		st.conns.renew(former)
		if c, _, _ := st.conns.now(); c.down() {
			t.Fatalf("the connection in use is %s", c.client.ActiveConnection().GetState())
		}
	}
}
