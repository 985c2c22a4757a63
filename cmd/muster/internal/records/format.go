// Package records turns lines of input into records, and records into text.
package records

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/rebalance/consumer"
)

// Format prints records by a template with kcat's tokens: %t topic, %p partition,
// %o offset, %k key, %s value, %h headers, %T timestamp in milliseconds, %% a percent sign,
// and the escapes \n, \t, \r, \0 and \\; and two of our own: %f the fencing token of
// the partition, %N the time in nanoseconds, taken before it is seen that the
// partition is owned.
type Format []func(b []byte, r *consumer.Record) []byte

// ParseFormat parses the value of --format.
func ParseFormat(text string) (Format, error) {
	var f Format
	for i := 0; i < len(text); i++ {
		c := text[i]
		if c != '%' && c != '\\' {
			f = append(f, literal(c))
			continue
		}
		i++
		if i == len(text) {
			return nil, fmt.Errorf("format %q ends with %q", text, c)
		}
		token := text[i]
		var part func(b []byte, r *consumer.Record) []byte
		if c == '%' {
			part = field(token)
		} else if to, ok := map[byte]byte{'n': '\n', 't': '\t', 'r': '\r', '0': 0, '\\': '\\'}[token]; ok {
			part = literal(to)
		}
		if part == nil {
			return nil, fmt.Errorf("format %q: unknown token %c%c", text, c, token)
		}
		f = append(f, part)
	}
	return f, nil
}

func literal(c byte) func([]byte, *consumer.Record) []byte {
	return func(b []byte, _ *consumer.Record) []byte { return append(b, c) }
}

func field(token byte) func([]byte, *consumer.Record) []byte {
	switch token {
	case '%':
		return literal('%')
	case 't':
		return func(b []byte, r *consumer.Record) []byte { return append(b, r.Partition.Topic...) }
	case 'p':
		return func(b []byte, r *consumer.Record) []byte {
			return strconv.AppendInt(b, int64(r.Partition.Number), 10)
		}
	case 'o':
		return func(b []byte, r *consumer.Record) []byte { return strconv.AppendInt(b, r.Offset, 10) }
	case 'k':
		return func(b []byte, r *consumer.Record) []byte { return append(b, r.Key...) }
	case 's':
		return func(b []byte, r *consumer.Record) []byte { return append(b, r.Value...) }
	case 'h':
		return appendHeaders
	case 'T':
		return func(b []byte, r *consumer.Record) []byte {
			return strconv.AppendInt(b, r.Timestamp.UnixMilli(), 10)
		}
	case 'f':
		return func(b []byte, r *consumer.Record) []byte { return strconv.AppendInt(b, r.Token(), 10) }
	case 'N':
		return func(b []byte, _ *consumer.Record) []byte { return strconv.AppendInt(b, time.Now().UnixNano(), 10) }
	}
	return nil
}

// appendHeaders prints them as kcat does: a=1,b=NULL.
func appendHeaders(b []byte, r *consumer.Record) []byte {
	for i, h := range r.Headers {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(append(b, h.Key...), '=')
		if h.Value == nil {
			b = append(b, "NULL"...)
		}
		b = append(b, h.Value...)
	}
	return b
}

// Print appends one record.
func (f Format) Print(b []byte, r *consumer.Record) []byte {
	for _, part := range f {
		b = part(b, r)
	}
	return b
}

// Escaped returns f for a terminal. The format's own characters are the user's, and stay.
func (f Format) Escaped() Format {
	return Format{func(b []byte, r *consumer.Record) []byte {
		safe := *r
		safe.Key, safe.Value = []byte(safetext.EscapeLines(string(r.Key))), []byte(safetext.EscapeLines(string(r.Value)))
		return f.Print(b, &safe)
	}}
}

// JSONPair is a key and a value. JSON strings cannot hold invalid UTF-8, so such bytes are
// in base64, and the encoding field says so.
type JSONPair struct {
	Key           any    `json:"key"`
	KeyEncoding   string `json:"key_encoding,omitempty"`
	Value         any    `json:"value"`
	ValueEncoding string `json:"value_encoding,omitempty"`
}

func newJSONPair(key, value []byte) (p JSONPair) {
	encode := func(b []byte) (any, string) {
		switch {
		case b == nil:
			return nil, ""
		case utf8.Valid(b):
			return string(b), ""
		}
		return b, "base64"
	}
	p.Key, p.KeyEncoding = encode(key)
	p.Value, p.ValueEncoding = encode(value)
	return p
}

// AppendRecordJSON appends r as a line of JSON.
func AppendRecordJSON(b []byte, r *consumer.Record) []byte {
	headers := make([]JSONPair, len(r.Headers))
	for i, h := range r.Headers {
		headers[i] = newJSONPair([]byte(h.Key), h.Value)
	}
	var out bytes.Buffer
	enc := json.NewEncoder(&out)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(struct { // these types always encode
		Topic     string `json:"topic"`
		Partition int32  `json:"partition"`
		Offset    int64  `json:"offset"`
		Timestamp int64  `json:"timestamp"`
		JSONPair
		Headers []JSONPair `json:"headers"`
	}{r.Partition.Topic, r.Partition.Number, r.Offset, r.Timestamp.UnixMilli(), newJSONPair(r.Key, r.Value), headers})
	return append(b, safetext.EscapeJSON(out.String())...)
}
