package zookeeper_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/bubble"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func askWord(t testing.TB, conn net.Conn, word string) string {
	t.Helper()
	defer conn.Close()
	fmt.Fprintln(conn, word)
	answer, err := io.ReadAll(conn)
	if err != nil {
		t.Fatalf("%s: %v", word, err)
	}
	return string(answer)
}

func (s *server) wantWord(word, pattern string) {
	s.t.Helper()
	synctest.Wait()
	if got := askWord(s.t, s.dial(), word); !regexp.MustCompile(pattern).MatchString(got) {
		s.t.Errorf("%s:\n%.2000s\nwant %s", word, got, pattern)
	}
}

func wantSeries(t *testing.T, metrics *prometheus.Registry, lines ...string) {
	t.Helper()
	synctest.Wait()
	page := httptest.NewRecorder()
	promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}).ServeHTTP(page, httptest.NewRequest("GET", "/", nil))
	for _, line := range lines {
		if !strings.Contains(page.Body.String(), "\nmuster_zookeeper_"+line+"\n") {
			t.Errorf("the metrics lack %s", line)
		}
	}
}

// delayedStore delays each transaction.
type delayedStore struct {
	registry.Store
	delayMs atomic.Int64
}

func (s *delayedStore) Txn(ctx context.Context, txn registry.Txn) (registry.TxnResult, error) {
	if !pause.Sleep(ctx, time.Duration(s.delayMs.Load())*time.Millisecond) {
		return registry.TxnResult{}, ctx.Err()
	}
	return s.Store.Txn(ctx, txn)
}

func TestWordsAndMetricsCountTraffic(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, metrics := &delayedStore{Store: memory.New()}, prometheus.NewRegistry()
		s := startServer(t, zookeeper.Options{BrokerID: 7, Store: st, Metrics: metrics, Mode: func() string { return "follower" }})
		s.attach(zk.Session{}).Close() // a session without a connection
		c := s.attach(zk.Session{})
		id := fmt.Sprintf("%#x", c.Session.ID)
		const path = "/consumers/my group"
		c.Want(zk.NoNode, zk.Exists(path, true))
		c.Must(zk.Mkdir(path))
		st.delayMs.Store(50)
		c.Send(zk.Create(path+"/lock", "", zk.Ephemeral))
		s.wantWord("srvr", "\nOutstanding: 1\n")
		c.Receive()
		c.Must(zk.GetData(path, true))
		zxid := fmt.Sprintf("%#x", c.Must(zk.GetChildren(path, true)).Zxid)

		const version = `3\.4\.14-muster, built on \d\d/\d\d/\d{4} \d\d:\d\d GMT\n`
		const client = ` /127\.0\.0\.1:5000\[1\]\(queued=0,recved=5,sent=6`
		summary := `Latency min/avg/max: 0/10/50\nReceived: 5\nSent: 6\nConnections: 2\nOutstanding: 0\nZxid: ` + zxid + `\nMode: follower\nNode count: \d\d\n$`
		for word, pattern := range map[string]string{
			"ruok": `^imok$`,
			"isro": `^rw$`,
			"envi": `^Environment:\nzookeeper.version=` + version,
			"conf": `minSessionTimeout=4000\nmaxSessionTimeout=40000\nserverId=7\n`,
			"srvr": `^Zookeeper version: ` + version + summary,
			"stat": `^Zookeeper version: ` + version + `Clients:\n` + client + `\)\n\n` + summary,
			"mntr": `(?s)^zk_version\t.*zk_max_latency\t50\n.*zk_server_state\tfollower\n.*zk_watch_count\t2\nzk_ephemerals_count\t1\n`,
			"cons": `^` + client + `,sid=` + id + `,lop=GETC,est=\d{12},to=40000,lcxid=0x5,lzxid=` + zxid + `,lresp=\d{12},llat=0,minlat=0,avglat=10,maxlat=50\)\n\n$`,
			"dump": `(?s)Sessions \(2\):.*Sessions with Ephemerals \(1\):\n` + id + `:\n\t` + path + `/lock\n$`,
			"wchs": `^1 connections watching 1 paths\nTotal watches:2\n$`,
			"wchc": `^` + id + `\n\t` + path + `\n\n$`,
			"wchp": `^` + path + `\n\t` + id + `\n\n$`,
			"help": `^help is not a command; use ruok`,
		} {
			s.wantWord(word, pattern)
		}
		s.wantWord("srst", `^Server stats reset\.\n$`)
		s.wantWord("stat", client+`\)\n\nLatency min/avg/max: 0/0/0\nReceived: 0\n`)
		s.wantWord("crst", `^Connection stats reset\.\n$`)
		s.wantWord("cons", `recved=0,sent=0,.*,lop=NA,`)
		wantSeries(t, metrics, "serving 1", "connections 1", "sessions 2", "watches 2", "events_total 1", `errors_total{error="NONODE"} 1`,
			`request_duration_seconds_count{op="create"} 2`, `request_duration_seconds_sum{op="create"} 0.05`, `connections_closed_total{reason="client"} 1`)
	})
}

func TestMetricsSayWhyConnectionsEnd(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, metrics := &delayedStore{Store: memory.New()}, prometheus.NewRegistry()
		s := startServer(t, zookeeper.Options{Store: st, Metrics: metrics, MaxConnections: func() int { return 2 }})
		closed := func(reason string) {
			t.Helper()
			wantSeries(t, metrics, `connections_closed_total{reason="`+reason+`"} 1`)
		}
		c := s.attach(s.attach(zk.Session{TimeoutMs: 4000}).Session)
		closed("moved")
		<-c.Ended()
		closed("silent")
		zk.New(t, s.dial()).Connect(zk.Session{ID: 12345})
		closed("expired")
		c, other := s.client(), s.client()
		<-zk.New(t, s.dial()).Ended()
		other.Do(zk.NewRequest(999))
		closed("error")
		st.delayMs.Store(3_600_000)
		<-c.Ended()
		closed("unavailable")
		zk.New(t, s.dial()).Connect(zk.Session{})
		wantSeries(t, metrics, "serving 0", "connections 0", `request_duration_seconds_count{op="other"} 1`,
			`connections_refused_total{reason="limit"} 1`, `connections_refused_total{reason="unavailable"} 1`)
		s.wantWord("srvr", `^This ZooKeeper instance is not currently serving requests\n$`)
		s.wantWord("isro", `^null$`)
		s.wantWord("ruok", `^imok$`)
	})
}

func TestWordsAreBoundedAndEscaped(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startServer(t, zookeeper.Options{Store: memory.New()})
		c := s.client()
		for i := range 1100 {
			c.Want(zk.NoNode, zk.Exists(fmt.Sprintf("/\u202e%04000d", i), true))
		}
		for _, word := range []string{"wchc", "wchp"} {
			got := askWord(t, s.dial(), word)
			if len(got) > 4<<20+5000 || !strings.HasSuffix(got, "\n(truncated)\n") || strings.Contains(got, "\u202e") {
				t.Errorf("%s: %d bytes: %.40q", word, len(got), got)
			}
		}
	})
}
