package messageset

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"github.com/twmb/franz-go/pkg/kerr"
)

// Where the fields of a message are. Big-endian throughout.
const (
	atSize       = 8  // of what follows this field
	atCRC        = 12 // from atMagic to the end
	atMagic      = 16
	atAttributes = 17
	atTimestamp  = 18 // in format 1 only

	entryPrefix = atCRC // offset and size: not counted by the size
)

// message is an entry of a message set. Key and value are nil for null.
type message struct {
	offset     int64
	timestamp  int64
	key, value []byte
	magic      int8
	attributes int8
}

func (m *message) codec() int8 { return m.attributes & codecMask }

// size is what the message takes in a set.
func (m *message) size() int { return entryPrefix + minMessage(m.magic) + len(m.key) + len(m.value) }

// minMessage is what a message without key and value takes after its size.
func minMessage(magic int8) int {
	n := 4 + 1 + 1 + 4 + 4 // CRC, magic, attributes, two lengths
	if magic == Magic1 {
		n += 8
	}
	return n
}

// wholeAt returns the length of the message at the start of b, 0 if its end is missing.
func wholeAt(b []byte) (int, error) {
	if len(b) < entryPrefix {
		return 0, nil
	}
	size := int32(binary.BigEndian.Uint32(b[atSize:]))
	if int(size) < minMessage(Magic0) {
		return 0, corrupt("a message of %d bytes", size)
	}
	if int64(size) > int64(len(b)-entryPrefix) {
		return 0, nil
	}
	return entryPrefix + int(size), nil
}

// readMessage reads b, which is one message. Its key and value lie in b.
func readMessage(b []byte) (message, error) {
	if crc, said := crc32.ChecksumIEEE(b[atMagic:]), binary.BigEndian.Uint32(b[atCRC:]); crc != said {
		return message{}, corrupt("the CRC of a message is %08x, it says %08x", crc, said)
	}
	m := message{
		offset:     int64(binary.BigEndian.Uint64(b)),
		magic:      int8(b[atMagic]),
		attributes: int8(b[atAttributes]),
		timestamp:  noTimestamp,
	}
	rest := b[atTimestamp:]
	switch {
	case m.magic != Magic0 && m.magic != Magic1:
		return message{}, corrupt("a message of format %d in a set of old ones", m.magic)
	case len(b)-entryPrefix < minMessage(m.magic):
		return message{}, corrupt("a message of %d bytes in format %d", len(b)-entryPrefix, m.magic)
	case m.magic == Magic1:
		m.timestamp = int64(binary.BigEndian.Uint64(rest))
		rest = rest[8:]
		if m.timestamp < noTimestamp {
			return message{}, fmt.Errorf("timestamp %d: %w", m.timestamp, kerr.InvalidTimestamp)
		}
	}
	var ok1, ok2 bool
	m.key, rest, ok1 = cutField(rest)
	m.value, rest, ok2 = cutField(rest)
	if !ok1 || !ok2 || len(rest) != 0 {
		return message{}, corrupt("key and value do not fill a message of %d bytes", len(b))
	}
	return m, nil
}

// cutField cuts off a length and as many bytes.
func cutField(b []byte) (field, rest []byte, ok bool) {
	if len(b) < 4 {
		return nil, nil, false
	}
	n := int32(binary.BigEndian.Uint32(b))
	b = b[4:]
	switch {
	case n == -1:
		return nil, b, true
	case n < 0 || int(n) > len(b):
		return nil, nil, false
	}
	return b[:n:n], b[n:], true
}

// appendMessage appends the message in its format.
func appendMessage(b []byte, m *message) []byte {
	at := len(b)
	b = binary.BigEndian.AppendUint64(b, uint64(m.offset))
	b = binary.BigEndian.AppendUint32(b, uint32(m.size()-entryPrefix))
	b = append(b, 0, 0, 0, 0, byte(m.magic), byte(m.attributes))
	if m.magic == Magic1 {
		b = binary.BigEndian.AppendUint64(b, uint64(m.timestamp))
	}
	b = appendField(appendField(b, m.key), m.value)
	binary.BigEndian.PutUint32(b[at+atCRC:], crc32.ChecksumIEEE(b[at+atMagic:]))
	return b
}

func appendField(b, field []byte) []byte {
	if field == nil {
		return binary.BigEndian.AppendUint32(b, ^uint32(0))
	}
	return append(binary.BigEndian.AppendUint32(b, uint32(len(field))), field...)
}

func corrupt(format string, args ...any) error {
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), kerr.CorruptMessage)
}
