// Package messageset converts between the message formats 0 and 1, which clients
// before Kafka 0.11 speak, and record batches (magic 2), the only format that is stored. Only the
// daemon needs this package.
//
// An old message set is a list of messages, each with an offset, a CRC, a key and a
// value. A compressed one holds a single message, the wrapper, whose value is
// another message set. Format 1 has a timestamp in each message, and the offsets inside a
// wrapper count from its first message; in format 0 they are those of the log, and lz4
// frames have a wrong header checksum, so they are read but never written.
//
//	producer (Produce 0-2)  ->  ToBatches    ->  log
//	log                     ->  FromBatches  ->  consumer (Fetch 0-3)
//	log of any age          ->  Converter    ->  many consumers (Fetch 0-9)
//
// All functions are pure. What comes from outside never makes them panic, nor take
// more memory than a small multiple of maxInner.
package messageset

// The formats, as they are called in a message.
const (
	Magic0 = 0
	Magic1 = 1
)

// maxInner bounds what a wrapper or a batch may grow to when it is decompressed. One of
// the largest default size that compresses sixtyfold still fits.
const maxInner = 64 << 20

// noTimestamp is what records have that came without one.
const noTimestamp = -1

// Bits of the attributes, in messages and in batches.
const (
	codecMask         = 0x07
	attrLogAppendTime = 1 << 3
)
