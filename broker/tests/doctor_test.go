//go:build integration

package tests

import (
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets/groupapi"
)

func TestDoctorFindsUnusableLogs(t *testing.T) {
	soak.Only(t, "waits 15 s for real timers")
	t.Parallel()
	cfg := few(t)
	var broken atomic.Bool
	cfg.FS = &storage.FaultFS{FS: storage.OS{}, Before: func(op storage.Op, name string) error {
		if strings.Contains(name, "orders-1") || strings.Contains(name, "__consumer_offsets-") {
			return syscall.EMFILE
		}
		if broken.Load() && op == storage.OpWrite && strings.Contains(name, "orders-0") {
			return syscall.EIO
		}
		return nil
	}}
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	create(t, st, "orders", 3, cfg.ID)
	create(t, st, "__consumer_offsets", 3, cfg.ID)
	k := producer(t, d)
	produce(t, k, "orders", 0, "stored")
	broken.Store(true)
	k.Produce(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("refused")}, nil)
	doctor := doctor.Doctor{Store: st, Etcd: st, Ask: doctor.Network(groupapi.Dialer{}), Settle: time.Millisecond}
	wait.For(t, func() string {
		r, err := doctor.Examine(t.Context())
		must(t, err)
		got := fmt.Sprintln(r.Healthy)
		for _, f := range r.Findings {
			got += fmt.Sprintln(f.Code, f.What)
		}
		if got == "false\ncoordinator-offline daemon 1 cannot use the log of __consumer_offsets:0 and 2 more\n"+
			"log-offline daemon 1 cannot use the log of orders:0 and 1 more\n" {
			return ""
		}
		return got
	})
	broken.Store(false)
	produce(t, k, "orders", 0, "recovered") // a failed log would make Close fail
}
