package grouprecord

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kbin"
)

// Type is the first field of a record's key.
type Type int16

// The types of a consumer group's records.
const (
	TypeGroup        Type = 3
	TypeTopics       Type = 4 // written by Kafka before 4.1; its value is not read
	TypeMember       Type = 5
	TypeTarget       Type = 6
	TypeMemberTarget Type = 7
	TypeCurrent      Type = 8
	TypeRegex        Type = 16
)

// Key is the key of a record.
type Key struct {
	Type  Type
	Group string
	Name  string // the member id or regular expression, if the type has one
}

func (t Type) named() bool {
	return t == TypeMember || t == TypeMemberTarget || t == TypeCurrent || t == TypeRegex ||
		t == TypeShareMember || t == TypeShareMemberTarget || t == TypeShareCurrent
}

// IsKey reports whether a key of __consumer_offsets has one of these types.
func IsKey(key []byte) bool {
	if len(key) < 2 {
		return false
	}
	t := Type(binary.BigEndian.Uint16(key))
	return t >= TypeGroup && t <= TypeCurrent || t == TypeRegex || t.IsShare()
}

// Encode returns the key's bytes. Its strings must not exceed 32,767 bytes.
func (k Key) Encode() []byte {
	b := kbin.AppendString(kbin.AppendInt16(make([]byte, 0, 6+len(k.Group)+len(k.Name)), int16(k.Type)), k.Group)
	if k.Type.named() {
		b = kbin.AppendString(b, k.Name)
	}
	return b
}

var errMalformed = errors.New("malformed record")

// DecodeKey is the inverse of Key.Encode.
func DecodeKey(key []byte) (Key, error) {
	r := kbin.Reader{Src: key}
	k := Key{Type: Type(r.Int16()), Group: r.String()}
	if k.Type.named() {
		k.Name = r.String()
	}
	if !IsKey(key) || !r.Ok() || len(r.Src) > 0 {
		return Key{}, fmt.Errorf("key of a consumer group: %w", errMalformed)
	}
	return k, nil
}

// Value is a pointer to the value of a record, such as a Group.
type Value interface {
	code(*codec)
}

// version is the only version of values.
const version = 0

// Encode returns the bytes of a value.
func Encode(v Value) []byte {
	c := codec{out: kbin.AppendInt16(make([]byte, 0, 64), version)}
	v.code(&c)
	return c.out
}

// Decode decodes the value of a record of type t. It returns nil for a tombstone, and for
// TypeTopics. The result does not share the memory of value.
func Decode(t Type, value []byte) (v Value, err error) {
	switch t {
	case TypeGroup:
		v = &Group{}
	case TypeMember:
		v = &Member{}
	case TypeTarget, TypeShareTarget:
		v = &Target{}
	case TypeMemberTarget, TypeShareMemberTarget:
		v = &MemberTarget{}
	case TypeCurrent:
		v = &Current{}
	case TypeRegex:
		v = &Regex{}
	case TypeShareMember:
		v = &ShareMember{}
	case TypeShareGroup:
		v = &ShareGroup{}
	case TypeShareCurrent:
		v = &ShareCurrent{}
	case TypeShareTopics:
		v = &ShareTopics{}
	}
	if v == nil || value == nil {
		return nil, nil
	}
	if err := decodeInto(v, value); err != nil {
		return nil, err
	}
	return v, nil
}

func decodeInto(v Value, value []byte) error {
	c := codec{in: &kbin.Reader{Src: value}}
	if n := c.in.Int16(); n != version {
		return fmt.Errorf("unknown version %d", n)
	}
	v.code(&c)
	if !c.in.Ok() {
		return errMalformed
	}
	return nil
}
