package etcdclient

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/logtest"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

func TestFailFast(t *testing.T) {
	t.Parallel()
	web := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(web.Close)
	for _, user := range []string{"", "alice"} {
		for endpoint, want := range map[string]string{deadEndpoint(): "connection refused", web.URL: "an HTTP port"} {
			t.Run(user+" "+want, func(t *testing.T) {
				t.Parallel()
				ctx := within(t, longEnough)
				_, err := Open(ctx, Options{Endpoints: []string{endpoint}, User: user, Password: user, DialTimeout: time.Hour, FailFast: true})
				if err == nil || !strings.Contains(err.Error(), want) || ctx.Err() != nil {
					t.Errorf("error %v, context %v", err, ctx.Err())
				}
			})
		}
	}
}

func TestDefaultGivesUpSoonOnAnEtcdThatRefuses(t *testing.T) {
	t.Parallel()
	began := time.Now()
	_, err := Open(t.Context(), Options{Endpoints: []string{deadEndpoint()}})
	// With a DialTimeout of a minute, it would be tried for half of that.
	if took := time.Since(began); !errors.Is(err, registry.ErrUnreachable) || took >= 30*time.Second {
		t.Errorf("error %v after %s", err, took)
	}
}

func TestDefaultWaitsAMinuteForASlowEtcd(t *testing.T) {
	soak.Only(t, "it takes a minute")
	t.Parallel()
	began := time.Now()
	_, err := Open(t.Context(), Options{Endpoints: []string{silentEndpoint(t)}})
	if took := time.Since(began); !errors.Is(err, registry.ErrSlow) || took < time.Minute || took > 90*time.Second {
		t.Errorf("error %v after %s", err, took)
	}
}

func TestDefaultSaysThatItWaitsForASlowEtcd(t *testing.T) {
	log := logtest.Default(t)
	ctx, cancel := context.WithCancel(t.Context())
	endpoint, opened := silentEndpoint(t), make(chan error, 1)
	go func() {
		_, err := Open(ctx, Options{Endpoints: []string{endpoint}})
		opened <- err
	}()
	wait.Until(t, "the notice", func() bool { return log.HasLine("WARN", "does not answer yet", endpoint) })
	cancel()
	if err := <-opened; !errors.Is(err, context.Canceled) {
		t.Errorf("Open has not waited: %v", err)
	}
}

func TestOpenBeforeEtcdStarts(t *testing.T) {
	t.Parallel()
	address := freeport.Must()
	opened := make(chan error, 1)
	go func() {
		st, err := Open(t.Context(), Options{Endpoints: []string{address}, DialTimeout: 2 * longEnough})
		if err == nil {
			st.Close()
		}
		opened <- err
	}()
	if _, err := Open(t.Context(), Options{Endpoints: []string{address}, FailFast: true}); err == nil {
		t.Fatal("opened without an etcd")
	}
	etcdtest.Start(t, func(c *embed.Config) { c.ListenClientUrls = []url.URL{{Scheme: "http", Host: address}} })
	if err := <-opened; err != nil {
		t.Error(err)
	}
}

func TestOldestVersion(t *testing.T) {
	t.Parallel()
	for version, want := range map[string]error{"3.5.12": ErrVersion, "3.5.13": nil} {
		endpoint := intercepted(t, func(_ string, res any) error {
			if status, ok := res.(*pb.StatusResponse); ok {
				status.Version = version
			}
			return nil
		})
		st, err := Open(t.Context(), Options{Endpoints: []string{endpoint}, DialTimeout: longEnough})
		if err == nil {
			st.Close()
		}
		if !errors.Is(err, want) {
			t.Errorf("etcd %s: %v, want %v", version, err, want)
		}
	}
}

// A plain muster server on a node of a cluster would found another, empty cluster.
func TestOnlyTheDefaultAddressGetsAdviceToStartAServer(t *testing.T) {
	t.Parallel()
	_, err := Open(t.Context(), Options{Endpoints: []string{"http://" + freeport.Must()}, FailFast: true})
	if err == nil || strings.Contains(err.Error(), "muster server") || !strings.Contains(err.Error(), "other members") {
		t.Errorf("Open: %v", err)
	}
	for endpoints, want := range map[string]bool{
		"http://127.0.0.1:2379": true, "127.0.0.1:2379": true, "http://localhost:2379/": true,
		"https://127.0.0.1:2379": false, "http://127.0.0.1:2371": false, "http://node1:2379": false, "http://127.0.0.1:2379,http://node2:2379": false,
	} {
		if advice := adviseStart(strings.Split(endpoints, ",")); strings.Contains(advice, "muster server") != want {
			t.Errorf("%s gets the advice %q", endpoints, advice)
		}
	}
}

// The test also fails if the resolver or gRPC change the text by which a failed lookup is recognized.
func TestWaitingCommandOutlastsAFailedLookup(t *testing.T) {
	t.Parallel()
	const unknown = "http://etcd.test:2379"
	later := freeport.Must()
	var log locked.Buffer
	o := Options{Patient: true, Endpoints: []string{unknown, later}, DialTimeout: time.Millisecond, Logger: slog.New(slog.NewTextHandler(&log, nil)),
		Addresses: map[string]string{unknown: "etcd..test:2379"}} // the resolver refuses this name, and asks no server
	if _, err := Open(within(t, longEnough), o); !lookupFailed(err) || log.HasLine("etcd cannot serve yet") {
		t.Fatalf("a command without probes does not end at once: %v", err)
	}
	o.Waiting = func(cause error) { fmt.Fprintln(&log, "told:", cause) }
	opened := make(chan error, 1)
	go func() {
		st, err := Open(within(t, longEnough), o)
		if err == nil {
			st.Close()
		}
		opened <- err
	}()
	wait.Until(t, "the log names the cause, or Open ends", func() bool { return len(opened) > 0 || log.HasLine("waiting for it", "lookup etcd..test") })
	relay.Start(t, relay.Options{Listen: later, To: etcdtest.Start(t, func(*embed.Config) {})})
	if err := <-opened; err != nil {
		t.Fatal(err)
	}
	if !log.HasLine("told:", "lookup etcd..test") || !log.HasLine("told: <nil>") {
		t.Errorf("the command has not heard of the cause, and of the end:\n%s", &log)
	}
}
