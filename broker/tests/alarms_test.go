//go:build integration

package tests

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/daemontest"
)

func TestStartWaitsForTheEndOfAnAlarm(t *testing.T) {
	t.Parallel()
	for alarm, gauge := range map[pb.AlarmType]string{pb.AlarmType_NOSPACE: "muster_registry_full", pb.AlarmType_CORRUPT: "muster_registry_corrupt"} {
		t.Run(alarm.String(), func(t *testing.T) {
			t.Parallel()
			cfg := withHTTP(t, func(c *broker.Config) { c.HTTP = daemontest.Address(t) })
			set := func(action pb.AlarmRequest_AlarmAction) {
				conn, err := grpc.NewClient(strings.TrimPrefix(cfg.EtcdListenClient, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()))
				must(t, err)
				defer conn.Close()
				_, err = pb.NewMaintenanceClient(conn).Alarm(t.Context(), &pb.AlarmRequest{Action: action, Alarm: alarm})
				must(t, err)
			}
			d := daemontest.Start(t, cfg)
			set(pb.AlarmRequest_ACTIVATE)
			probed(t, cfg.HTTP, "/readyz", http.StatusServiceUnavailable, alarm.String())
			must(t, d.Close())

			waiting, wait := context.WithCancelCause(t.Context())
			cfg.Waiting = wait
			var starting sync.WaitGroup
			starting.Go(func() {
				d, err := broker.Start(t.Context(), cfg)
				if wait(err); err == nil {
					<-t.Context().Done()
					err = d.Close()
				}
				if err != nil {
					t.Error(err)
				}
			})
			t.Cleanup(starting.Wait)
			<-waiting.Done()
			probed(t, cfg.HTTP, "/readyz", http.StatusServiceUnavailable, alarm.String())
			probed(t, cfg.HTTP, "/healthz", http.StatusOK, "healthy")
			showing(t, cfg.HTTP, map[string]float64{gauge: 1})
			set(pb.AlarmRequest_DEACTIVATE)
			probed(t, cfg.HTTP, "/readyz", http.StatusOK, "ready")
		})
	}
}

func TestNotReadyWhileGroupsCannotCommit(t *testing.T) {
	t.Parallel()
	var disk badDisk
	disk.set(storage.OpCreate, "__consumer_offsets", syscall.EMFILE)
	d := daemontest.Start(t, withHTTP(t, func(c *broker.Config) { c.FS, c.OffsetsTopicPartitions = disk.fs(), 1 }))
	dial(t, d).ask(&kmsg.FindCoordinatorRequest{CoordinatorKey: "g"})
	probed(t, d.HTTPAddress(), "/readyz", http.StatusServiceUnavailable, "offsets: groups cannot commit to __consumer_offsets:0")
	disk.set("", "", nil)
	probed(t, d.HTTPAddress(), "/readyz", http.StatusOK, "ready")
}
