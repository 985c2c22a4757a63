package wire

import (
	"context"
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// answersOversized reports whether a request that is too large to decode gets an error code.
// A group member would answer a closed connection by sending the same request again.
func (t *table) answersOversized(key, version int16) bool {
	_, err := t.lookup(key, version)
	return err == nil && oversizedResponse(key) != nil
}

func oversizedResponse(key int16) kmsg.Response {
	code := kerr.InvalidRequest.Code
	switch kmsg.Key(key) {
	case kmsg.JoinGroup:
		return &kmsg.JoinGroupResponse{ErrorCode: code, Generation: -1}
	case kmsg.SyncGroup:
		return &kmsg.SyncGroupResponse{ErrorCode: code}
	case kmsg.LeaveGroup:
		return &kmsg.LeaveGroupResponse{ErrorCode: code}
	case kmsg.ConsumerGroupHeartbeat:
		return &kmsg.ConsumerGroupHeartbeatResponse{ErrorCode: code, ErrorMessage: new("the request exceeds the broker's limit of bytes or entries")}
	}
	return nil
}

func refuseOversized(_ context.Context, r *Request) Answer {
	return Ready(oversizedResponse(r.Body.Key()))
}

// readOrSkip is like readBody, but keeps only the start of a frame that is too large for its key.
func (c *conn) readOrSkip(size int, l *loan, spare []byte) (frame []byte, skipped bool, err error) {
	key, _ := c.br.Peek(2) // buffered by readSize
	if checkKeySize(int16(binary.BigEndian.Uint16(key)), int32(size)) == nil {
		frame, err = c.readBody(size, l, spare)
		return frame, false, err
	}
	for left := size; left > 0; {
		part, err := c.peek(min(left, readBuffer))
		if err != nil {
			return frame, true, err
		}
		if frame == nil {
			frame = slices.Clone(part)
		}
		_, _ = c.br.Discard(len(part)) // cannot fail: they have been peeked
		left -= len(part)
	}
	return frame, true, nil
}
