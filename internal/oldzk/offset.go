package oldzk

import (
	"bytes"
	"encoding/binary"
)

// serializedString begins a string of Java's serialization, which zkclient writes by default. A length
// of two bytes and the text follow.
const serializedString = "\xac\xed\x00\x05t"

// Deserialize returns the text of a serialized string. It returns any other value as it is, and false.
func Deserialize(value []byte) (text []byte, serialized bool) {
	rest, ok := bytes.CutPrefix(value, []byte(serializedString))
	if !ok || len(rest) < 2 || int(binary.BigEndian.Uint16(rest)) != len(rest)-2 {
		return value, false
	}
	return rest[2:], true
}

// Serialize is the inverse of Deserialize.
func Serialize(text []byte, serialized bool) []byte {
	if !serialized {
		return text
	}
	return append(binary.BigEndian.AppendUint16([]byte(serializedString), uint16(len(text))), text...)
}
