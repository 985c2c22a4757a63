package holds

import (
	"testing"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

func TestMarkNamesTheTopic(t *testing.T) {
	h := new(Holds)
	id := uuid.UUID{1}
	routes := routesOf(id, 5)
	// Kafka stores no epoch for a lasting commit.
	want := func(metadata string, epoch int32, mark string, read int32) {
		t.Helper()
		req := h.withMarks(kmsg.OffsetCommitRequest{Topics: []kmsg.OffsetCommitRequestTopic{{
			Topic:      "t",
			Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 50, LeaderEpoch: epoch, Metadata: &metadata}}}}}, routes)
		stored := *req.Topics[0].Partitions[0].Metadata
		if o := h.readMark(markedOffset(id, stored), routes); stored != private.EncodeMark(mark) || o.Epoch != read || !o.Lasting || o.Metadata != "" {
			t.Errorf("epoch %d with %q is stored as %q, and read as %+v", epoch, metadata, private.DecodeMark(stored), o)
		}
	}
	want("", -1, "muster:50", -1)
	want(private.EncodeMark(private.EpochMark(50, 9, uuid.Nil)), -1, "muster:50", -1) // an import from another Kafka
	want("", 3, private.EpochMark(50, 3, id), 3)
	want(private.EncodeMark(private.EpochMark(50, 9, uuid.UUID{2})), -1, "muster:50", -1)

	routes = routesOf(uuid.Nil, 5) // a Kafka without ids of topics
	want("", 0, "muster:50@0", 0)
}

func routesOf(id uuid.UUID, leaderEpoch int32) *upstream.Routes {
	topic := &upstream.Topic{Name: "t", ID: id, Partitions: []upstream.Route{{Leader: 1, Epoch: leaderEpoch}}}
	return &upstream.Routes{Brokers: map[int32]string{1: "kafka:9092"}, Topics: map[string]*upstream.Topic{"t": topic}}
}

func markedOffset(id uuid.UUID, metadata string) Offset {
	return Offset{TopicPartition: registry.TopicPartition{Topic: "t"}, TopicID: id, Offset: 50, Epoch: -1, Metadata: metadata}
}

// A mirror drops the epoch of a group's offset, but keeps the metadata.
func TestMirroredMarkGivesNoEpoch(t *testing.T) {
	source, mirror := uuid.UUID{1}, uuid.UUID{2}
	for mark, mirrorEpoch := range map[string]int32{
		private.EpochMark(50, 0, source):   2,
		private.EpochMark(50, 2, source):   0,
		private.EpochMark(50, 2, uuid.Nil): 0,
	} {
		o := new(Holds).readMark(markedOffset(mirror, private.EncodeMark(mark)), routesOf(mirror, mirrorEpoch))
		if o.Epoch != -1 || !o.Lasting || o.Metadata != "" {
			t.Errorf("%s is read as %+v", mark, o)
		}
	}
}

func TestCopyCarriesTheEpochOnceAllDaemonsReadIt(t *testing.T) {
	h, id := &Holds{opts: Options{ClusterID: func() string { return "c" }}}, uuid.UUID{1}
	for topicID, want := range map[uuid.UUID]int32{uuid.Nil: -1, id: 3} {
		stored := h.markOf(kmsg.OffsetCommitRequestTopicPartition{Offset: 50, LeaderEpoch: 3, Metadata: new(h.CopyMark(50))}, topicID)
		o := h.readMark(markedOffset(id, stored), routesOf(id, 5))
		if !o.Copy || !o.Lasting || o.PlainMark || o.Epoch != want || want < 0 && stored != h.CopyMark(50) {
			t.Errorf("the copy is stored as %q, and read as %+v", private.DecodeMark(stored), o)
		}
	}
}
