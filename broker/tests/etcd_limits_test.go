//go:build integration

package tests

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

func TestStartRefusesLowLimitsOfEtcd(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.Etcd.Endpoints = []string{etcdtest.Start(t, func(c *embed.Config) { c.MaxTxnOps, c.MaxRequestBytes = 64, 1<<20 })}
	if text := startError(t, cfg); !strings.Contains(text, "--max-txn-ops=128") || !strings.Contains(text, "--max-request-bytes=1572864") {
		t.Errorf("the error names not both flags: %s", text)
	}
}

// exceedsLimits is etcd's check with --max-txn-ops=ops and --max-request-bytes=5000.
func exceedsLimits(txn *pb.TxnRequest, ops int) error {
	if ops -= max(len(txn.GetCompare()), len(txn.GetSuccess()), len(txn.GetFailure())); ops < 0 {
		return rpctypes.ErrGRPCTooManyOps
	}
	size := 0
	for _, op := range slices.Concat(txn.GetSuccess(), txn.GetFailure()) {
		if err := exceedsLimits(op.GetRequestTxn(), ops); err != nil {
			return err
		}
		if size += len(op.GetRequestPut().GetValue()); size > 5000 {
			return rpctypes.ErrGRPCRequestTooLarge
		}
	}
	return nil
}

func TestLimitsOfEtcdAreLoweredUnderADaemon(t *testing.T) {
	t.Parallel()
	var lowered atomic.Bool
	limit := func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		txn, _ := req.(*pb.TxnRequest)
		if err := exceedsLimits(txn, 16); err != nil && lowered.Load() {
			return nil, err
		}
		return handle(ctx, req)
	}
	cfg := config(t)
	cfg.OffsetMetadataMaxBytes = 8000
	cfg.Etcd.Endpoints = []string{etcdtest.Start(t, func(c *embed.Config) {
		c.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainUnaryInterceptor(limit)}
	})}
	d := daemontest.Start(t, cfg)
	st, s := openStore(t, d), dial(t, d)
	create(t, st, "t", 40, 9)
	shown(t, d, "t")
	_, err := registry.CreateTopic(t.Context(), st, "", registry.TopicSpec{Name: "__consumer_offsets", Partitions: 20, ReplicationFactor: 1,
		Config: map[string]string{registry.SettingStore: registry.StoreEtcd}}, []int32{cfg.ID})
	must(t, err)
	lowered.Store(true)

	commit := func(version int16, group string, want int16, list ...at) {
		t.Helper()
		wait.For(t, func() string {
			for name, code := range s.commit(version, group, list...) {
				if code != want {
					return fmt.Sprintf("group %s gets error %d for %s, want %d", group, code, name, want)
				}
			}
			return ""
		})
	}
	var all []at
	for p := range int32(40) {
		all = append(all, at{topic: "t", number: p, offset: 7})
	}
	commit(2, "many", 0, all...)
	commit(0, "in the registry", 0, all...)
	commit(2, "many", kerr.MessageTooLarge.Code, at{topic: "t", offset: 8, metadata: kmsg.StringPtr(strings.Repeat("x", 6000))})
	commit(2, "many", 0, at{topic: "t", offset: 9})
	if n := len(keys(t, st, "/coordination/")) + len(keys(t, st, "/consumers/")); n != 80 {
		t.Errorf("%d offsets are stored, want 80", n)
	}

	report, err := (&doctor.Doctor{Store: st, Ask: doctor.Network(groupapi.Dialer{}), Settle: time.Millisecond, Etcd: st}).Examine(t.Context())
	must(t, err)
	if report.Healthy || !slices.ContainsFunc(report.Findings, func(f doctor.Finding) bool { return strings.Contains(f.What, "--max-txn-ops=128") }) {
		t.Errorf("the doctor finds %+v", report.Findings)
	}
}
