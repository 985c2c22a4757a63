package messageset

import (
	"bytes"
	"encoding/binary"
	"math/bits"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// decompress is for what is in wrappers.
func decompress(magic, codec int8, b []byte) ([]byte, error) {
	if magic == Magic0 && codec == recordbatch.Lz4 {
		b = withRightChecksum(b)
	}
	return recordbatch.Decompress(codec, b, maxInner)
}

// An lz4 frame begins with four bytes that say so, and a descriptor: flags, block size,
// perhaps the length of the content, and a checksum of one byte. Kafka's first producers took
// the four bytes into the checksum (KAFKA-3160), and format 0 has stayed so.
const (
	lz4Magic       = "\x04\x22\x4d\x18"
	lz4HasLength   = 1 << 3 // in the flags
	lz4LengthBytes = 8
)

// withRightChecksum returns a copy of the frame with the right checksum of the descriptor. What
// is no frame stays as it is.
func withRightChecksum(frame []byte) []byte {
	end := len(lz4Magic) + 2
	if len(frame) <= end || string(frame[:len(lz4Magic)]) != lz4Magic {
		return frame
	}
	if frame[len(lz4Magic)]&lz4HasLength != 0 {
		end += lz4LengthBytes
	}
	if len(frame) <= end {
		return frame
	}
	frame = bytes.Clone(frame)
	frame[end] = lz4Checksum(frame[len(lz4Magic):end])
	return frame
}

// lz4Checksum is the second byte of the xxHash-32 of b, which is shorter than 16 bytes:
// longer inputs begin otherwise.
func lz4Checksum(b []byte) byte {
	const prime1, prime2, prime3, prime4, prime5 = 2654435761, 2246822519, 3266489917, 668265263, 374761393
	h := prime5 + uint32(len(b))
	for ; len(b) >= 4; b = b[4:] {
		h += binary.LittleEndian.Uint32(b) * prime3
		h = bits.RotateLeft32(h, 17) * prime4
	}
	for _, c := range b {
		h += uint32(c) * prime5
		h = bits.RotateLeft32(h, 11) * prime1
	}
	h = (h ^ h>>15) * prime2
	h = (h ^ h>>13) * prime3
	return byte((h ^ h>>16) >> 8)
}
