package fetchcache

import (
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
)

// maxRecords bounds the records of one partition in a response. It is far above the largest batch
// that a broker takes by default (socket.request.max.bytes).
const maxRecords = 1 << 30

// encode keeps the order of the partitions, because Kafka fills the response in that order.
func (r *request) encode(version int16) *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.ReplicaID, req.SessionID, req.SessionEpoch = version, -1, r.session, r.epoch
	req.MaxWaitMillis, req.MinBytes, req.MaxBytes = int32(r.wait.Milliseconds()), 1, int32(r.maxBytes)
	if r.kind == forChunks && r.depth == mayBeAtEnd {
		req.MinBytes = 0 // Kafka then spends the wait only on remote storage
	}
	if r.source.committed {
		req.IsolationLevel = 1
	}
	for _, w := range r.wants {
		if n := len(req.Topics); n == 0 || req.Topics[n-1].Topic != w.Topic {
			req.Topics = append(req.Topics, kmsg.FetchRequestTopic{Topic: w.Topic, TopicID: w.id})
		}
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition, p.CurrentLeaderEpoch, p.FetchOffset, p.PartitionMaxBytes = w.Number, w.epoch, w.offset, int32(w.maxBytes)
		t := &req.Topics[len(req.Topics)-1]
		t.Partitions = append(t.Partitions, p)
	}
	for _, w := range r.forgets {
		req.ForgottenTopics = append(req.ForgottenTopics, kmsg.FetchRequestForgottenTopic{Topic: w.Topic, TopicID: w.id, Partitions: []int32{w.Number}})
	}
	return req
}

// responseHead is what a response says of itself.
type responseHead struct {
	throttle time.Duration
	code     int16
	session  int32
}

// A decoder reads a Fetch response of version 12 or 13 as it arrives. After an error it reads zeros.
type decoder struct {
	in      *client.Body
	byID    bool
	err     error
	scratch [16]byte
}

// A partitionReader gets each partition of a response. It may read all size bytes of its records
// from the decoder, or none.
type partitionReader func(a *answer, aborted []Transaction, size int) error

func (d *decoder) response(each partitionReader) (head responseHead, err error) {
	d.skipTags() // of the header
	head.throttle = time.Duration(d.int32()) * time.Millisecond
	head.code, head.session = d.int16(), d.int32()
	for topics := d.length(math.MaxInt32); topics > 0 && d.err == nil; topics-- {
		var topic answer
		if d.byID {
			topic.id = [16]byte(d.fixed(16))
		} else {
			name := make([]byte, d.length(math.MaxInt16))
			d.read(name)
			topic.topic = string(name)
		}
		for partitions := d.length(math.MaxInt32); partitions > 0 && d.err == nil; partitions-- {
			d.partition(topic, each)
		}
		d.skipTags()
	}
	d.skip(d.in.Len())
	if d.err != nil {
		return head, fmt.Errorf("read a Fetch response: %w", d.err)
	}
	return head, nil
}

func (d *decoder) partition(a answer, each partitionReader) {
	a.number, a.err = d.int32(), kerr.ErrorForCode(d.int16())
	a.End, a.Stable, a.Start = d.int64(), d.int64(), d.int64()
	var aborted []Transaction
	for n := d.length(math.MaxInt32); n > 0 && d.err == nil; n-- {
		aborted = append(aborted, Transaction{Producer: d.int64(), First: d.int64()})
		d.skipTags()
	}
	d.int32() // the preferred replica; Kafka names one only to a client with a rack
	size := d.length(maxRecords)
	if d.err != nil {
		return
	}
	rest := d.in.Len() - size
	d.err = each(&a, aborted, size)
	d.skip(d.in.Len() - rest)
	d.skipTags()
}

func (d *decoder) read(b []byte) {
	if d.err == nil {
		_, d.err = io.ReadFull(d.in, b)
	}
	if d.err != nil {
		clear(b)
	}
}

func (d *decoder) fixed(n int) []byte {
	d.read(d.scratch[:n])
	return d.scratch[:n]
}

func (d *decoder) int16() int16 { return int16(binary.BigEndian.Uint16(d.fixed(2))) }
func (d *decoder) int32() int32 { return int32(binary.BigEndian.Uint32(d.fixed(4))) }
func (d *decoder) int64() int64 { return int64(binary.BigEndian.Uint64(d.fixed(8))) }

// ReadByte implements io.ByteReader.
func (d *decoder) ReadByte() (byte, error) {
	b := d.fixed(1)[0]
	return b, d.err
}

// count reads a varint that counts parts of the response, each of at least one byte.
func (d *decoder) count(most int) int {
	n, err := binary.ReadUvarint(d)
	if err == nil && (n > uint64(most) || n > uint64(d.in.Len())+1) {
		err = fmt.Errorf("a length of %d with %d bytes left", n, d.in.Len())
	}
	if err != nil {
		d.err = err
		return 0
	}
	return int(n)
}

// length reads that of an array or of bytes. Null counts as empty.
func (d *decoder) length(most int) int { return max(d.count(most)-1, 0) }

func (d *decoder) skip(n int) {
	if d.err == nil && n > 0 {
		_, d.err = io.CopyN(io.Discard, d.in, int64(n))
	}
}

func (d *decoder) skipTags() {
	for tags := d.count(math.MaxInt32); tags > 0 && d.err == nil; tags-- {
		_, d.err = binary.ReadUvarint(d)
		d.skip(d.count(math.MaxInt32))
	}
}
