package txncoord

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

type deafShards struct{ Shards }

func (deafShards) PostTransaction(int32, func(*txn.Machine, time.Time) coordinator.Result) {}

func TestMarkersThatKeepFailingAreReported(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		failures := retrylog.NewTracker(slog.New(slog.DiscardHandler))
		d := &delivery{c: &Coordinator{opts: Options{Shards: deafShards{}, Failures: failures}, warnings: rate.NewLimiter(0, 0)}}
		list := []txn.Partition{{Topic: "cut"}, {Topic: "down"}}
		for range 2 {
			d.report(list, []error{errors.New("connection refused"), errDaemonDown})
			time.Sleep(retrylog.Limit)
		}
		if got := failures.Lasting(time.Now()); len(got) != 1 || !strings.Contains(got[0].String(), "topic cut keeps failing: connection refused") {
			t.Errorf("reported: %v", got)
		}
		d.report(list, []error{nil, nil})
		if got := failures.Lasting(time.Now()); len(got) > 0 {
			t.Errorf("after a success: %v", got)
		}
	})
}
