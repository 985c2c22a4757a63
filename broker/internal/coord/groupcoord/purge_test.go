package groupcoord

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets"
)

type unwritable struct {
	partition.Partition
	mended *atomic.Bool
}

func (u unwritable) Append(batch []byte) (partition.Appended, error) {
	if u.mended.Load() {
		return u.Partition.Append(batch)
	}
	return partition.Appended{}, errors.New("broken disk")
}

func TestFailedPurgeIsALastingFailure(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := race(t)
		if err := r.commits("", 10, offsets.Fence{}); err != nil {
			t.Fatal(err)
		}
		var mended atomic.Bool
		r.runtime.Resign(0)
		r.runtime.Lead(0, unwritable{r.host.Term(0).Log, &mended})
		r.loaded()
		r.topic("t", 3)
		time.Sleep(2 * retrylog.Limit)
		failures := r.opts.Failures.Lasting(time.Now())
		if len(failures) != 1 || !strings.Contains(failures[0].String(), "deleted topic t ") || !strings.Contains(failures[0].String(), "broken disk") {
			t.Errorf("the failures are %v", failures)
		}
		mended.Store(true)
		time.Sleep(2 * purgeRetry)
		if failures := r.opts.Failures.Lasting(time.Now()); len(failures) > 0 {
			t.Errorf("the failures are still %v", failures)
		}
	})
}
