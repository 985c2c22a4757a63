// Package anyreq makes Kafka requests of every key and version that the codec knows. A test that
// uses them also covers the requests that the daemon serves later.
package anyreq

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"reflect"
	"strings"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A Maker makes requests. With the same Rand it makes the same.
type Maker struct {
	Rand *rand.Rand

	// Names are what strings are taken from, most of the time: topics and groups that
	// exist, so that a request gets somewhere.
	Names []string
	// IDs are the same for UUIDs.
	IDs [][16]byte
	// Bytes are the same for byte strings: record batches, say.
	Bytes [][]byte

	// Tame keeps numbers small and strings short, as those of ordinary clients.
	Tame bool
}

// Request makes a request with something in most of its arrays.
func (m *Maker) Request(key, version int16) kmsg.Request {
	req := kmsg.RequestForKey(key)
	req.SetVersion(version)
	m.fill(reflect.ValueOf(req).Elem())
	req.SetVersion(version)
	return req
}

// TooLong stands for a string that is one byte longer than Kafka allows, which the codec does not encode.
// Frame lengthens it in a request of a flexible version.
func TooLong() string { return strings.Repeat("!", math.MaxInt16) }

// Frame is a request as it comes over the wire, without the 4 bytes of its size.
func Frame(req kmsg.Request, clientID string, correlationID int32) []byte {
	frame := kmsg.NewRequestFormatter(kmsg.FormatterClientID(clientID)).AppendRequest(nil, req, correlationID)[4:]
	if len(frame) < math.MaxInt16 {
		return frame
	}
	return bytes.ReplaceAll(frame, kbin.AppendCompactString(nil, TooLong()), kbin.AppendCompactBytes(nil, []byte(TooLong()+"!")))
}

func (m *Maker) fill(v reflect.Value) {
	if d, ok := v.Addr().Interface().(interface{ Default() }); ok {
		d.Default()
	}
	if tags, ok := v.Addr().Interface().(*kmsg.Tags); ok {
		if m.Rand.IntN(16) == 0 {
			tags.Set(10_000+m.Rand.Uint32N(100), []byte("unknown")[:m.Rand.IntN(8)])
		}
		return
	}
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			if m.Rand.IntN(8) > 0 { // else the default
				m.fill(v.Field(i))
			}
		}
	case reflect.Pointer:
		if m.Rand.IntN(4) > 0 {
			v.Set(reflect.New(v.Type().Elem()))
			m.fill(v.Elem())
		}
	case reflect.Slice:
		m.fillSlice(v)
	case reflect.Array:
		if len(m.IDs) > 0 && m.Rand.IntN(4) > 0 {
			v.Set(reflect.ValueOf(m.IDs[m.Rand.IntN(len(m.IDs))]).Convert(v.Type()))
			return
		}
		for i := range v.Len() {
			m.fill(v.Index(i))
		}
	case reflect.String:
		v.SetString(m.name())
	case reflect.Bool:
		v.SetBool(m.Rand.IntN(2) == 0)
	case reflect.Float64:
		v.SetFloat(m.Rand.NormFloat64())
	case reflect.Uint8, reflect.Uint16, reflect.Uint32:
		v.SetUint(uint64(m.Rand.Uint32()) & (1<<v.Type().Bits() - 1))
	default:
		v.SetInt(m.number(v.Type().Bits()))
	}
}

func (m *Maker) fillSlice(v reflect.Value) {
	if v.Type().Elem().Kind() == reflect.Uint8 {
		if len(m.Bytes) > 0 && m.Rand.IntN(4) > 0 {
			v.SetBytes(m.Bytes[m.Rand.IntN(len(m.Bytes))])
			return
		}
		v.SetBytes([]byte(m.name()))
		return
	}
	n := m.Rand.IntN(4)
	v.Set(reflect.MakeSlice(v.Type(), n, n))
	for i := range n {
		m.fill(v.Index(i))
	}
}

func (m *Maker) name() string {
	if len(m.Names) > 0 && m.Rand.IntN(8) > 0 {
		return m.Names[m.Rand.IntN(len(m.Names))]
	}
	n := m.Rand.IntN(12)
	if !m.Tame && m.Rand.IntN(50) == 0 {
		n = m.Rand.IntN(math.MaxInt16)
	}
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(m.Rand.Uint32())
		if m.Tame {
			b[i] = 'a' + b[i]%26
		}
	}
	return string(b)
}

// number is mostly small, since most numbers are those of partitions, brokers,
// offsets and versions; or one at which arithmetic goes wrong.
func (m *Maker) number(bits int) int64 {
	if m.Tame || m.Rand.IntN(4) > 0 {
		return int64(m.Rand.IntN(4)) - int64(m.Rand.IntN(8)/7)
	}
	most := int64(1)<<(bits-1) - 1
	edges := [...]int64{most, -most - 1, most - 1, most / 2, -2, -3, 100}
	return edges[m.Rand.IntN(len(edges))]
}

// Mutate damages a frame as a broken or hostile client would: bits, lengths, parts
// that are missing or there twice. The first fixed bytes stay, so that the frame still
// reaches what it was made for.
func (m *Maker) Mutate(frame []byte, fixed int) []byte {
	out := append([]byte(nil), frame...)
	for range 1 + m.Rand.IntN(3) {
		if len(out) <= fixed {
			return out
		}
		at := fixed + m.Rand.IntN(len(out)-fixed)
		rest := len(out) - at
		switch m.Rand.IntN(7) {
		case 0:
			out[at] ^= 1 << m.Rand.IntN(8)
		case 1:
			out[at] = byte(m.Rand.Uint32())
		case 2: // a length of 4 bytes
			if rest >= 4 {
				binary.BigEndian.PutUint32(out[at:], uint32(m.number(32)))
			}
		case 3: // one of 2
			if rest >= 2 {
				binary.BigEndian.PutUint16(out[at:], uint16(m.number(16)))
			}
		case 4: // a compact one
			out = append(out[:at:at], append(binary.AppendUvarint(nil, uint64(m.Rand.Uint32()>>m.Rand.IntN(32))), out[at+1:]...)...)
		case 5:
			out = out[:at]
		case 6:
			n := 1 + m.Rand.IntN(min(rest, 64))
			out = append(out[:at:at], append(append([]byte(nil), out[at:at+n]...), out[at:]...)...)
		}
	}
	return out
}
