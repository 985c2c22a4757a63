package api

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/wire"
)

// copyRegionBelow is the size from which on a region is sent from its file. To read a
// smaller one into the answer costs less than the system calls around it.
const copyRegionBelow = 32 << 10

// fetchResponse is a response whose records are in part still in the log: those of a
// partition are its RecordBatches and then its regions.
type fetchResponse struct {
	kmsg.FetchResponse
	regions []placedRegion // in the order of the partitions
	// unreadable puts an error in the place of a partition's records.
	unreadable func(number int, err error) kmsg.FetchResponseTopicPartition
}

// placedRegion belongs to the partition with a number, counted over all topics.
type placedRegion struct {
	number int
	partition.Region
	memory wire.Memory // the same region, if it is in Kafka's buffer
}

var _ wire.Scattered = (*fetchResponse)(nil)

// AppendAround implements wire.Scattered. It is kmsg's encoding, with gaps. Of what
// kmsg knows it leaves out what we never have: snapshot ids and unknown tags.
func (r *fetchResponse) AppendAround(dst []byte) ([]byte, []wire.Insert) {
	e := fetchEncoder{dst: dst, version: r.Version, flexible: r.IsFlexible()}
	if r.Version >= 1 {
		e.int32(r.ThrottleMillis)
	}
	if r.Version >= fetchSessions {
		e.int16(r.ErrorCode)
		e.int32(r.SessionID)
	}
	e.length(len(r.Topics))
	regions, number := r.regions, 0
	for i := range r.Topics {
		t := &r.Topics[i]
		if r.Version >= fetchTopicID {
			e.dst = append(e.dst, t.TopicID[:]...)
		} else {
			e.string(t.Topic)
		}
		e.length(len(t.Partitions))
		for j := range t.Partitions {
			n := 0
			for n < len(regions) && regions[n].number == number {
				n++
			}
			p, start, inserts := &t.Partitions[j], len(e.dst), len(e.inserts)
			if err := e.partition(p, regions[:n]); err != nil {
				for _, region := range regions[:n] {
					region.Release()
				}
				e.dst, e.inserts = e.dst[:start], e.inserts[:inserts]
				*p = r.unreadable(number, err)
				_ = e.partition(p, nil) // without a region nothing can fail
			}
			regions = regions[n:]
			number++
		}
		e.noTags()
	}
	e.brokers(r.Brokers)
	return e.dst, e.inserts
}

// fetchEncoder writes the fields of a Fetch response.
type fetchEncoder struct {
	dst      []byte
	inserts  []wire.Insert
	version  int16
	flexible bool
}

func (e *fetchEncoder) int16(n int16) { e.dst = binary.BigEndian.AppendUint16(e.dst, uint16(n)) }
func (e *fetchEncoder) int32(n int32) { e.dst = binary.BigEndian.AppendUint32(e.dst, uint32(n)) }
func (e *fetchEncoder) int64(n int64) { e.dst = binary.BigEndian.AppendUint64(e.dst, uint64(n)) }
func (e *fetchEncoder) uvarint(n int) { e.dst = binary.AppendUvarint(e.dst, uint64(n)) }

// length writes that of an array, or of bytes; -1 is null.
func (e *fetchEncoder) length(n int) {
	if e.flexible {
		e.uvarint(n + 1)
	} else {
		e.int32(int32(n))
	}
}

func (e *fetchEncoder) string(s string) {
	if e.flexible {
		e.uvarint(len(s) + 1)
	} else {
		e.int16(int16(len(s)))
	}
	e.dst = append(e.dst, s...)
}

func (e *fetchEncoder) noTags() {
	if e.flexible {
		e.uvarint(0)
	}
}

// partition writes one partition. It takes over the regions, unless there is an error.
func (e *fetchEncoder) partition(p *kmsg.FetchResponseTopicPartition, regions []placedRegion) error {
	e.int32(p.Partition)
	e.int16(p.ErrorCode)
	e.int64(p.HighWatermark)
	if e.version >= 4 {
		e.int64(p.LastStableOffset)
	}
	if e.version >= 5 {
		e.int64(p.LogStartOffset)
	}
	if e.version >= 4 {
		e.aborted(p.AbortedTransactions)
	}
	if e.version >= 11 {
		e.int32(p.PreferredReadReplica)
	}
	if err := e.records(p.RecordBatches, regions); err != nil {
		return err
	}
	e.partitionTags(p)
	return nil
}

func (e *fetchEncoder) aborted(all []kmsg.FetchResponseTopicPartitionAbortedTransaction) {
	if all == nil {
		e.length(-1)
		return
	}
	e.length(len(all))
	for i := range all {
		e.int64(all[i].ProducerID)
		e.int64(all[i].FirstOffset)
		e.noTags()
	}
}

func (e *fetchEncoder) records(b []byte, regions []placedRegion) error {
	size := len(b)
	for _, r := range regions {
		size += r.Size()
	}
	if b == nil && size == 0 {
		size = -1
	}
	e.length(size)
	e.dst = append(e.dst, b...)
	for _, r := range regions {
		// The buffer does not count a copy, so all copies together must stay small.
		if r.Size() >= copyRegionBelow || r.memory != nil && len(e.dst)+r.Size() >= copyRegionBelow {
			e.inserts = append(e.inserts, wire.Insert{At: len(e.dst), Region: r.Region, Memory: r.memory})
			continue
		}
		if r.memory != nil { // the partition's other regions are in memory, too, and cannot fail
			e.dst = append(e.dst, r.memory.Bytes()...)
			r.Release()
			continue
		}
		at := len(e.dst)
		e.dst = append(e.dst, make([]byte, r.Size())...)
		if _, err := r.ReadAt(e.dst[at:], 0); err != nil {
			return fmt.Errorf("%w: %w", kerr.KafkaStorageError, err)
		}
	}
	for _, r := range regions {
		if r.Size() < copyRegionBelow && r.memory == nil {
			r.Release()
		}
	}
	return nil
}

// partitionTags writes the tagged fields of a partition: each is a tag, a size, and
// a struct without tags of its own.
func (e *fetchEncoder) partitionTags(p *kmsg.FetchResponseTopicPartition) {
	if !e.flexible {
		return
	}
	diverged := p.DivergingEpoch.Epoch != -1 || p.DivergingEpoch.EndOffset != -1
	led := p.CurrentLeader.LeaderID != -1 || p.CurrentLeader.LeaderEpoch != -1
	switch {
	case diverged && led:
		e.uvarint(2)
	case diverged || led:
		e.uvarint(1)
	default:
		e.uvarint(0)
	}
	if diverged {
		e.dst = append(e.dst, 0, 4+8+1)
		e.int32(p.DivergingEpoch.Epoch)
		e.int64(p.DivergingEpoch.EndOffset)
		e.noTags()
	}
	if led {
		e.dst = append(e.dst, 1, 4+4+1)
		e.int32(p.CurrentLeader.LeaderID)
		e.int32(p.CurrentLeader.LeaderEpoch)
		e.noTags()
	}
}

// brokers writes the tagged fields of the response.
func (e *fetchEncoder) brokers(all []kmsg.FetchResponseBroker) {
	if !e.flexible || len(all) == 0 {
		e.noTags()
		return
	}
	e.dst = append(e.dst, 1, 0)
	field := fetchEncoder{version: e.version, flexible: true}
	field.length(len(all))
	for _, b := range all {
		field.broker(b)
	}
	e.uvarint(len(field.dst))
	e.dst = append(e.dst, field.dst...)
}

func (e *fetchEncoder) broker(b kmsg.FetchResponseBroker) {
	e.int32(b.NodeID)
	e.string(b.Host)
	e.int32(b.Port)
	e.dst = kbin.AppendCompactNullableString(e.dst, b.Rack)
	e.noTags()
}
