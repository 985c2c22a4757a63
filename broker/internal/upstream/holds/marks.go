package holds

import (
	"context"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/private"
)

// A daemon reads both forms of a mark; see package private. It writes the plain form while the cluster has
// a daemon that would take an encoded copy for a commit. Once it has begun to encode marks it does not go
// back, because Kafka has such marks by then. In the same way it puts leader epochs into marks only once
// no daemon would take such an offset for one that expires, and likewise the ids of topics.

// upgradePause is how often a daemon that writes plain marks looks whether the others have been upgraded.
const upgradePause = time.Second

// EncodesMarks reports whether all daemons are known to read encoded marks, so that this one writes them.
func (h *Holds) EncodesMarks() bool { return h.encodes.Load() }

// ChooseMarks looks whether this daemon may encode marks. Call it after the daemon has enrolled, and before
// it serves clients. If the answer is no, Run keeps looking.
func (h *Holds) ChooseMarks(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, h.opts.Timeout)
	defer cancel()
	earlier, err := h.opts.Misreaders(ctx)
	h.opts.Kafka.NoteAttempt(retrylog.Work("checking whether all daemons read encoded marks"), err)
	if err != nil {
		return
	}
	if len(earlier.Encoded) > 0 {
		h.plainNotice.Do(func() {
			h.opts.Logger.Info("offsets in Kafka get plain marks until these daemons are upgraded or forgotten; Kafka Streams up to 3.1 fails on such marks",
				"daemons", safetext.Ranges(earlier.Encoded))
		})
		return
	}
	h.encodes.Store(true)
	if len(earlier.Epoch) > 0 {
		h.epochNotice.Do(func() {
			h.opts.Logger.Info("Muster's consumers store no leader epochs in Kafka until these daemons are upgraded or forgotten",
				"daemons", safetext.Ranges(earlier.Epoch))
		})
		return
	}
	h.marksEpochs.Store(true)
	if len(earlier.Topic) == 0 {
		h.marksTopics.Store(true)
	}
}

func (h *Holds) awaitUpgrade(ctx context.Context) {
	for !h.marksTopics.Load() && pause.Sleep(ctx, upgradePause) {
		h.ChooseMarks(ctx)
	}
}

// inCurrentForm returns a plain mark in the form that this daemon writes.
func (h *Holds) inCurrentForm(plain string) string {
	if h.EncodesMarks() {
		return private.EncodeMark(plain)
	}
	return plain
}

// CopyMark returns the metadata of a copy of an offset.
func (h *Holds) CopyMark(offset int64) string {
	return h.inCurrentForm(private.CopyMark(h.opts.ClusterID(), offset))
}

// withMarks returns a copy of a request in which each offset has metadata.
func (h *Holds) withMarks(req kmsg.OffsetCommitRequest, routes *upstream.Routes) *kmsg.OffsetCommitRequest {
	req.Topics = slices.Clone(req.Topics)
	for i := range req.Topics {
		var topicID uuid.UUID
		if t := routes.Topics[req.Topics[i].Topic]; t != nil && h.marksTopics.Load() {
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

// markOf returns the metadata that Kafka gets for a lasting commit. topicID is zero unless marks may name it.
func (h *Holds) markOf(p kmsg.OffsetCommitRequestTopicPartition, topicID uuid.UUID) string {
	// An import from Kafka brings a mark along as metadata, and the epoch in it may be another log's.
	plain, _, imported := private.CutEpoch(*p.Metadata)
	lastingMark := private.LastingMark(p.Offset)
	wantsMark := *p.Metadata == "" || *p.Metadata == lastingMark || imported && plain == lastingMark
	hasEpoch := p.LeaderEpoch >= 0 && h.marksEpochs.Load()
	switch {
	case wantsMark && hasEpoch:
		return h.inCurrentForm(private.EpochMark(p.Offset, p.LeaderEpoch, topicID))
	case wantsMark:
		return h.inCurrentForm(lastingMark)
	case hasEpoch && topicID != uuid.Nil && h.isCopy(Offset{Offset: p.Offset, Metadata: plain}):
		return h.inCurrentForm(private.AddEpoch(plain, p.LeaderEpoch, topicID))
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
	// The mark of another cluster's copy stays as it is, because that cluster may have an earlier release.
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
