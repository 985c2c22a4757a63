package wire

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Limits of a frame, checked before anything is allocated for it.
const (
	// MaxProduceFrame is Kafka's own default for any request
	// (socket.request.max.bytes). Only a Produce request carries data.
	MaxProduceFrame = 100 << 20

	// MaxFrame is for every other key: names and numbers. A Fetch of 100,000
	// partitions still fits.
	MaxFrame = 4 << 20
)

const (
	keyProduce      = 0
	keyOffsetCommit = 8
	keyApiVersions  = 18

	// minFrame is the shortest request there is: key, version, correlation id.
	minFrame = 2 + 2 + 4

	// unknown stands for a key or version that could not be read.
	unknown = -1
)

// Why a frame was refused. They reach the log inside a *FrameError.
var (
	ErrFrameSize   = errors.New("frame size out of bounds")
	ErrFrameCut    = errors.New("frame incomplete")
	ErrHeader      = errors.New("malformed request header")
	ErrBody        = errors.New("malformed request body")
	ErrUnsupported = errors.New("key or version not served")
)

// FrameError says which request was refused, as far as that could be read.
type FrameError struct {
	Key, Version int16 // -1 if unknown
	ClientID     string
	Err          error
}

func (e *FrameError) Error() string {
	return fmt.Sprintf("request key %d version %d: %v", e.Key, e.Version, e.Err)
}

func (e *FrameError) Unwrap() error { return e.Err }

// header is a request header, of version 1 or 2.
type header struct {
	key, version  int16
	correlationID int32
	clientID      string // "" for null
}

// checkSize refuses a frame by its size prefix alone, before its key is known.
func checkSize(size int32) error {
	if size >= minFrame && size <= MaxProduceFrame {
		return nil
	}
	why := ""
	switch uint32(size) >> 24 {
	case 0x16:
		why = ": the client seems to speak TLS"
	case 'G', 'P', 'H', 'O', 'D': // GET, POST/PUT, HEAD, OPTIONS, DELETE
		why = ": the client seems to speak HTTP"
	}
	return fmt.Errorf("%w: %d bytes%s", ErrFrameSize, size, why)
}

// checkKeySize refuses a frame that is too large for its key.
func checkKeySize(key int16, size int32) error {
	if key != keyProduce && size > MaxFrame {
		return fmt.Errorf("%w: %d bytes, at most %d for this key", ErrFrameSize, size, MaxFrame)
	}
	return nil
}

// readHeader parses a frame up to the client id, which every version of every
// request that we can serve has in the same form. rest is what follows.
func readHeader(frame []byte) (h header, rest []byte, err error) {
	h.key, h.version = unknown, unknown
	if len(frame) < minFrame {
		return h, nil, fmt.Errorf("%w: %d bytes", ErrHeader, len(frame))
	}
	h.key = int16(binary.BigEndian.Uint16(frame))
	h.version = int16(binary.BigEndian.Uint16(frame[2:]))
	h.correlationID = int32(binary.BigEndian.Uint32(frame[4:]))
	rest = frame[minFrame:]
	if len(rest) < 2 {
		return h, nil, fmt.Errorf("%w: no client id", ErrHeader)
	}
	n := int(int16(binary.BigEndian.Uint16(rest)))
	rest = rest[2:]
	switch {
	case n == -1:
	case n < 0 || n > len(rest):
		return h, nil, fmt.Errorf("%w: client id of %d bytes in %d", ErrHeader, n, len(rest))
	default:
		h.clientID, rest = string(rest[:n]), rest[n:]
	}
	return h, rest, nil
}

// measure parses a frame up to the body, against the table, and tells what memory the
// codec is going to take for that. The error is always a *FrameError.
func (t *table) measure(frame []byte) (h header, req kmsg.Request, body []byte, cost int, err error) {
	h, body, err = readHeader(frame)
	if err != nil {
		return h, nil, nil, 0, h.refuse(err)
	}
	e, err := t.lookup(h.key, h.version)
	if err != nil {
		return h, nil, nil, 0, h.refuse(err)
	}
	req = kmsg.RequestForKey(h.key)
	req.SetVersion(h.version)
	if req.IsFlexible() {
		if _, body, err = skipTags(body); err != nil {
			return h, nil, nil, 0, h.refuse(fmt.Errorf("%w: %w", ErrHeader, err))
		}
	}
	cost, err = e.layouts[h.version-e.min].measure(body, req.IsFlexible())
	if err == nil && cost > maxDecoded {
		err = fmt.Errorf("%w: %d bytes, at most %d", errHostile, cost, maxDecoded)
	}
	if err != nil {
		return h, nil, nil, 0, h.refuse(fmt.Errorf("%w: %w", ErrBody, err))
	}
	return h, req, body, cost, nil
}

// read decodes a body that was measured. The request's byte slices point into it. The
// error is always a *FrameError.
//
// Bytes after the body are accepted, as Kafka does: clients have been seen to send
// some.
func (h header) read(req kmsg.Request, body []byte) error {
	if err := req.ReadFrom(body); err != nil {
		return h.refuse(fmt.Errorf("%w: %w", ErrBody, err))
	}
	return nil
}

func (h header) refuse(err error) error {
	return &FrameError{Key: h.key, Version: h.version, ClientID: h.clientID, Err: err}
}

func (r *Request) refuse(err error) error {
	return header{key: r.Body.Key(), version: r.Body.GetVersion(), clientID: r.ClientID}.refuse(err)
}

// appendResponse appends the whole frame of a response to dst, except for its regions,
// of which it returns where they belong.
func appendResponse(dst []byte, correlationID int32, resp kmsg.Response) ([]byte, []Insert, error) {
	start := len(dst)
	dst = append(dst, 0, 0, 0, 0)
	dst = binary.BigEndian.AppendUint32(dst, uint32(correlationID))
	// The header of an ApiVersions response never has tagged fields: the client
	// reads it before it knows what the server understands.
	if resp.IsFlexible() && resp.Key() != keyApiVersions {
		dst = append(dst, 0)
	}
	var inserts []Insert
	if s, ok := resp.(Scattered); ok {
		dst, inserts = s.AppendAround(dst)
	} else if whole := resp.AppendTo(dst); whole != nil {
		dst = whole
	} else {
		return dst[:start], nil, fmt.Errorf("encode the response: it has a string of more than %d bytes", maxString)
	}
	size := len(dst) - start - 4
	for _, i := range inserts {
		size += i.Region.Size()
	}
	binary.BigEndian.PutUint32(dst[start:], uint32(size))
	return dst, inserts, nil
}
