package wire

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/access"
)

// Do answers one frame, without the 4 bytes of its size, as a connection would, but
// without one: so handlers can be tried with millions of requests. A *FrameError says
// that the frame did not get as far as its handler.
func (s *Server) Do(ctx context.Context, frame []byte, remote string) (kmsg.Response, error) {
	if len(frame) > MaxProduceFrame {
		return nil, unreadable(fmt.Errorf("%w: %d bytes", ErrFrameSize, len(frame)))
	}
	h, req, body, _, err := s.table.measure(frame)
	if err == nil {
		err = checkKeySize(h.key, int32(len(frame)))
	}
	if err == nil {
		err = h.read(req, body)
	}
	if err != nil {
		return nil, err
	}
	answer := s.table.entries[h.key].handler(ctx, &Request{Body: req, ClientID: h.clientID, Remote: remote, Client: access.ClientAt(remote),
		Received: time.Now(), Draining: s.draining, correlationID: h.correlationID, bytes: len(frame)})
	if answer == nil {
		return nil, nil
	}
	resp, err := answer(ctx)
	if err != nil || resp == nil {
		return nil, err
	}
	resp.SetVersion(h.version)
	buf := s.buffer()
	defer s.release(buf)
	var inserts []Insert
	if *buf, inserts, err = appendResponse(*buf, h.correlationID, resp); err != nil {
		return nil, err
	}
	releaseAll(inserts)
	return resp, nil
}

func unreadable(err error) error { return &FrameError{Key: unknown, Version: unknown, Err: err} }
