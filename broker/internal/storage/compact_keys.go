package storage

import (
	"crypto/sha256"
	"encoding/binary"
)

// keyMap holds the newest offset of each key in a part of the log, by a hash of
// the key, in a bounded number of bytes. Two keys with one hash would make a record be
// lost, and keys come from outside: so it is 128 bits of a hash for which nobody
// knows how to make two collide.
type keyMap struct {
	slots []keySlot // a power of two of them; probed one after the other
	n     int
	most  int // slots
}

type keyHash [16]byte

// keySlot holds the offset plus one: 0 is an empty slot.
type keySlot struct {
	hash keyHash
	next int64
}

const (
	keySlotBytes = 24
	minKeySlots  = 64
)

// newKeyMap returns an empty map that never takes more than maxBytes, or what it has
// at least.
func newKeyMap(maxBytes int64) *keyMap {
	most := minKeySlots
	// While it grows the old slots are there beside the new ones.
	for int64(most)*2*keySlotBytes*3/2 <= maxBytes {
		most *= 2
	}
	return &keyMap{slots: make([]keySlot, minKeySlots), most: most}
}

func hashKey(key []byte) keyHash {
	sum := sha256.Sum256(key)
	return keyHash(sum[:len(keyHash{})])
}

// slot returns the slot of a hash, or the empty one where it would be.
func (m *keyMap) slot(hash keyHash) *keySlot {
	mask := uint64(len(m.slots) - 1)
	for i := binary.LittleEndian.Uint64(hash[:]) & mask; ; i = (i + 1) & mask {
		if s := &m.slots[i]; s.next == 0 || s.hash == hash {
			return s
		}
	}
}

// put notes a key's newer offset, and returns the one that it replaces, -1 if there is
// none. It reports false, and notes nothing, when there is no room for another key.
func (m *keyMap) put(hash keyHash, offset int64) (replaced int64, ok bool) {
	s := m.slot(hash)
	if s.next == 0 {
		if m.n >= len(m.slots)/4*3 {
			if len(m.slots) >= m.most {
				return -1, false
			}
			m.grow()
			s = m.slot(hash)
		}
		m.n++
	}
	replaced = s.next - 1
	*s = keySlot{hash, offset + 1}
	return replaced, true
}

func (m *keyMap) grow() {
	old := m.slots
	m.slots = make([]keySlot, 2*len(old))
	for i := range old {
		if old[i].next != 0 {
			*m.slot(old[i].hash) = old[i]
		}
	}
}

// newest returns the newest offset of a key, -1 if it has none here.
func (m *keyMap) newest(hash keyHash) int64 { return m.slot(hash).next - 1 }

// offsetSet is a set of offsets from one on. There is a bit for each, so it is for those
// that are dense, and has room for a bounded number; a lookup beyond it finds something.
type offsetSet struct {
	from int64
	bits []uint64
}

// newOffsetSet returns a set of offsets in [from, to), in no more than maxBytes.
func newOffsetSet(from, to, maxBytes int64) *offsetSet {
	return &offsetSet{from, make([]uint64, min((to-from+63)/64, maxBytes/8))}
}

func (s *offsetSet) add(offset int64) {
	if n := (offset - s.from) / 64; offset >= s.from && n < int64(len(s.bits)) {
		s.bits[n] |= 1 << ((offset - s.from) % 64)
	}
}

func (s *offsetSet) remove(offset int64) {
	if n := (offset - s.from) / 64; offset >= s.from && n < int64(len(s.bits)) {
		s.bits[n] &^= 1 << ((offset - s.from) % 64)
	}
}

// none tells that no offset in [first, next) is in the set, which has room for all of them.
func (s *offsetSet) none(first, next int64) bool {
	first, next = first-s.from, next-s.from
	if first < 0 || next > 64*int64(len(s.bits)) {
		return false
	}
	for first < next {
		word := s.bits[first/64] >> (first % 64)
		if n := next - first; n < 64 {
			word &= 1<<n - 1
		}
		if word != 0 {
			return false
		}
		first = (first/64 + 1) * 64
	}
	return true
}
