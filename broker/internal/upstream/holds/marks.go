package holds

import (
	"slices"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/kafka/private"
)

// A daemon reads both forms of a mark, and writes the encoded one; see package private.

// CopyMark returns the metadata of a copy of an offset.
func (h *Holds) CopyMark(offset int64) string {
	return private.EncodeMark(private.CopyMark(h.opts.ClusterID(), offset))
}

// withMarks returns a copy of a request in which each offset has metadata.
func (h *Holds) withMarks(req kmsg.OffsetCommitRequest, routes *upstream.Routes) *kmsg.OffsetCommitRequest {
	req.Topics = slices.Clone(req.Topics)
	for i := range req.Topics {
		var topicID uuid.UUID
		if t := routes.Topics[req.Topics[i].Topic]; t != nil {
			topicID = t.ID
		}
		partitions := slices.Clone(req.Topics[i].Partitions)
		for j, p := range partitions {
			partitions[j].Metadata = new(h.markOf(p, topicID))
		}
		req.Topics[i].Partitions = partitions
	}
	return &req
}

// markOf returns the metadata that Kafka gets for a lasting commit. topicID is zero if the topic's id is unknown.
func (h *Holds) markOf(p kmsg.OffsetCommitRequestTopicPartition, topicID uuid.UUID) string {
	// An import from Kafka brings a mark along as metadata, and the epoch in it may be another log's.
	plain, _, imported := private.CutEpoch(*p.Metadata)
	lastingMark := private.LastingMark(p.Offset)
	wantsMark := *p.Metadata == "" || *p.Metadata == lastingMark || imported && plain == lastingMark
	hasEpoch := p.LeaderEpoch >= 0
	switch {
	case wantsMark && hasEpoch:
		return private.EncodeMark(private.EpochMark(p.Offset, p.LeaderEpoch, topicID))
	case wantsMark:
		return private.EncodeMark(lastingMark)
	case hasEpoch && topicID != uuid.Nil && h.isCopy(Offset{Offset: p.Offset, Metadata: plain}):
		return private.EncodeMark(private.AddEpoch(plain, p.LeaderEpoch, topicID))
	}
	return *p.Metadata
}

func (h *Holds) isCopy(o Offset) bool {
	plain, _, _ := private.CutEpoch(o.Metadata)
	return private.IsCopy(plain, o.Offset) && plain == private.CopyMark(h.opts.ClusterID(), o.Offset)
}

// readMark turns the mark of an offset from Kafka into its fields.
func (h *Holds) readMark(o Offset, routes *upstream.Routes) Offset {
	plain, _, _ := private.CutEpoch(o.Metadata)
	marked, epochMark := private.ParseEpochMark(o.Metadata, o.Offset)
	if epochMark && o.Epoch < 0 {
		leaderEpoch := int32(-1)
		if route, err := routes.Route(o.Topic, o.TopicID, o.Number); err == nil {
			leaderEpoch = route.Epoch
		}
		o.Epoch = marked.In(o.TopicID, leaderEpoch)
	}
	lastingMark := plain == private.LastingMark(o.Offset)
	o.Copy = h.isCopy(o)
	o.Lasting = lastingMark || private.IsCopy(plain, o.Offset)
	// The mark of another cluster's copy stays as it is, because only that cluster writes its copies.
	o.PlainMark = (o.Copy || lastingMark) && private.DecodeMark(o.Metadata) == o.Metadata
	if lastingMark {
		o.Metadata = ""
	}
	return o
}

// Renewal returns the commit that replaces the plain mark of o, and changes nothing else. The holder refuses
// that commit with ErrChanged if a client has committed since o was read, even the same offset.
func Renewal(o Offset) Offset {
	renewal := Offset{
		TopicPartition: o.TopicPartition,
		Offset:         o.Offset,
		Epoch:          -1,
		Lasting:        true,
		Copy:           o.Copy,
		Expects:        true,
		Expected:       storedOf(o).offset,
	}
	if !o.Copy {
		renewal.Metadata = private.EncodeMark(private.LastingMark(o.Offset))
	}
	return renewal
}

// renewsLastingMark reports whether o is the Renewal of an offset that is no copy. Any other commit
// leaves it to the holder to add that mark.
func (o Offset) renewsLastingMark() bool {
	return o.Expects && o.Expected == o.Offset && o.Metadata == private.EncodeMark(private.LastingMark(o.Offset))
}
