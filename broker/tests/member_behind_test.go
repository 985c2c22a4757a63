//go:build integration

package tests

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// peerLinks carries the traffic among three etcd members, and can cut off the last. Their
// clients still reach all of them.
type peerLinks struct {
	urls []string
	mu   sync.Mutex
	open context.Context // ends with a cut
	cut  context.CancelFunc
}

func (l *peerLinks) mend() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open, l.cut = context.WithCancel(context.Background())
}

func (l *peerLinks) add(t *testing.T, listen string) {
	target, err := url.Parse(listen)
	must(t, err)
	proxy, last := httputil.NewSingleHostReverseProxy(target), len(l.urls) == 2
	proxy.FlushInterval, proxy.ErrorLog = -1, log.New(io.Discard, "", 0)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if last || r.Header.Get("X-PeerURLs") == l.urls[2] {
			l.mu.Lock()
			ctx, cancel := context.WithCancel(l.open)
			l.mu.Unlock()
			defer cancel()
			defer context.AfterFunc(r.Context(), cancel)()
			r = r.WithContext(ctx)
		}
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
	l.urls = append(l.urls, server.URL)
}

func startBehindLinks(t *testing.T, options ...func(*broker.Config)) (*peerLinks, []*broker.Daemon) {
	links := &peerLinks{}
	links.mend()
	var configs []broker.Config
	var members []string
	for i := range 3 {
		cfg := config(t)
		cfg.ID, cfg.EtcdName = int32(i+1), fmt.Sprint("member-", i)
		for _, option := range options {
			option(&cfg)
		}
		links.add(t, cfg.EtcdListenPeer)
		configs, members = append(configs, cfg), append(members, cfg.EtcdName+"="+links.urls[i])
	}
	for i := range configs {
		configs[i].EtcdInitialCluster = strings.Join(members, ",")
	}
	return links, daemontest.StartAll(t, configs)
}

// The daemon's session and view go on through another member, but its roster reads its own.
func TestDaemonWhoseMemberIsBehind(t *testing.T) {
	soak.Only(t, "waits 20 s for real timers")
	t.Parallel()
	links, daemons := startBehindLinks(t)
	d, st := daemons[2], openStore(t, daemons[0])
	create(t, st, "t", 1, 3)
	create(t, st, "__consumer_offsets", 1, 3)
	shown(t, d, "t")
	coordinated(t, d, "g")
	settled(t, d, "g")
	list := &kmsg.ListGroupsRequest{Version: 5}
	dial(t, d).wantCode(list, nil)

	links.cut()
	wait.For(t, func() string { // perhaps after an election
		if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/other", nil, 0)}}); err != nil {
			return err.Error()
		}
		return ""
	})
	registerOwner(t, st, "g", "a:1")
	wait.For(t, func() string {
		ready, checks := d.Ready()
		if ready || !slices.ContainsFunc(checks, func(c broker.Check) bool { return c.Name == "member" && !c.OK }) {
			return fmt.Sprintf("ready: %v, %+v", ready, checks)
		}
		return ""
	})
	describe, reset := &kmsg.DescribeGroupsRequest{Version: 5, Groups: []string{"g"}}, commitRequest(9, "g", at{topic: "t", offset: 5})
	var work sync.WaitGroup
	for _, req := range []kmsg.Request{list, describe, reset} {
		s := dial(t, d)
		work.Go(func() {
			resp, err := s.try(req)
			if err == nil {
				api.ErrorCodes(resp, func(code int16) { err = kerr.ErrorForCode(code) })
			}
			if err != kerr.CoordinatorLoadInProgress {
				t.Errorf("%s: %v, %+v", kmsg.NameForKey(req.Key()), err, resp)
			}
		})
	}
	s := dial(t, d)
	s.wantCode(&kmsg.DeleteGroupsRequest{Groups: []string{"g"}}, kerr.NonEmptyGroup) // it reads through a quorum
	work.Wait()

	links.mend()
	wait.For(t, func() string {
		if ready, checks := d.Ready(); !ready {
			return fmt.Sprintf("%+v", checks)
		}
		return ""
	})
	s.wantCode(reset, kerr.UnknownMemberID)
	if g := s.describe(5, "g"); len(g.Members) != 1 || !slices.Equal(s.groups(), []string{"g"}) {
		t.Errorf("described as %+v, and listed are %v", g, s.groups())
	}
}
