package records

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/rebalance/consumer"
)

const (
	// NoTimestamp is the timestamp of a record from before Kafka 0.10, in milliseconds.
	NoTimestamp = -1
	// maxTimestamp lies in the year 2262. The client counts nanoseconds, and would store another time for a later one.
	maxTimestamp = math.MaxInt64 / int64(time.Millisecond)

	encodingBase64 = "base64"
)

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
		return b, encodingBase64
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

// LeastJSONContent returns how many bytes the record of a line with that size is taken to have at least. An escape
// such as \u0000 takes six bytes for one, and the names of fields take the rest.
func LeastJSONContent(lineBytes int) int { return (lineBytes - 4<<20) / len(`\u0000`) }

// ParseRecordJSON is the inverse of AppendRecordJSON, but needs only the field "value". It returns nil for a blank line.
// The record's partition is read only if withPartition is set, and its Timestamp is zero if the line has none.
func ParseRecordJSON(line []byte, withPartition bool) (*kgo.Record, error) {
	line = bytes.TrimSpace(bytes.TrimPrefix(line, []byte(byteOrderMark))) // joined files have a mark each
	if len(line) == 0 {
		return nil, nil
	}
	if err := checkLine(line); err != nil {
		return nil, err
	}
	fields, err := parseFields(line, recordFields)
	if err != nil {
		return nil, err
	}
	r := &kgo.Record{}
	if r.Key, r.Value, err = fields.pair(); err != nil {
		return nil, err
	}
	if r.Headers, err = parseHeaders(fields["headers"]); err != nil {
		return nil, err
	}
	if fields.has("timestamp") {
		ms, err := fields.integer("timestamp", NoTimestamp, maxTimestamp, "milliseconds since 1970, before the year 2262")
		if err != nil {
			return nil, err
		}
		r.Timestamp = time.UnixMilli(ms)
	}
	if withPartition {
		if !fields.has("partition") {
			return nil, errors.New(`no "partition", which --keep-partition needs`)
		}
		partition, err := fields.integer("partition", 0, math.MaxInt32, "the number of a partition")
		if err != nil {
			return nil, err
		}
		r.Partition = int32(partition)
	}
	return r, nil
}

// checkLine makes sure that line is one JSON object.
func checkLine(line []byte) error {
	const want = `want one JSON object on each line, such as {"key":"k","value":"v"}`
	switch {
	case kcatStart.Match(line):
		return errors.New("it is the JSON of kcat -J; " + kcatAdvice)
	case !utf8.Valid(line): // encoding/json would replace the bytes in silence
		return errors.New(`not UTF-8; convert the file, or give bytes in Base64 with "value_encoding":"base64"`)
	case line[0] == '[':
		return fmt.Errorf("%s; jq -c '.[]' splits an array", want)
	case line[0] != '{':
		return fmt.Errorf("%s, but it begins with %s", want, excerpt(line))
	case json.Valid(line):
		return nil
	case line[len(line)-1] == '{':
		return fmt.Errorf("%s; jq -c . joins the lines of an object", want)
	case bytes.Contains(line, []byte("}\r{")):
		return fmt.Errorf("%s; only LF and CRLF end a line", want)
	}
	err := json.Unmarshal(line, new(json.RawMessage))
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return fmt.Errorf("not JSON at byte %d: %w", syntax.Offset, err)
	}
	return err
}

func excerpt(text []byte) string { return fmt.Sprintf("%.40q", text) }

var (
	headerFields = []string{"key", "key_encoding", "value", "value_encoding"}
	recordFields = append([]string{"topic", "partition", "offset", "timestamp", "headers"}, headerFields...)
)

// fields are those of a JSON object, by name.
type fields map[string]json.RawMessage

// parseFields refuses a field that is unknown or repeated, because its content would be lost.
func parseFields(object []byte, known []string) (fields, error) {
	f := fields{}
	err := eachField(object, func(name string, value json.RawMessage) error {
		if f[name] != nil {
			return fmt.Errorf("field %s is there twice", excerpt([]byte(name)))
		}
		f[name] = value
		return nil
	})
	if err != nil {
		return nil, err
	}
	unknown := slices.DeleteFunc(slices.Sorted(maps.Keys(f)), func(name string) bool { return slices.Contains(known, name) })
	switch {
	case f["value"] == nil && len(unknown) > 0:
		return nil, fmt.Errorf(`no "value", but the unknown field %s; to store a line as it is, leave out --input json`, excerpt([]byte(unknown[0])))
	case f["value"] == nil:
		return nil, errors.New(`no "value"; write "value":null for a null value, such as a tombstone`)
	case len(unknown) > 0:
		return nil, fmt.Errorf("unknown field %s; want %s", excerpt([]byte(unknown[0])), strings.Join(known, ", "))
	}
	return f, nil
}

// eachField calls f for the fields of a valid JSON object, in their order.
func eachField(object []byte, f func(name string, value json.RawMessage) error) error {
	d := json.NewDecoder(bytes.NewReader(object))
	if open, err := d.Token(); err != nil || open != json.Delim('{') {
		return fmt.Errorf("want an object, but it is %s", excerpt(object))
	}
	for d.More() {
		token, err := d.Token()
		name, _ := token.(string)
		var value json.RawMessage
		if err == nil {
			err = d.Decode(&value)
		}
		if err == nil {
			err = f(name, value)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func isNull(value json.RawMessage) bool { return value == nil || string(value) == "null" }

func (f fields) has(name string) bool { return !isNull(f[name]) }

func (f fields) integer(name string, least, most int64, meaning string) (int64, error) {
	n, err := strconv.ParseInt(strings.Trim(string(f[name]), `"`), 10, 64)
	if err != nil || n < least || n > most {
		return 0, fmt.Errorf("%q is %s; want %s", name, excerpt(f[name]), meaning)
	}
	return n, nil
}

func (f fields) pair() (key, value []byte, err error) {
	if key, err = f.content("key"); err == nil {
		value, err = f.content("value")
	}
	return key, value, err
}

// content returns the bytes of the field "key" or "value", by its encoding.
func (f fields) content(name string) ([]byte, error) {
	text, err := parseContent(f[name])
	if err != nil {
		return nil, fmt.Errorf("%q: %w", name, err)
	}
	field := name + "_encoding"
	encoding, err := parseContent(f[field])
	switch {
	case err == nil && len(encoding) == 0:
		return text, nil
	case !strings.EqualFold(string(encoding), encodingBase64):
		return nil, fmt.Errorf("%q is %s; want %q, or no such field", field, excerpt(f[field]), encodingBase64)
	case text == nil:
		return nil, nil
	case f[name][0] != '"':
		return nil, fmt.Errorf("%q is %s; want a string in Base64", name, excerpt(text))
	}
	decoded, err := base64.RawStdEncoding.AppendDecode([]byte{}, bytes.TrimRight(text, "=\r\n"))
	if err != nil {
		return nil, fmt.Errorf("%q: %w", name, err)
	}
	return decoded, nil
}

// escapeOrPair matches each escape of a JSON string. It takes the two halves of a surrogate pair as one, and captures a lone half.
var escapeOrPair = regexp.MustCompile(`(?i)\\(?:ud[89ab]..\\ud[c-f]..|(ud[89a-f]..)|.)`)

// parseContent returns nil for null, the characters of a string, and the JSON text of anything else.
func parseContent(value json.RawMessage) ([]byte, error) {
	switch {
	case isNull(value):
		return nil, nil
	case value[0] != '"':
		return value, nil
	case bytes.IndexByte(value, '\\') < 0:
		return value[1 : len(value)-1], nil
	}
	var text string
	if err := json.Unmarshal(value, &text); err != nil {
		return nil, err
	}
	if strings.ContainsRune(text, utf8.RuneError) { // encoding/json may have put it there
		for rest := []byte(value); ; {
			at := escapeOrPair.FindSubmatchIndex(rest)
			if at == nil {
				break
			}
			if at[2] >= 0 {
				return nil, fmt.Errorf("%s is half of a character; give such bytes in Base64", rest[at[0]:at[1]])
			}
			rest = rest[at[1]:]
		}
	}
	return []byte(text), nil
}

// parseHeaders takes a list of pairs, or an object of names and values.
func parseHeaders(value json.RawMessage) (headers []kgo.RecordHeader, _ error) {
	if isNull(value) {
		return nil, nil
	}
	if value[0] == '{' {
		err := eachField(value, func(name string, value json.RawMessage) error {
			content, err := parseContent(value)
			headers = append(headers, kgo.RecordHeader{Key: name, Value: content})
			if err != nil {
				return fmt.Errorf("header %d: %w", len(headers), err)
			}
			return nil
		})
		return headers, err
	}
	var list []json.RawMessage
	if json.Unmarshal(value, &list) != nil {
		return nil, fmt.Errorf(`"headers" is %s; want a list such as [{"key":"k","value":"v"}]`, excerpt(value))
	}
	for i, object := range list {
		h, err := parseHeader(object)
		if err != nil {
			return nil, fmt.Errorf("header %d: %w", i+1, err)
		}
		headers = append(headers, h)
	}
	return headers, nil
}

func parseHeader(object json.RawMessage) (h kgo.RecordHeader, _ error) {
	f, err := parseFields(object, headerFields)
	if err != nil {
		return h, err
	}
	key, value, err := f.pair()
	if err == nil && key == nil {
		err = errors.New(`no "key"`)
	}
	return kgo.RecordHeader{Key: string(key), Value: value}, err
}
