package client

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// Produce is flexible from MinRawProduce on, and names topics by id from produceTopicIDs on.
	MinRawProduce, produceTopicIDs = 9, 13
	// maxCopiedBatch is the size up to which copying a batch costs less than writing it separately.
	maxCopiedBatch = 4 << 10
	// maxProduceResponse is far above the response for the most partitions that fit into a request.
	maxProduceResponse = 64 << 20
)

// Produce sends a request without a transactional id in the newest version that both sides know,
// which must be MinRawProduce or later. It writes large batches from their own memory. Its acks must
// not be 0. patience bounds each wait for the broker.
func (r *Raw) Produce(req *kmsg.ProduceRequest, patience time.Duration) (*kmsg.ProduceResponse, error) {
	req.Version = min(r.MaxVersion(kmsg.Produce), produceTopicIDs)
	r.conn.last++
	body, err := r.exchange(produceFrame(req, r.conn.last, r.clientID), patience)
	if err != nil {
		return nil, err
	}
	if body.Len() > maxProduceResponse {
		return nil, fmt.Errorf("a response of %d bytes to Produce", body.Len())
	}
	in := kbin.Reader{Src: make([]byte, body.Len())}
	if _, err := io.ReadFull(body, in.Src); err != nil {
		return nil, fmt.Errorf("read the response to Produce: %w", err)
	}
	kmsg.SkipTags(&in)
	resp := &kmsg.ProduceResponse{Version: req.Version}
	if err := resp.ReadFrom(in.Src); err != nil {
		return nil, fmt.Errorf("decode the response to Produce: %w", err)
	}
	return resp, nil
}

// produceFrame encodes a request as kmsg does, but refers to its large batches.
func produceFrame(req *kmsg.ProduceRequest, correlationID int32, clientID string) (frame net.Buffers) {
	const null, noTags = 0, 0
	b := make([]byte, 4, 256) // for the size
	b = kbin.AppendInt32(kbin.AppendInt16(kbin.AppendInt16(b, req.Key()), req.Version), correlationID)
	b = append(kbin.AppendString(b, clientID), noTags, null) // null is the transactional id
	b = kbin.AppendCompactArrayLen(kbin.AppendInt32(kbin.AppendInt16(b, req.Acks), req.TimeoutMillis), len(req.Topics))
	for i := range req.Topics {
		t := &req.Topics[i]
		if req.Version >= produceTopicIDs {
			b = append(b, t.TopicID[:]...)
		} else {
			b = kbin.AppendCompactString(b, t.Topic)
		}
		b = kbin.AppendCompactArrayLen(b, len(t.Partitions))
		for j := range t.Partitions {
			p := &t.Partitions[j]
			b = kbin.AppendCompactArrayLen(kbin.AppendInt32(b, p.Partition), len(p.Records))
			if len(p.Records) <= maxCopiedBatch {
				b = append(b, p.Records...)
			} else {
				frame, b = append(frame, b, p.Records), b[len(b):]
			}
			b = append(b, noTags)
		}
		b = append(b, noTags)
	}
	frame = append(frame, append(b, noTags))
	size := -4
	for _, part := range frame {
		size += len(part)
	}
	binary.BigEndian.PutUint32(frame[0], uint32(size))
	return frame
}

// Alive waits a millisecond, and reports whether the broker has kept the idle connection open.
func (r *Raw) Alive() bool {
	r.patience = time.Millisecond
	_, err := r.in.Peek(1)
	return errors.Is(err, os.ErrDeadlineExceeded)
}
