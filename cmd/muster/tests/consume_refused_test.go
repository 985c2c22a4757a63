//go:build integration

package tests

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
	"github.com/muster-io/muster/registry/registrytest"
)

// TestOneKindOfMembers follows a group's name from a Kafka client, through a restart of the
// daemon, to a registry member.
func TestOneKindOfMembers(t *testing.T) {
	parallel(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	st, shop, stale := registrytest.Start(t), registry.Root("").Group("shop"), registry.Root("").Group("stale")
	cfg := daemontest.Defaults(func(c *broker.Config) {
		c.DataDir = t.TempDir()
		c.Listen = daemontest.Address(t)
		c.SessionTimeout = registry.MaxTTL
		c.Etcd = etcdclient.Options{Endpoints: []string{st.Endpoint}}
		c.OffsetsTopicPartitions = 2
		c.GroupInitialRebalanceDelay = 0
	})
	d := daemontest.Start(t, cfg)
	defer d.Close()
	cl, err := kgo.NewClient(kgo.SeedBrokers(d.Address()), kgo.ClientID("billing"))
	check(err)
	defer cl.Close()
	check(joinShop(ctx, cl))

	commands := [][]string{{"consume"}}
	if runtime.GOOS == "linux" {
		commands = append(commands, []string{"run", "--", "true"})
	}
	refused := func(command []string) string {
		status, stdout, stderr := spawn(t, "", slices.Concat(command[:1], []string{"-G", "shop", "-t", "t", "--etcd-endpoints", st.Endpoint}, command[1:])...)
		if status != 1 || stdout != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, "members of Kafka's group protocol") || ctx.Err() != nil {
			t.Fatalf("%s: status %d, stdout %q, stderr %q", command[0], status, stdout, stderr)
		}
		return stderr
	}
	for _, command := range commands {
		for !strings.Contains(refused(command), "(billing on 127.0.0.1); stop them") {
			t.Log("the coordinator was slow")
		}
	}
	check(d.Close())
	refused(commands[0])

	// A kill can leave a key without members, and a restore leaves members without a key.
	_, err = st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(stale.Protocol(), nil, 0), registry.Delete(shop.Protocol())}})
	check(err)
	restarted := daemontest.Start(t, cfg)
	defer restarted.Close()
	check(awaitProtocolKey(ctx, st, stale, false))
	check(awaitProtocolKey(ctx, st, shop, true))

	_, err = cl.Request(ctx, &kmsg.LeaveGroupRequest{Group: "shop", Members: []kmsg.LeaveGroupRequestMember{{InstanceID: new("i")}}})
	check(err)
	check(awaitProtocolKey(ctx, st, shop, false))
	_, err = registry.Register(ctx, st, keptAliveFor(t, st, registry.MaxTTL), shop.ID("m"), nil)
	check(err)
	if err := joinShop(ctx, cl); !errors.Is(err, kerr.InconsistentGroupProtocol) {
		t.Errorf("join beside a registry member: %v", err)
	}
}

// joinShop joins group shop as the static member i, which needs no heartbeats during a test.
func joinShop(ctx context.Context, cl *kgo.Client) error {
	join, err := (&kmsg.JoinGroupRequest{Group: "shop", InstanceID: new("i"), SessionTimeoutMillis: 300_000, RebalanceTimeoutMillis: 300_000,
		ProtocolType: "test", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "p"}}}).RequestWith(ctx, cl)
	if err != nil {
		return err
	}
	if err := kerr.ErrorForCode(join.ErrorCode); err != nil {
		return err
	}
	synced, err := (&kmsg.SyncGroupRequest{Group: "shop", Generation: join.Generation, MemberID: join.MemberID, InstanceID: new("i"),
		ProtocolType: join.ProtocolType, Protocol: join.Protocol}).RequestWith(ctx, cl)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(synced.ErrorCode)
}

func awaitProtocolKey(ctx context.Context, st registry.Store, g registry.GroupPaths, present bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for res := range st.WatchKey(ctx, g.Protocol(), 1) {
		if n := len(res.Events); res.Err != nil || n > 0 && res.Events[n-1].Deleted != present {
			return res.Err
		}
	}
	return ctx.Err()
}
