package consumer

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets"
)

func inEpoch(offset int64, epoch int32) []byte {
	return sealBatch(kmsg.RecordBatch{FirstOffset: offset, PartitionLeaderEpoch: epoch, NumRecords: 1, Records: appendRecord(nil, kmsg.Record{})})
}

func TestCommitHasTheEpochOfTheRecordBeforeItsOffset(t *testing.T) {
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

// Compaction has removed the first record of an epoch, so the epoch before ends below the next record.
func TestGapOfCompactionIsNoLoss(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBench(t, time.Hour, func(_ context.Context, r *Record) error {
			if r.Offset == 2 {
				return errors.New("refused")
			}
			return nil
		}, nil)
		defer b.close()
		b.d.c.cfg.Retry = true
		o := b.own(0, 0)
		o.starts <- startAt{from: 0}
		b.push(o, inEpoch(0, 0), inEpoch(2, 1))
		time.Sleep(time.Minute)
		synctest.Wait()
		if s := b.d.fetch.want[o.number()]; s.offset != 2 || s.epoch != 1 {
			t.Errorf("the retry fetches offset %d in epoch %d, want 2 in 1", s.offset, s.epoch)
		}
		if got := o.epochBefore(2); got != offsets.EpochOf(1) {
			t.Errorf("offset 2 would be committed with epoch %d", got.Number())
		}
	})
}

// Without an epoch, the offset that is committed after a loss would hide the next loss.
func TestLossBeforeTheStartLeavesAnEpoch(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBench(t, time.Hour, func(context.Context, *Record) error { return nil }, nil)
		defer b.close()
		o := b.startAt(0, 10)
		b.d.fetch.goBack(b.d.fetch.want[o.number()], &kgo.ErrDataLoss{ConsumedTo: 10, ResetTo: 4, ResetToEpoch: 2})
		if next, epoch, _ := o.nextSince(offsets.None); next != 4 || epoch != offsets.EpochOf(2) {
			t.Errorf("would commit offset %d with epoch %d", next, epoch.Number())
		}
	})
}
