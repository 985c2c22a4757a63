package holds

import (
	"context"
	"log/slog"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/kafka/private"
)

func TestMarkCarriesTheEpochOnceAllDaemonsReadIt(t *testing.T) {
	log, misreaders := slog.New(slog.DiscardHandler), daemons.Misreaders{Epoch: []int32{2}}
	h := &Holds{opts: Options{
		Kafka:      upstream.New(upstream.Options{Metrics: prometheus.NewRegistry(), Logger: log}),
		Misreaders: func(context.Context) (daemons.Misreaders, error) { return misreaders, nil },
		Logger:     log,
	}}
	// Kafka stores no epoch for a lasting commit.
	want := func(metadata string, epoch int32, mark string, read int32) {
		t.Helper()
		req := h.withMarks(kmsg.OffsetCommitRequest{Topics: []kmsg.OffsetCommitRequestTopic{{
			Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 50, LeaderEpoch: epoch, Metadata: &metadata}}}}})
		stored := *req.Topics[0].Partitions[0].Metadata
		if o := h.readMark(Offset{Offset: 50, Epoch: -1, Metadata: stored}); stored != private.EncodeMark(mark) || o.Epoch != read || !o.Lasting || o.Metadata != "" {
			t.Errorf("epoch %d with %q is stored as %q, and read as %+v", epoch, metadata, private.DecodeMark(stored), o)
		}
	}
	h.ChooseMarks(t.Context())
	want("", 3, "muster:50", -1)

	misreaders.Epoch = nil
	h.ChooseMarks(t.Context())
	want("", 0, "muster:50@0", 0)
	want("", -1, "muster:50", -1)
	want(private.EncodeMark(private.EpochMark(50, 9)), -1, "muster:50", -1) // an import from another Kafka
}
