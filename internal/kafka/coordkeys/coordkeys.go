// Package coordkeys names and encodes the records of a coordinator's partition that is stored
// in etcd. Each live record is one key:
//
//	/coordination/<topic>/<p>/<group>/offsets/<topic>/<partition>
//	/coordination/<topic>/<p>/<group>/group
//	/coordination/<topic>/<p>/<group>/{consumer,share}/{group,target,topics}
//	/coordination/<topic>/<p>/<group>/{consumer,share}/members/<id>/{subscription,target,current}
//	/coordination/<topic>/<p>/<group>/consumer/regexes/<regex>
//	/coordination/<topic>/<p>/<group>/pending/<topic>/<partition>/<producer id>
//	/coordination/<topic>/<p>/%/transactions/<transactional id>
//	/coordination/<topic>/<p>/%/unknown/<the record's key in hexadecimal>
//	/coordination/<topic>/<p>/.last
//	/coordination/<topic>/<p>/.tombstone
//
// The value of .last is an offset in decimal. The partition ends there, or after its newest
// record if that is later. .tombstone is the record before that offset.
package coordkeys

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/grouprecord"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Last is the name of the key that remembers the end of a partition whose newest record is a
// tombstone.
const Last = ".last"

// Tombstone is the name of the key that keeps that tombstone, for readers that wait for the
// record before the end.
const Tombstone = ".tombstone"

// Prefix returns what the keys of a partition begin with.
func Prefix(root registry.Root, topic string, partition int32) string {
	return root.Coordination() + escape(topic) + "/" + strconv.Itoa(int(partition)) + "/"
}

// Versions of Kafka's record keys. Versions 0 and 1 name the same offset.
const keyOffset0, keyOffset, keyGroup = 0, 1, 2

// Name returns the part of a record's etcd key that follows the Prefix.
func Name(key []byte) string {
	if len(key) >= 2 {
		switch binary.BigEndian.Uint16(key) {
		case keyOffset0, keyOffset:
			var k kmsg.OffsetCommitKey
			if k.ReadFrom(key) == nil && len(key) == 2+2+len(k.Group)+2+len(k.Topic)+4 {
				return escape(k.Group) + "/offsets/" + escape(k.Topic) + "/" + strconv.Itoa(int(k.Partition))
			}
		case keyGroup:
			var k kmsg.GroupMetadataKey
			if k.ReadFrom(key) == nil && len(key) == 2+2+len(k.Group) {
				return escape(k.Group) + "/group"
			}
		case txnrecord.KeyTransaction:
			if t, err := txnrecord.ReadTransaction(key, nil); err == nil {
				return "%/transactions/" + escape(t.ID)
			}
		case txnrecord.KeyPending:
			if p, err := txnrecord.ReadPending(key, nil); err == nil {
				return pendingName(&p)
			}
		default:
			if k, err := grouprecord.DecodeKey(key); err == nil && k.Type.IsShare() {
				return escape(k.Group) + "/share/" + consumerName(k)
			} else if err == nil {
				return escape(k.Group) + "/consumer/" + consumerName(k)
			}
		}
	}
	return "%/unknown/" + hex.EncodeToString(key)
}

// Nothing returns the key of an offset that cannot exist, because its topic has no name. A
// tombstone with this key takes the place of a partition's last record if that is lost.
func Nothing() []byte { return offsets.AppendKey(nil, offsets.Key{}) }

// escape is registry.EscapeName for names that may hold NUL bytes, as Kafka's may.
func escape(name string) string {
	if escaped, err := registry.EscapeName(name); err == nil {
		return escaped
	}
	// The verb separates the bytes by spaces.
	return "%" + strings.ReplaceAll(fmt.Sprintf("% X", name), " ", "%")
}

// Record is a record with its place in the partition. Key and Value have Kafka's schemas.
type Record struct {
	Offset     int64
	Time       int64 // milliseconds since 1970
	Epoch      int32 // of the leader that wrote it
	Key, Value []byte
}

// A value is, in big-endian order: the version (1 byte), Offset (8), Epoch (4), Time (8), the
// length of Key (4), Key and Value. A tombstone has a version of its own, so that readers of
// only the first do not take it for a record with an empty value.
const (
	version          = 1
	versionTombstone = 2
	headerSize       = 1 + 8 + 4 + 8 + 4
)

// Size returns the length of the encoded record.
func (r *Record) Size() int { return headerSize + len(r.Key) + len(r.Value) }

// Encode returns the value of the record's etcd key, or of the key Tombstone.
func (r *Record) Encode() []byte {
	b := append(make([]byte, 0, r.Size()), version)
	if r.Value == nil {
		b[0] = versionTombstone
	}
	b = binary.BigEndian.AppendUint64(b, uint64(r.Offset))
	b = binary.BigEndian.AppendUint32(b, uint32(r.Epoch))
	b = binary.BigEndian.AppendUint64(b, uint64(r.Time))
	b = binary.BigEndian.AppendUint32(b, uint32(len(r.Key)))
	return append(append(b, r.Key...), r.Value...)
}

// maxOffset is beyond any real offset, and leaves room to count on.
const maxOffset = 1 << 62

// Decode is the inverse of Encode. The result shares the memory of kv.Value.
func Decode(kv registry.KV) (r Record, err error) {
	b := kv.Value
	if len(b) < headerSize || b[0] != version && b[0] != versionTombstone {
		return r, fmt.Errorf("record %s: %w: it is not a coordinator's record of version %d or %d", kv.Key, registry.ErrRecord, version, versionTombstone)
	}
	r.Offset, r.Epoch, r.Time = int64(binary.BigEndian.Uint64(b[1:])), int32(binary.BigEndian.Uint32(b[9:])), int64(binary.BigEndian.Uint64(b[13:]))
	n, rest := uint64(binary.BigEndian.Uint32(b[21:])), b[headerSize:]
	tombstone := b[0] == versionTombstone
	if n > uint64(len(rest)) || tombstone && n < uint64(len(rest)) || r.Offset < 0 || r.Offset > maxOffset {
		return Record{}, fmt.Errorf("record %s: %w: offset %d, a key of %d bytes in %d", kv.Key, registry.ErrRecord, r.Offset, n, len(rest))
	}
	r.Key = rest[:n:n]
	if !tombstone {
		r.Value = rest[n:]
	}
	return r, nil
}
