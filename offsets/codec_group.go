package offsets

import "encoding/binary"

// The offsets topic records whether a group has members, so that the retention of the group's
// offsets survives a restart. It uses Kafka's group metadata record for that. A group's
// membership state is one of these constants, or the time in ms since 1970 at which the last
// member was found to be gone.
const (
	neverMembers int64 = -2 // the group is not known to have had members
	hasMembers   int64 = -1 // it had members at the last check
)

// groupProtocol is the protocol type of a group that has or had members. A group without a
// protocol type only commits offsets.
const groupProtocol = "consumer"

// groupValue is the version in which this package writes the value of a group metadata record.
const groupValue = 3

func appendGroupKey(b []byte, group string) []byte {
	b = binary.BigEndian.AppendUint16(b, keyGroup)
	return appendString(b, group)
}

// appendGroup appends the value of a group metadata record. members is the time in ms at which
// the group became empty, or hasMembers (-1). It is stored as the record's state timestamp,
// where Kafka reads -1 as an unknown time. The list of members is always empty.
func appendGroup(b []byte, members int64) []byte {
	b = binary.BigEndian.AppendUint16(b, groupValue)
	b = appendString(b, groupProtocol)
	b = binary.BigEndian.AppendUint32(b, 0)          // generation
	b = binary.BigEndian.AppendUint32(b, 0xffffffff) // neither protocol nor leader: two null strings
	b = binary.BigEndian.AppendUint64(b, uint64(members))
	return binary.BigEndian.AppendUint32(b, 0) // members
}

// readGroup parses the value of a group metadata record, and returns hasMembers, neverMembers,
// or the time in ms since which the group has been empty. It also accepts a value that Kafka
// wrote with a list of members.
func readGroup(b []byte) (members int64, err error) {
	d := decoder{b: b}
	version := d.int16()
	if d.failed {
		return 0, ErrMalformed
	}
	if version < 0 || version > 4 {
		return 0, VersionError{"group value", version}
	}
	flexible := version == 4
	protocol := d.nullable(flexible)
	d.int32() // generation
	d.nullable(flexible)
	d.nullable(flexible)
	since := hasMembers
	if version >= 2 {
		since = max(d.int64(), hasMembers)
	}
	n := uint64(0)
	if flexible {
		n = d.uvarint()
	} else {
		n = uint64(max(d.int32(), 0))
	}
	switch {
	case d.failed:
		return 0, ErrMalformed
	case n > 0 && !(flexible && n == 1): // a compact array stores its length plus one
		return hasMembers, nil
	case len(protocol) == 0:
		return neverMembers, nil
	}
	return since, nil
}

// nullable reads a nullable string, and returns nil for null.
func (d *decoder) nullable(compact bool) []byte {
	n := int64(0)
	if compact {
		n = int64(min(d.uvarint(), MaxString+2)) - 1
	} else {
		n = int64(d.int16())
	}
	switch {
	case n > MaxString:
		d.failed = true
		return nil
	case n < 0:
		return nil
	}
	return d.take(uint64(n))
}
