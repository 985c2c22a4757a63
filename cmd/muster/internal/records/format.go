// Package records turns lines of input into records, and records into text.
package records

import (
	"fmt"
	"strconv"
	"time"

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
