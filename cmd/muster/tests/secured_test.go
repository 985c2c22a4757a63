//go:build integration

package tests

import (
	"bufio"
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/page"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

const aclDenials = "muster_acl_denials_total"

// The clusters have no user and no ACL, so only the cluster key opens them.
func TestOwnProcessesOnASecuredCluster(t *testing.T) {
	soak.Only(t, "runs every command on two clusters of three daemons")
	parallel(t)
	for _, name := range []string{"own logs", "kafka"} {
		t.Run(name, func(t *testing.T) {
			var kafka []string
			if name == "kafka" {
				kafka = upstreamtest.Kafka(t).ListenAddrs()
			}
			log := &locked.Buffer{}
			c := startTrio(t, func(cfg *broker.Config) {
				cfg.ACLs, cfg.Kafka, cfg.Logger = "enforce", kafka, slog.New(slog.NewTextHandler(log, nil))
			})
			c.useSecured()
			wantNoDeath(t, log)
			if n, _ := c.metric(aclDenials); n > 0 {
				t.Errorf("%d denials:\n%s", n, log)
			}
			err := upstreamtest.Client(t, []string{c.daemons[0].Address()}).ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr()
			if n, _ := c.metric(aclDenials); err == nil || n == 0 {
				t.Errorf("a stranger gets error %v, and counts as %d denials", err, n)
			}
		})
	}
}

func (c *trio) useSecured() {
	store := c.daemons[0].Registry()
	out, _ := c.consume("shop")
	alone := c.consumeAlone()
	awaitRecords := func() {
		lines := c.produce()
		c.awaitText(out, lines...)
		c.awaitText(alone, lines...)
	}
	awaitRecords()
	c.migrateOld()
	c.forwardCommits(1)
	c.want(0, "offsets migrate shop", "dual")
	for i, changeKey := range []func(){
		func() { c.want(0, "registry rotate-key") },
		func() { del(c.t, store, access.KeyPath("")) },
	} {
		changeKey()
		awaitRecords()
		c.awaitCommits("shop", c.written)
		c.forwardCommits(2 + i)
	}
	c.awaitLag("old", c.written-9)

	c.want(0, "consume orders --tail 1 -e", "record-")

	// A Kafka client makes the group a mixed one.
	assigned := &locked.Buffer{}
	k, err := groupapi.NewDialer(store, "").NewClient([]string{c.daemons[0].Address()}, kgo.ClientID("modern"), kgo.ConsumerGroup("shop"),
		kgo.ConsumeTopics("orders"), kgo.Balancers(kgo.RangeBalancer()), kgo.HeartbeatInterval(100*time.Millisecond),
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, share map[string][]int32) {
			if len(share["orders"]) > 0 {
				assigned.Write([]byte("orders"))
			}
		}))
	if err != nil {
		c.t.Fatal(err)
	}
	defer k.Close()
	c.awaitText(assigned, "orders")
	worker, _, _ := c.start("run", "-g", "jobs", "-t", "orders", "--", "sh", "-c", "echo working; exec sleep 600")
	c.awaitText(worker, "working")
	for args, text := range map[string]string{
		"groups list": "mixed", "groups describe shop": "modern", "groups verify shop": "successful", "offsets lag old": "21", "offsets show old": "orders",
		"offsets migrate status old": "dual", "topics describe orders": "orders", "brokers list": "yes", "brokers clients": "modern",
	} {
		c.await(args, text)
	}
	c.awaitFindings(doctor.CodeRegistryOpen, doctor.CodeGroupInBothStores, doctor.CodeGroupInBothStores)
	c.awaitPage("/events?view=cluster", `, 1 finding"`) // as in muster status, a migration is no finding
	c.awaitPage("/events?view=cluster", `"name":"registry-open"`)
	c.awaitPage("/events?group=shop", "modern")
	c.want(0, "offsets migrate advance old")
	c.want(0, "offsets reset old --to-latest --execute")
	c.awaitCommits("old", c.written)
}

// awaitPage reads a stream of the web page until it has text.
func (c *trio) awaitPage(path, text string) {
	c.t.Helper()
	d, web := c.daemons[0], page.New()
	web.Start(page.Sources{Observer: d.Observer(), Store: d.Registry(), Dialer: d.Dialer(), Etcd: d.Registry()})
	server := httptest.NewServer(web)
	defer server.Close()
	defer web.Close()
	res, err := (&http.Client{Timeout: upstreamtest.Patience}).Get(server.URL + path)
	if err != nil {
		c.t.Fatal(err)
	}
	defer res.Body.Close()
	for lines, got := bufio.NewScanner(res.Body), ""; !strings.Contains(got, text); got += lines.Text() {
		if !lines.Scan() {
			c.t.Fatalf("%s has no %s: %s", path, text, got)
		}
	}
}

func TestRollingRestartTurnsACLsOnAndOff(t *testing.T) {
	parallel(t)
	c := startTrio(t, func(*broker.Config) {})
	out, _ := c.consume("shop")
	c.awaitText(out, c.produce()...)
	c.want(0, "offsets migrate shop", "dual")
	c.migrateOld()
	for _, mode := range []string{"enforce", "off"} {
		c.want(0, "acls lower-mode")
		for i, d := range c.daemons[:soak.Choose(2, 3)] {
			d.Stop()
			d.Config.ACLs = mode
			c.daemons[i] = upstreamtest.Start(t, d.Config)
			c.awaitText(out, c.produce()...)
			c.awaitCommits("shop", c.written)
			c.forwardCommits(c.written / 10)
		}
	}
}

// keyless returns the flags of an etcd user who may do everything but read /coordination/.
func (g *guarded) keyless() []string {
	must := func(_ any, err error) {
		if err != nil {
			g.t.Fatal(err)
		}
	}
	ctx := g.t.Context()
	st, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{g.endpoint}, User: "root", Password: "root"})
	must(nil, err)
	defer st.Close()
	c, readWrite := st.Client(), clientv3.PermissionType(clientv3.PermReadWrite)
	must(c.RoleAdd(ctx, "carol"))
	must(c.RoleGrantPermission(ctx, "carol", "/kc/prod/", "/kc/prod/coordination/", readWrite))
	must(c.RoleGrantPermission(ctx, "carol", "/kc/prod/coordination0", "/kc/prod0", readWrite))
	must(c.UserAdd(ctx, "carol", "carol's"))
	must(c.UserGrantRole(ctx, "carol", "carol"))
	write(g.t, filepath.Join(g.dir, "carol"), "carol's\n")
	return g.as("carol", "")[1:]
}

func TestProcessWithoutTheKey(t *testing.T) {
	parallel(t)
	g := newGuarded(t)
	carol, alice := g.keyless(), g.as("alice", "")[1:]
	upstreamtest.Start(t, daemontest.Defaults(func(c *broker.Config) {
		c.DataDir = t.TempDir()
		c.Listen = "127.0.0.1:0"
		c.ACLs = "enforce"
		c.SessionTimeout = registry.MaxTTL
		c.Root = "/kc/prod"
		c.OffsetsTopicPartitions = 1
		c.Etcd = etcdclient.Options{Endpoints: []string{g.endpoint}, User: "alice", Password: "alice's"}
	}))
	does := func(user []string, want int, command string, parts ...string) {
		t.Helper()
		status, out, stderr := spawn(t, "first\nsecond\n", append(strings.Fields(command), user...)...)
		if status != want {
			t.Errorf("%s: status %d, want %d: %s%s", command, status, want, out, stderr)
		}
		says(t, out+stderr, parts...)
	}
	does(alice, 0, "topics create orders --partitions 1")
	does(alice, 0, "produce orders")
	does(alice, 0, "offsets reset shop --topic orders --to-earliest --store topic --execute")
	does(alice, 0, "users create local --network 127.0.0.0/8")
	does(carol, 1, "produce orders", "AUTHORIZATION_FAILED", kafkaclient.WithoutKey)
	does(carol, 1, "offsets export shop --store topic", "GROUP_AUTHORIZATION_FAILED", kafkaclient.WithoutKey)
	does(carol, 1, "brokers clients", kafkaclient.WithoutKey)

	// If the consumer took a refusal for a missing offset, it would start at the log's end.
	f := &front{t: t, etcd: g.endpoint}
	out, log, _ := f.start(append(strings.Fields(`consume -g shop -t orders --format %s\n`), carol[2:]...)...)
	f.awaitText(log, "GROUP_AUTHORIZATION_FAILED", kafkaclient.WithoutKey)
	alone, aloneLog, _ := f.start(append(strings.Fields(`consume -t orders --from-beginning --format %s\n`), carol[2:]...)...)
	f.awaitText(aloneLog, "TOPIC_AUTHORIZATION_FAILED", kafkaclient.WithoutKey)
	does(alice, 0, "acls create --user local --operation read --group shop")
	f.awaitText(log, "TOPIC_AUTHORIZATION_FAILED")
	does(alice, 0, "acls create --user local --operation describe --topic orders")
	f.awaitText(log, "fetch failed")
	does(alice, 0, "acls create --user local --operation read --topic orders")
	f.awaitText(out, "first\nsecond\n")
	f.awaitText(alone, "first\nsecond\n")
}
