package api

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// fetching is one Fetch on its way.
type fetching struct {
	h       *handlers
	resolve resolver
	checked uint64 // the version of the rights before any partition was added
	version int16
	parts   []fetchPart // that were looked at
	resp    *fetchResponse
	named   []int // the partitions in the response, by their place in parts

	session *fetchSession // that the request goes on with, or nil
	opens   bool          // it wants a new one
	kafka   *kafkaFetch   // nil unless the daemon is in front of Kafka

	committed          bool // the isolation level is read_committed
	minBytes, maxBytes int
	bytes              int // records in the response
	failed             bool
	full               bool // a partition has more than fits
	stuffed            bool // so does the response as a whole
	moves              bool // an empty batch is sure to move the client on
}

// fetchPart is one partition of a Fetch.
type fetchPart struct {
	fetchWant
	ref     topicRef
	out     kmsg.FetchResponseTopicPartition
	p       partition.Partition // nil once it has failed, or if it is in Kafka
	kafka   *kafkaPart          // nil once it has failed, or if it is not in Kafka
	next    int64               // offset after what is in the response
	regions []partition.Region  // the response has the records of
	bytes   int                 // of them
	empty   []byte              // the last batch without records that was passed over, or nil

	held     int64 // the high watermark at which read_committed last found nothing, or 0
	midAbort bool  // the response ends inside an aborted transaction

	grown <-chan struct{} // without a session
	of    *sessionPart    // with one
}

func (h *handlers) newFetching(r *wire.Request, req *kmsg.FetchRequest) *fetching {
	return &fetching{
		h:         h,
		resolve:   h.resolver(r),
		checked:   h.rightsOf(r).version(),
		version:   req.Version,
		resp:      &fetchResponse{FetchResponse: kmsg.NewFetchResponse()},
		committed: req.IsolationLevel == 1,
		minBytes:  int(req.MinBytes),
		maxBytes:  min(int(req.MaxBytes), h.opts.FetchMaxBytes),
	}
}

// add takes in a partition. What it has is read later.
func (f *fetching) add(want fetchWant) *fetchPart {
	f.parts = append(f.parts, fetchPart{fetchWant: want, next: want.offset})
	part := &f.parts[len(f.parts)-1]
	part.out.Default()
	part.out.Partition = want.number
	part.out.RecordBatches = []byte{} // empty, not null: as Kafka
	switch n := len(f.parts); {
	case n > 1 && f.parts[n-2].topic == want.topic && f.parts[n-2].id == want.id:
		part.ref = f.parts[n-2].ref
	case f.version >= fetchTopicID:
		part.ref = f.resolve.may.needTopic(access.Read, f.resolve.byID(want.id))
	default:
		part.ref = f.resolve.may.needTopic(access.Read, f.resolve.byName(want.topic))
	}
	if f.kafka != nil && part.ref.err == nil {
		part.ref.err = f.kafka.unfound[part.ref.name]
	}
	if f.kafka != nil && part.ref.err == nil {
		part.kafka = f.inKafka(part.ref, want.number)
	}
	if part.kafka != nil {
		return part
	}
	var err error
	if part.p, err = f.h.partition(part.ref, want.number, want.epoch); err != nil {
		f.fail(part, err)
	}
	return part
}

// failedPause is how long a fetch waits that can hope for nothing more.
const failedPause = 100 * time.Millisecond

// run reads until the response is good to go.
func (f *fetching) run(ctx context.Context, wait time.Duration, draining <-chan struct{}) error {
	if f.session != nil {
		f.readWatched(f.session)
	} else {
		for i := range f.parts {
			f.read(&f.parts[i])
		}
	}
	if wait == 0 || f.ready() || f.session == nil && len(f.parts) == 0 { // the last: a client that ends its session
		return nil
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for !f.ready() {
		reason := wokenByChannel
		if f.session != nil {
			reason = f.session.wake.await(ctx, timer.C, draining)
		} else if channels := f.watch(); len(channels) > 0 {
			reason = awaitAny(ctx, timer.C, draining, channels)
		}
		switch reason {
		case wokenByContext:
			return context.Cause(ctx)
		case wokenByTimer, wokenByDraining:
			return nil
		}
		if f.session != nil {
			f.readWatched(f.session)
		} else if !f.readGrown() && !f.ready() {
			// A partition was closed, or its disk has failed and it can only be read: the
			// client is to ask again, and not without a pause as long as that lasts.
			timer.Reset(min(wait, failedPause))
			if awaitAny(ctx, timer.C, draining, nil) == wokenByContext {
				return context.Cause(ctx)
			}
			return nil
		}
	}
	return nil
}

// ready tells whether there is no reason to wait for more.
func (f *fetching) ready() bool {
	return f.failed || f.full || f.stuffed || f.moves || f.bytes >= f.minBytes
}

// watch asks every partition to tell when it has more.
func (f *fetching) watch() []<-chan struct{} {
	channels := make([]<-chan struct{}, 0, len(f.parts))
	for i := range f.parts {
		part := &f.parts[i]
		if part.p == nil {
			continue
		}
		part.grown = part.p.Grown(part.awaited())
		channels = append(channels, part.grown)
	}
	return channels
}

// readGrown reads what has come of those watched, and tells whether anything has.
func (f *fetching) readGrown() bool {
	before, moved := f.bytes, false
	for i := range f.parts {
		if part := &f.parts[i]; part.grown != nil && isClosed(part.grown) {
			awaited := part.awaited()
			f.read(part)
			moved = moved || part.awaited() > awaited // by batches that are not for this client
		}
	}
	return moved || f.bytes > before
}

// read adds to the response what the partition has and what fits.
func (f *fetching) read(part *fetchPart) {
	if part.kafka != nil {
		f.readKafka(part)
	}
	if part.p == nil {
		return
	}
	left := f.maxBytes - f.bytes
	room := min(int(part.maxBytes)-part.bytes, left)
	if room <= 0 && f.bytes > 0 || part.midAbort {
		f.stuffed = f.stuffed || left <= 0
		f.full = f.full || partition.ReadableEnd(part.p, f.committed) > part.next
		return
	}
	if f.version < fetchRecordBatches {
		f.readOld(part, room)
		return
	}
	region, aborted, err := f.nextRecords(part, max(room, 1))
	if region != nil && f.version < fetchZstd {
		region, err = f.h.withoutZstd(region, room)
	}
	if err != nil {
		f.fail(part, err)
		return
	}
	if region == nil {
		// An older client may ask for the same batch again, and would spin if it did not have to wait.
		if f.version >= fetchEmptyAtOnce && f.endsEmpty(part) {
			f.moves = true
		}
		return
	}
	if region.Size() > room && f.bytes > 0 {
		f.stuffed = f.stuffed || region.Size() > left
		f.full = true // its next batch does not fit, and it is not the first
		region.Release()
		return
	}
	part.next = region.Next()
	part.listAborted(aborted)
	part.regions = append(part.regions, region)
	part.bytes += region.Size()
	f.bytes += region.Size()
}

func (f *fetching) fail(part *fetchPart, err error) {
	f.failed = true
	part.release()
	out := &part.out
	out.ErrorCode = f.h.codeFor(kmsg.Fetch, f.version, err, "topic", part.ref.name, "partition", out.Partition, "request", "fetch")
	out.HighWatermark, out.LastStableOffset, out.LogStartOffset = -1, -1, -1
	out.AbortedTransactions = nil
	if part.p != nil && f.version >= fetchRecordBatches && errors.Is(err, kerr.OffsetOutOfRange) {
		part.tellOffsets() // the client sees from them on which side it is
	}
	if part.kafka == nil { // the registry has neither Kafka's leaders nor their epochs
		f.hint(part)
	}
	part.p, part.kafka = nil, nil
}

// withhold takes back the records of topics for which the client has lost its right while the
// request waited.
func (f *fetching) withhold() {
	for i := range f.parts {
		if part := &f.parts[i]; part.ref.err == nil {
			if err := f.resolve.may.need(access.Read, access.Topic(part.ref.name)); err != nil {
				part.out.RecordBatches, part.bytes = []byte{}, 0
				f.fail(part, err)
			}
		}
	}
}

// finish makes the response. What should be as new as possible, the offsets of the
// partitions, is filled in now.
func (f *fetching) finish(ctx context.Context) kmsg.Response {
	if f.checked != f.resolve.may.version() {
		f.withhold()
	}
	for i := range f.parts {
		switch part := &f.parts[i]; {
		case part.p != nil:
			part.tellOffsets()
			if f.endsEmpty(part) {
				part.out.RecordBatches, part.bytes = part.empty, len(part.empty)
			}
		case part.kafka != nil:
			f.tellKafka(part)
		}
	}
	f.settle(ctx)
	f.resp.unreadable = f.unreadable
	topics := f.resp.Topics
	for number, i := range f.named {
		part := &f.parts[i]
		if n := len(topics); n == 0 || topics[n-1].Topic != part.topic || topics[n-1].TopicID != part.id {
			t := kmsg.NewFetchResponseTopic()
			t.Topic, t.TopicID = part.topic, part.id
			t.Partitions = make([]kmsg.FetchResponseTopicPartition, 0, f.sameTopic(number))
			topics = append(topics, t)
		}
		if f.committed && part.out.ErrorCode == 0 && part.out.AbortedTransactions == nil { // empty, not null: as Kafka
			part.out.AbortedTransactions = []kmsg.FetchResponseTopicPartitionAbortedTransaction{}
		}
		t := &topics[len(topics)-1]
		t.Partitions = append(t.Partitions, part.out)
		for _, region := range part.regions {
			f.resp.regions = append(f.resp.regions, placedRegion{number: number, Region: region})
		}
		if part.kafka != nil {
			for _, region := range part.kafka.regions {
				f.resp.regions = append(f.resp.regions, placedRegion{number, region, region})
			}
		}
	}
	f.resp.Topics = topics
	return f.resp
}

// sameTopic counts the partitions in the response that are of one topic from a place on.
func (f *fetching) sameTopic(from int) int {
	first := &f.parts[f.named[from]]
	for n, i := range f.named[from:] {
		if part := &f.parts[i]; part.topic != first.topic || part.id != first.id {
			return n
		}
	}
	return len(f.named) - from
}

// unreadable is for a partition whose records could not be read when the response was
// encoded. The regions are released.
func (f *fetching) unreadable(number int, err error) kmsg.FetchResponseTopicPartition {
	part := &f.parts[f.named[number]]
	part.regions = nil
	f.fail(part, err)
	return part.out
}

func (part *fetchPart) release() {
	for _, region := range part.regions {
		region.Release()
	}
	part.regions = nil
	if part.kafka != nil {
		for _, region := range part.kafka.regions {
			region.Release()
		}
		part.kafka.regions = nil
	}
}

func (part *fetchPart) tellOffsets() {
	// The last stable offset moves only with one of the other two, so a session need not watch it.
	part.out.LogStartOffset = part.p.Start()
	state := partition.StateOf(part.p)
	part.out.HighWatermark, part.out.LastStableOffset = state.HighWatermark, state.Stable
}

// hint tells the client of a partition that is led elsewhere, or under another
// epoch, where to go.
func (f *fetching) hint(part *fetchPart) {
	code := part.out.ErrorCode
	if f.version < fetchCurrentLeader || code != kerr.NotLeaderForPartition.Code && code != kerr.FencedLeaderEpoch.Code {
		return
	}
	info, b, ok := f.resolve.leader(part.ref.name, part.out.Partition)
	if !ok {
		return
	}
	part.out.CurrentLeader.LeaderID, part.out.CurrentLeader.LeaderEpoch = info.Leader, f.h.leaderEpoch(part.ref.name, &info)
	if f.version < fetchLeaderAddress {
		return
	}
	for i := range f.resp.Brokers {
		if f.resp.Brokers[i].NodeID == b.ID {
			return
		}
	}
	f.resp.Brokers = append(f.resp.Brokers, kmsg.FetchResponseBroker{NodeID: b.ID, Host: b.Host, Port: b.Port, Rack: rack(b)})
}
