package offsets

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/google/uuid"
)

// A Key identifies one group's offset for one partition in the offsets topic.
type Key struct {
	Group     string
	Topic     string
	Partition int32
}

// Value is what a group committed for a partition.
type Value struct {
	Offset      int64 // of the next record to read; a negative one is stored as the client sent it
	LeaderEpoch int32 // of the record before Offset, or -1 if unknown
	Metadata    string
	Timestamp   int64     // of the commit, in ms since 1970
	Expiry      int64     // the expiry that the commit asked for, in ms since 1970, or NoExpiry
	TopicID     uuid.UUID // of the topic at the time of the commit, or zero if unknown
}

// NoExpiry is the Expiry of a commit that asks for none.
const NoExpiry int64 = -1

// MaxString is how many bytes a string in a key or a value may have.
const MaxString = math.MaxInt16

// A VersionError reports a key or value of an unknown version. Readers skip such a record,
// because another protocol or a newer program wrote it.
type VersionError struct {
	What    string // key or value
	Version int16
}

func (e VersionError) Error() string {
	return fmt.Sprintf("%s version %d is not a known version for offsets", e.What, e.Version)
}

// ErrMalformed means that a key or value does not match the format of its version.
var ErrMalformed = errors.New("malformed record")

// The version numbers with which keys and values in the offsets topic begin. A key's version
// also says what it is the key of: 0 and 1 an offset, 2 a group, and higher ones the records
// of later protocols. Kafka 0.8.2 knows only version 0 of keys and of values.
const (
	keyOffset0 = 0
	keyOffset  = 1
	keyGroup   = 2

	valueExpiry = 1 // the only version with an expiry
	valueNewest = 4 // the only version with a topic id
)

// topicIDTag is the tagged field of a value that holds the topic's id.
const topicIDTag = 0

// AppendKey appends k in the format that Kafka has written since 0.9. The caller must check
// that its strings are at most [MaxString] bytes long.
func AppendKey(b []byte, k Key) []byte {
	b = binary.BigEndian.AppendUint16(b, keyOffset)
	b = appendString(b, k.Group)
	b = appendString(b, k.Topic)
	return binary.BigEndian.AppendUint32(b, uint32(k.Partition))
}

// AppendValue appends v in the newest version. A value with an expiry uses version 1 instead,
// which has no leader epoch or topic id.
func AppendValue(b []byte, v Value) []byte {
	if v.Expiry != NoExpiry {
		b = binary.BigEndian.AppendUint16(b, valueExpiry)
		b = binary.BigEndian.AppendUint64(b, uint64(v.Offset))
		b = appendString(b, v.Metadata)
		b = binary.BigEndian.AppendUint64(b, uint64(v.Timestamp))
		return binary.BigEndian.AppendUint64(b, uint64(v.Expiry))
	}
	b = binary.BigEndian.AppendUint16(b, valueNewest)
	b = binary.BigEndian.AppendUint64(b, uint64(v.Offset))
	b = binary.BigEndian.AppendUint32(b, uint32(v.LeaderEpoch))
	b = binary.AppendUvarint(b, uint64(len(v.Metadata))+1)
	b = append(b, v.Metadata...)
	b = binary.BigEndian.AppendUint64(b, uint64(v.Timestamp))
	if v.TopicID == (uuid.UUID{}) {
		return append(b, 0)
	}
	b = append(b, 1, topicIDTag, byte(len(v.TopicID)))
	return append(b, v.TopicID[:]...)
}

func appendString(b []byte, s string) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(len(s)))
	return append(b, s...)
}

// ReadKey parses the key of an offset. For any other kind of key it returns a [VersionError].
func ReadKey(b []byte) (Key, error) {
	k, err := readKey(b)
	if err != nil {
		return Key{}, err
	}
	return Key{Group: string(k.group), Topic: string(k.topic), Partition: k.partition}, nil
}

// rawKey is a Key whose strings point into the record.
type rawKey struct {
	version      int16
	group, topic []byte // a group's key has no topic or partition
	partition    int32
}

// readKey parses the key of an offset or of a group metadata record. For the latter it also
// returns a VersionError, so that a nil error always means the key of an offset.
func readKey(b []byte) (k rawKey, err error) {
	d := decoder{b: b}
	k.version = d.int16()
	if d.failed {
		return k, ErrMalformed
	}
	switch k.version {
	case keyOffset0, keyOffset:
		k.group, k.topic, k.partition = d.string(), d.string(), d.int32()
		return k, d.end()
	case keyGroup:
		k.group = d.string()
		if err := d.end(); err != nil {
			return k, err
		}
	}
	return k, VersionError{"key", k.version}
}

// ReadValue reads a value of any version that Kafka has written.
func ReadValue(b []byte) (Value, error) {
	v, err := readValue(b)
	if err != nil {
		return Value{}, err
	}
	out := v.Value
	out.Metadata = string(v.metadata)
	return out, nil
}

// rawValue is a Value whose metadata points into the record.
type rawValue struct {
	Value
	metadata []byte
}

func readValue(b []byte) (v rawValue, err error) {
	d := decoder{b: b}
	version := d.int16()
	if d.failed {
		return v, ErrMalformed
	}
	v.Expiry, v.LeaderEpoch = NoExpiry, -1
	v.Offset = d.int64()
	switch version {
	case 0, 2:
		v.metadata, v.Timestamp = d.string(), d.int64()
	case valueExpiry:
		v.metadata, v.Timestamp, v.Expiry = d.string(), d.int64(), d.int64()
	case 3:
		v.LeaderEpoch, v.metadata, v.Timestamp = d.int32(), d.string(), d.int64()
	case valueNewest:
		v.LeaderEpoch, v.metadata, v.Timestamp = d.int32(), d.compactString(), d.int64()
		d.tags(func(tag uint64, b []byte) bool {
			if tag == topicIDTag {
				return copy(v.TopicID[:], b) == len(v.TopicID) && len(b) == len(v.TopicID)
			}
			return true
		})
	default:
		return v, VersionError{"value", version}
	}
	// Ignore trailing bytes, as Kafka does. Dropping the value would set the group back to an
	// older offset.
	if d.failed {
		return v, ErrMalformed
	}
	return v, nil
}

// decoder reads big-endian fields. At the end of the input or at an invalid field it sets
// failed, and returns zeros from then on.
type decoder struct {
	b      []byte
	failed bool
}

func (d *decoder) take(n uint64) []byte {
	if d.failed || n > uint64(len(d.b)) {
		d.failed = true
		return nil
	}
	b := d.b[:n]
	d.b = d.b[n:]
	return b
}

func (d *decoder) int16() int16 {
	if b := d.take(2); b != nil {
		return int16(binary.BigEndian.Uint16(b))
	}
	return 0
}

func (d *decoder) int32() int32 {
	if b := d.take(4); b != nil {
		return int32(binary.BigEndian.Uint32(b))
	}
	return 0
}

func (d *decoder) int64() int64 {
	if b := d.take(8); b != nil {
		return int64(binary.BigEndian.Uint64(b))
	}
	return 0
}

func (d *decoder) uvarint() uint64 {
	v, n := binary.Uvarint(d.b)
	if n <= 0 {
		d.failed = true
		return 0
	}
	d.b = d.b[n:]
	return v
}

func (d *decoder) string() []byte {
	n := d.int16()
	if n < 0 {
		d.failed = true
		return nil
	}
	return d.take(uint64(n))
}

func (d *decoder) compactString() []byte {
	n := d.uvarint()
	n--
	if n > MaxString { // 0 means null, and has wrapped around to the maximum
		d.failed = true
		return nil
	}
	return d.take(n)
}

// tags reads tagged fields, which must be in ascending order.
func (d *decoder) tags(each func(tag uint64, b []byte) bool) {
	last := int64(-1)
	for n := d.uvarint(); n > 0 && !d.failed; n-- {
		tag := d.uvarint()
		b := d.take(d.uvarint())
		if d.failed || tag > math.MaxInt32 || int64(tag) <= last || !each(tag, b) {
			d.failed = true
			return
		}
		last = int64(tag)
	}
}

// end returns ErrMalformed unless all fields were read and no bytes are left.
func (d *decoder) end() error {
	if d.failed || len(d.b) > 0 {
		return ErrMalformed
	}
	return nil
}
