//go:build integration

package tests

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/access/audit"
	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

func TestValuesOfAProfileAreBounded(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	n.addWorker(t, "crawler", "crawl", "orders")
	worker := n.open(t, "crawler")
	session, err := worker.Grant(t.Context(), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	const group, kib = "/consumers/crawl/", 1 << 10
	for _, c := range []struct {
		key, value string
		lease      registry.LeaseID
		limit      int
	}{
		{group + "offsets/orders/1-0", "0", 0, 32},
		{group + "since", "0", 0, 4 * kib},
		{group + "superseded/orders/1-0", "{}", 0, 4 * kib},
		{group + "resets/orders/1-0", "{}", 0, 4 * kib},
		{group + "storage/a", "{}", session.ID, 4 * kib},
		{registry.Root("").Group("crawl").Joinings() + "a", "", session.ID, 4 * kib},
		{keys.Committers("", "crawl") + "a", "{}", session.ID, 4 * kib},
		{cutover.In("").Wanted("crawl"), "", 0, 4 * kib},
		{group + "owners/orders/1-0", "a-0", session.ID, 8 * kib},
		{group + "failing/a", "{}", session.ID, 16 * kib},
		{group + "history/1-a-1", "{}", 0, 128 * kib},
		{audit.Key(""), `{"principal":"crawler"}`, 0, 128 * kib},
		{group + "ids/a", `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`, session.ID, 512 * kib},
		{group + "target", "{}", 0, rebalance.MaxTarget},
	} {
		put := func(size int) error {
			value := c.value + strings.Repeat(" ", size-len(c.value))
			_, err := worker.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(c.key, []byte(value), c.lease)}})
			return err
		}
		if err := put(c.limit); err != nil {
			t.Errorf("%s, at its limit: %v", c.key, err)
		}
		if err := put(c.limit + 1); !errors.Is(err, registry.ErrPermission) || !strings.Contains(err.Error(), fmt.Sprint("at most ", c.limit)) {
			t.Errorf("%s, beyond its limit: %v", c.key, err)
		}
	}
	_, err = worker.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(group+"history/"+strings.Repeat("a", 16*kib), nil, 0)}})
	if !errors.Is(err, registry.ErrPermission) || !strings.Contains(err.Error(), "at most 16384") {
		t.Errorf("a long key: %.300v", err)
	}
}

// Nothing is written or sent after the revocation, so only the server can end the streams.
func TestRevocationEndsIdleStreamsWithTheReason(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	mustCall(t, 0, "profiles create ann --viewer --dir "+n.dir)
	n.addWorker(t, "crawler", "crawl", "orders")
	ctx, cancel := context.WithTimeout(t.Context(), wait.Patience)
	defer cancel()
	ann, worker := n.open(t, "ann"), n.open(t, "crawler")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	revoked := func(what string, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), "has been revoked") {
			t.Errorf("%s ends with %v", what, err)
		}
	}

	plain := ann.Client().Watch(ctx, "/idle", clientv3.WithCreatedNotify())
	<-plain
	ofStore := ann.WatchKey(ctx, "/idle", 1)
	<-ofStore
	lease, err := worker.Grant(ctx, time.Minute)
	must(err)
	renewals, err := pb.NewLeaseClient(worker.Client().ActiveConnection()).LeaseKeepAlive(ctx)
	must(err)
	must(renewals.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.ID)}))
	_, err = renewals.Recv()
	must(err)
	var commands sync.WaitGroup
	defer commands.Wait()
	for _, line := range []string{"registry watch /config", "groups watch crawl"} {
		var out locked.Buffer
		commands.Go(func() {
			status := app.Run(ctx, strings.Fields("muster "+line+n.as("ann")), strings.NewReader(""), &out, &out)
			if status != 1 || !out.Contains("has been revoked") || out.Contains("silent") {
				t.Errorf("%s: status %d: %s", line, status, &out)
			}
		})
		wait.Until(t, line+" has begun", func() bool { return out.Contains("watching from") })
	}

	mustCall(t, 0, "profiles revoke ann"+n.admin)
	end := <-plain
	revoked("etcd's own watch", end.Err())
	err = (<-ofStore).Err
	revoked("the watch of a Store", err)
	if !errors.Is(err, registry.ErrPermission) {
		t.Errorf("%v is no ErrPermission", err)
	}
	mustCall(t, 0, "users delete crawler"+n.admin)
	_, err = renewals.Recv()
	revoked("the stream of renewals", err)
}

func TestPagesOfEtcdNeedAValidProfile(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	for _, line := range []string{"create ann --viewer", "create boss --super", "create gone --super", "revoke gone"} {
		mustCall(t, 0, "profiles "+line+" --dir "+n.dir)
	}
	for who, may := range map[string]struct{ debug, others bool }{
		"admin": {true, true}, "boss": {true, true}, "viewer": {false, true}, "ann": {false, true}, "gone": {false, false},
	} {
		file := filepath.Join(n.dir, who+".profile")
		roots, _, err := pemfile.Authorities("", file)
		pair, errPair := pemfile.Pair("", file, file)
		if err := errors.Join(err, errPair); err != nil {
			t.Fatal(err)
		}
		client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{*pair}}}}
		for _, path := range []string{"/debug/vars", "/metrics", "/version", "/health", "/livez", "/readyz", "/readyz/data_corruption"} {
			res, err := client.Get("https://" + n.client + path)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			allowed := may.debug || may.others && path != "/debug/vars"
			if refused := res.StatusCode == http.StatusForbidden; refused == allowed || res.StatusCode == http.StatusNotFound {
				t.Errorf("%s gets %s for %s", who, res.Status, path)
			}
		}
	}
}

// The profile of a super user can read the cluster key, which no revocation takes back.
func TestEndOfASuperProfileReplacesTheKey(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	admin := n.open(t, "admin")
	readKey := func() *access.Key {
		key, err := access.ReadKey(t.Context(), admin, "")
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	for i, c := range []struct {
		flag, line string
		replaces   bool
	}{
		{"--super", "profiles revoke NAME", true},
		{"--super", "users delete NAME", true},
		{"--super", "users delete User:NAME", true},
		{"--super", "users alter NAME --no-super", true},
		{"--super", "users alter NAME --super=false", true},
		{"--super", "users alter NAME --network 10.0.0.0/8", false},
		{"--viewer", "users delete NAME", false},
		{"", "profiles revoke NAME", false},
	} {
		name := fmt.Sprint("user", i)
		mustCall(t, 0, "profiles create "+name+" "+c.flag+" --dir "+n.dir)
		before := readKey()
		status, _, stderr := call(t, strings.Fields(strings.Replace(c.line, "NAME", name, 1)+n.admin)...)
		if status != 0 || before.Equal(readKey()) == c.replaces || strings.Contains(stderr, "replaced the cluster key") != c.replaces {
			t.Errorf("%s, for a profile %s: %q", c.line, c.flag, stderr)
		}
	}
}

// BenchmarkCommitsBesideAWatchOfHistory reports the rate of a worker's commits while a viewer watches another
// group from revision 1, as a share of the rate without that. The viewer starts anew whenever its watch ends.
func BenchmarkCommitsBesideAWatchOfHistory(b *testing.B) {
	const revisions, writers, turn = 131_000, 64, 2 * time.Second
	n := startInitialized(b)
	mustCall(b, 0, "topics create orders"+n.admin)
	n.addWorker(b, "shopper", "shop", "orders")
	admin, viewer, worker := n.open(b, "admin"), n.open(b, "viewer"), n.open(b, "shopper")
	commit := func(st registry.Store, group string) {
		one := []offsets.Commit{{Partition: registry.Partition{Topic: "orders", Home: 1}, Offset: 1}}
		if _, err := offsets.NewRegistry(st, registry.Root("").Group(group)).Commit(b.Context(), one); err != nil {
			b.Error(err)
		}
	}
	var work sync.WaitGroup
	for range writers {
		work.Go(func() {
			for range revisions / writers {
				commit(admin, "crawl")
			}
		})
	}
	work.Wait()
	time.Sleep(65 * time.Second) // the history of the last minute is never refused
	count := func() (commits float64) {
		for end := time.Now().Add(turn); time.Now().Before(end); commits++ {
			commit(worker, "shop")
		}
		return commits
	}
	countWatched := func() float64 {
		ctx, cancel := context.WithCancel(b.Context())
		defer work.Wait()
		defer cancel()
		work.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
				for range viewer.Client().Watch(ctx, "/consumers/crawl/", clientv3.WithPrefix(), clientv3.WithRev(1)) {
				}
			}
		})
		return count()
	}
	var alone, watched float64
	for b.Loop() {
		alone += count()
		watched += countWatched()
		watched += countWatched()
		alone += count()
	}
	b.ReportMetric(watched/alone, "watched/alone")
	b.ReportMetric(alone/float64(2*b.N)/turn.Seconds(), "commits/s")
}

func TestRevocationEndsCommandsWithoutAGroup(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	mustCall(t, 0, "topics create orders"+n.admin)
	mustCall(t, 0, "profiles create ann --viewer --dir "+n.dir)
	n.addWorker(t, "crawler", "crawl", "orders")
	mustCall(t, 0, "acls create --operation write --user crawler --topic orders"+n.admin)
	n.awaitRights(t, "crawler")
	ctx, cancel := context.WithTimeout(t.Context(), wait.Patience)
	var commands sync.WaitGroup
	defer cancel()
	defer commands.Wait()
	start := func(line string, stdin io.Reader) *locked.Buffer {
		out := new(locked.Buffer)
		commands.Go(func() {
			status := app.Run(ctx, strings.Fields("muster "+line), stdin, out, out)
			if status != 1 || !out.Contains("has been revoked") || ctx.Err() != nil {
				t.Errorf("%s: status %d, context %v: %s", line, status, ctx.Err(), out)
			}
		})
		return out
	}
	input, typed := io.Pipe()
	t.Cleanup(func() { typed.Close() })
	start("produce orders"+n.as("crawler"), io.MultiReader(strings.NewReader("first\n"), input))
	for _, line := range []string{"orders" + n.as("crawler"), "--include ord.*" + n.as("crawler"), "orders" + n.as("ann")} {
		out := start("consume --from-beginning "+line, strings.NewReader(""))
		wait.Until(t, line+" has read a record", func() bool { return out.Contains("first\n") })
	}
	mustCall(t, 0, "profiles revoke ann"+n.admin)
	mustCall(t, 0, "users delete crawler"+n.admin)
}
