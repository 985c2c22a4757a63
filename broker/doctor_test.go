package broker_test

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/storage"
	"github.com/muster-io/muster/inspect"
)

func TestDoctorFindsLogsThatCannotBeOpened(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	cfg.FS = &storage.FaultFS{FS: storage.OS{}, Before: func(_ storage.Op, name string) error {
		if strings.Contains(name, "orders-1") || strings.Contains(name, "__consumer_offsets-") {
			return syscall.EMFILE
		}
		return nil
	}}
	st := openStore(t, start(t, cfg))
	create(t, st, "orders", 2, cfg.ID)
	create(t, st, "__consumer_offsets", 3, cfg.ID)
	doctor := inspect.Doctor{Store: st, Ask: inspect.Network, Settle: time.Millisecond}
	eventually(t, func() string {
		r, err := doctor.Examine(t.Context())
		must(t, err)
		got := fmt.Sprintln(r.Healthy)
		for _, f := range r.Findings {
			got += fmt.Sprintln(f.Code, f.What)
		}
		if got == "false\ncoordinator-offline broker 1 cannot use the log of __consumer_offsets/0 and 2 more\n"+
			"log-offline broker 1 cannot use the log of orders/1\n" {
			return ""
		}
		return got
	})
}
