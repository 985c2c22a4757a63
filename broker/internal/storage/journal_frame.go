package storage

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// A file of the journal is a header and frames, back to back; zeros may follow.
//
//	header   magic u32, version u32, number u64, nonce u64, CRC u32 of what is before it
//	frame    magic u32, nonce u64, its own position u64, length of the payload u32, CRC u32 of
//	         the payload, CRC u32 of what is before it; then the payload: entries
//	entry    topic id 16 bytes, partition i32, incarnation u64, base offset i64, offset after
//	         it i64, length u32; then record batches
//
// The CRCs are Castagnoli, all numbers big-endian. Nonce and position tell a frame from
// whatever else looks like one, such as a record that somebody made of a journal: a frame
// that is found behind a bad one proves that the bad one had been synced.
const (
	journalMagic      = 0x4d53_4a4c // "MSJL"
	frameMagic        = 0x4d53_4a46 // "MSJF"
	journalVersion    = 0
	journalHeaderSize = 4 + 4 + 8 + 8 + 4
	frameHeaderSize   = 4 + 8 + 8 + 4 + 4 + 4
	entryHeaderSize   = 16 + 4 + 8 + 8 + 8 + 4
)

// journalKey names one life of a log: a partition that was dropped and made anew has
// another incarnation, and nothing of what was written before is its.
type journalKey struct {
	JournalID
	incarnation uint64
}

// entryHeader is the fixed part of an entry.
type entryHeader struct {
	key        journalKey
	base, next int64
}

func encodeJournalHeader(number int64, nonce uint64) []byte {
	b := binary.BigEndian.AppendUint32(nil, journalMagic)
	b = binary.BigEndian.AppendUint32(b, journalVersion)
	b = binary.BigEndian.AppendUint64(b, uint64(number))
	b = binary.BigEndian.AppendUint64(b, nonce)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli()))
}

// decodeJournalHeader returns the nonce. An unknown version is no damage.
func decodeJournalHeader(b []byte, number int64) (uint64, error) {
	if binary.BigEndian.Uint32(b) != journalMagic || crc32.Checksum(b[:24], castagnoli()) != binary.BigEndian.Uint32(b[24:]) ||
		binary.BigEndian.Uint64(b[8:]) != uint64(number) {
		return 0, errors.New("its header is not that of a journal with this number")
	}
	if version := binary.BigEndian.Uint32(b[4:]); version != journalVersion {
		return 0, fmt.Errorf("version %d is not known: use a newer program", version)
	}
	return binary.BigEndian.Uint64(b[16:]), nil
}

// beginFrame appends room for a frame's header, which endFrame fills in.
func beginFrame(b []byte) []byte { return append(b[:0], make([]byte, frameHeaderSize)...) }

func appendEntry(b []byte, h entryHeader, batches []byte) []byte {
	b = append(b, h.key.Topic[:]...)
	b = binary.BigEndian.AppendUint32(b, uint32(h.key.Partition))
	b = binary.BigEndian.AppendUint64(b, h.key.incarnation)
	b = binary.BigEndian.AppendUint64(b, uint64(h.base))
	b = binary.BigEndian.AppendUint64(b, uint64(h.next))
	b = binary.BigEndian.AppendUint32(b, uint32(len(batches)))
	return append(b, batches...)
}

func endFrame(b []byte, nonce uint64, position int64) {
	binary.BigEndian.PutUint32(b, frameMagic)
	binary.BigEndian.PutUint64(b[4:], nonce)
	binary.BigEndian.PutUint64(b[12:], uint64(position))
	binary.BigEndian.PutUint32(b[20:], uint32(len(b)-frameHeaderSize))
	binary.BigEndian.PutUint32(b[24:], crc32.Checksum(b[frameHeaderSize:], castagnoli()))
	binary.BigEndian.PutUint32(b[28:], crc32.Checksum(b[:28], castagnoli()))
}

// frameLength checks the header of a frame and returns the length of its payload.
func frameLength(b []byte, nonce uint64, position int64) (int64, bool) {
	ok := binary.BigEndian.Uint32(b) == frameMagic && binary.BigEndian.Uint64(b[4:]) == nonce &&
		binary.BigEndian.Uint64(b[12:]) == uint64(position) &&
		binary.BigEndian.Uint32(b[28:]) == crc32.Checksum(b[:28], castagnoli())
	return int64(binary.BigEndian.Uint32(b[20:])), ok
}

// takeEntry splits the first entry off a payload.
func takeEntry(b []byte) (h entryHeader, batches, rest []byte, ok bool) {
	if len(b) < entryHeaderSize {
		return h, nil, nil, false
	}
	copy(h.key.Topic[:], b)
	h.key.Partition = int32(binary.BigEndian.Uint32(b[16:]))
	h.key.incarnation = binary.BigEndian.Uint64(b[20:])
	h.base = int64(binary.BigEndian.Uint64(b[28:]))
	h.next = int64(binary.BigEndian.Uint64(b[36:]))
	n := int64(binary.BigEndian.Uint32(b[44:]))
	b = b[entryHeaderSize:]
	if n > int64(len(b)) {
		return h, nil, nil, false
	}
	return h, b[:n], b[n:], true
}

// walkEnd is where a walk over a file has ended.
type walkEnd struct {
	position int64  // after the last good frame
	torn     int64  // bytes after it that are no frame, without zeros at the end
	bad      string // what is wrong with the frame there; "" if there is none
	damaged  bool   // a good frame follows: the bad one was whole once
}

// walkFrames calls f for every entry of the frames in [from, size), in order. The bytes are
// valid during the call. The error is one of reading, or f's.
func walkFrames(file File, nonce uint64, from, size int64, f func(entryHeader, []byte, int64) error) (walkEnd, error) {
	end := walkEnd{position: from}
	r := bufio.NewReaderSize(io.NewSectionReader(file, from, size-from), int(min(size-from, scanChunk)))
	var header [frameHeaderSize]byte
	var payload []byte
	for {
		left := size - end.position - frameHeaderSize
		if left < 0 {
			return end.inspect(file, nonce, size, "it is cut off in its header")
		}
		if _, err := io.ReadFull(r, header[:]); err != nil {
			return end, err
		}
		n, ok := frameLength(header[:], nonce, end.position)
		if !ok {
			return end.inspect(file, nonce, size, "its header is invalid")
		}
		if n > left {
			return end.inspect(file, nonce, size, "it is cut off")
		}
		if int64(cap(payload)) < n {
			payload = make([]byte, n)
		}
		payload = payload[:n]
		if _, err := io.ReadFull(r, payload); err != nil {
			return end, err
		}
		if crc32.Checksum(payload, castagnoli()) != binary.BigEndian.Uint32(header[24:]) {
			return end.inspect(file, nonce, size, "its CRC does not match")
		}
		for rest := payload; len(rest) > 0; {
			h, batches, after, ok := takeEntry(rest)
			if !ok {
				return end.inspect(file, nonce, size, "its entries are not what its length says")
			}
			if err := f(h, batches, end.position); err != nil {
				return end, err
			}
			rest = after
		}
		end.position += frameHeaderSize + n
	}
}

// inspect looks at what follows the last good frame: nothing, the rest of one that was
// being written, or good frames.
func (w walkEnd) inspect(file File, nonce uint64, size int64, why string) (walkEnd, error) {
	magic := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(nil, frameMagic), nonce)
	buf := make([]byte, min(size-w.position, scanChunk))
	for at := w.position; at < size; {
		b := buf[:min(size-at, scanChunk)]
		if err := readFull(file, b, at); err != nil {
			return w, err
		}
		if n := len(bytes.TrimRight(b, "\x00")); n > 0 {
			w.torn, w.bad = at+int64(n)-w.position, why
		}
		for from := 0; ; {
			i := bytes.Index(b[from:], magic)
			if i < 0 || len(b)-from-i < frameHeaderSize {
				break
			}
			from += i
			if position := at + int64(from); position > w.position {
				if _, ok := frameLength(b[from:], nonce, position); ok {
					w.damaged = true
					return w, nil
				}
			}
			from++
		}
		if int64(len(b)) == size-at {
			break
		}
		at += int64(len(b)) - frameHeaderSize // a header may lie across
	}
	return w, nil
}
