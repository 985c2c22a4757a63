package grouprecord

import (
	"bytes"
	"cmp"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kbin"
)

// codec reads Kafka's flexible encoding if in is set, and otherwise writes it. Each value thus
// states its layout once.
type codec struct {
	in  *kbin.Reader
	out []byte
}

func field[T any](c *codec, v *T, read func(*kbin.Reader) T, write func([]byte, T) []byte) {
	if c.in != nil {
		*v = read(c.in)
	} else {
		c.out = write(c.out, *v)
	}
}

func (c *codec) int8(v *int8)   { field(c, v, (*kbin.Reader).Int8, kbin.AppendInt8) }
func (c *codec) int32(v *int32) { field(c, v, (*kbin.Reader).Int32, kbin.AppendInt32) }
func (c *codec) int64(v *int64) { field(c, v, (*kbin.Reader).Int64, kbin.AppendInt64) }

func (c *codec) uuid(v *uuid.UUID) {
	field(c, (*[16]byte)(v), (*kbin.Reader).Uuid, kbin.AppendUuid)
}

func (c *codec) string(v *string) {
	field(c, v, (*kbin.Reader).CompactString, appendString)
}

// appendString has no limit. kbin would leave out a string beyond Kafka's, such as Muster 0.9 has stored of subscriptions.
func appendString(b []byte, s string) []byte {
	return append(kbin.AppendCompactArrayLen(b, len(s)), s...)
}

func (c *codec) nullable(v **string) {
	field(c, v, (*kbin.Reader).CompactNullableString, func(b []byte, s *string) []byte {
		if s == nil {
			return kbin.AppendCompactNullableString(b, nil)
		}
		return appendString(b, *s)
	})
}

// optional is a nullable string for whose absence Kafka writes an empty string.
func (c *codec) optional(v **string) {
	s := cmp.Or(*v, new(""))
	c.nullable(&s)
	if c.in != nil && s != nil && *s != "" {
		*v = s
	}
}

func (c *codec) bytes(v *[]byte) {
	field(c, v, func(r *kbin.Reader) []byte { return bytes.Clone(r.CompactBytes()) }, kbin.AppendCompactBytes)
}

// array reads a null array as an empty one.
func array[T any](c *codec, list *[]T, element func(*codec, *T)) {
	if c.in == nil {
		c.out = kbin.AppendCompactArrayLen(c.out, len(*list))
		for i := range *list {
			element(c, &(*list)[i])
		}
		return
	}
	*list = nil
	for n := c.in.CompactArrayLen(); n > 0 && c.in.Ok(); n-- {
		*list = append(*list, *new(T))
		element(c, &(*list)[len(*list)-1])
	}
}

// tag is a tagged field. It is written only if it is present.
type tag struct {
	number  uint32
	present bool
	code    func(*codec)
}

func int64Tag(number uint32, v *int64) tag {
	return tag{number, *v != 0, func(c *codec) { c.int64(v) }}
}

// flagTag has no content: it is present if v is true.
func flagTag(number uint32, v *bool) tag {
	return tag{number, *v, func(*codec) { *v = true }}
}

// tags ends a struct. known is in ascending order; other tags are skipped.
func (c *codec) tags(known ...tag) {
	if c.in != nil {
		c.readTags(known)
		return
	}
	count := len(c.out)
	c.out = append(c.out, 0)
	for _, t := range known {
		if t.present {
			var inner codec
			t.code(&inner)
			c.out[count]++
			c.out = append(kbin.AppendUvarint(kbin.AppendUvarint(c.out, t.number), uint32(len(inner.out))), inner.out...)
		}
	}
}

func (c *codec) readTags(known []tag) {
	for n := c.in.Uvarint(); n > 0 && c.in.Ok(); n-- {
		number := c.in.Uvarint()
		inner := codec{in: &kbin.Reader{Src: c.in.Span(int(c.in.Uvarint()))}}
		for _, t := range known {
			if t.number == number {
				t.code(&inner)
			}
		}
		if !inner.in.Ok() {
			c.in.Span(-1) // fails the outer reader
		}
	}
}
