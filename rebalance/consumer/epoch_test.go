package consumer

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets"
)

func TestCommitHasTheEpochOfTheRecordBeforeItsOffset(t *testing.T) {
	inEpoch := func(offset int64, epoch int32) []byte {
		return sealBatch(kmsg.RecordBatch{FirstOffset: offset, PartitionLeaderEpoch: epoch, NumRecords: 1, Records: appendRecord(nil, kmsg.Record{})})
	}
	bubble.Test(t, func(t *testing.T) {
		held := make(chan func(error), 3)
		b := newBench(t, time.Hour, func(_ context.Context, r *Record) error {
			held <- r.Hold()
			return nil
		}, nil)
		defer b.close()
		o := b.own(0, 0)
		want := func(offset int64, epoch int32) {
			t.Helper()
			synctest.Wait()
			if next, got, _ := o.nextSince(offsets.None); next != offset || got.Number() != epoch {
				t.Errorf("would commit offset %d with epoch %d, want %d with %d", next, got.Number(), offset, epoch)
			}
		}
		o.starts <- startAt{from: 10, after: offsets.EpochOf(0)}
		b.push(o, inEpoch(10, 2), inEpoch(11, 5), inEpoch(12, -1))
		want(10, 0)
		for i, epoch := range []int32{2, 5, -1} {
			(<-held)(nil)
			want(11+int64(i), epoch)
		}
		if early, unread := o.epochBefore(11), o.epochBefore(14); early != offsets.EpochOf(2) || unread != (offsets.Epoch{}) {
			t.Errorf("the application's commits have the epochs %d and %d", early.Number(), unread.Number())
		}
		b.reportLoss(o, 12)
		want(12, 5)
		b.must(b.d.seek(o, 12))
		want(12, -1)
	})
}
