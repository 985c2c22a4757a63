package scenario

import (
	"encoding/hex"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// A reader parses the fields of a request: Name=value, lists in [], structs in {}.
type reader struct {
	text  string
	names *names
}

func (r *reader) errorf(format string, args ...any) error {
	return fmt.Errorf(format+" at %q", append(args, r.text)...)
}

func (r *reader) skip() { r.text = strings.TrimLeft(r.text, " ") }

// take consumes c if it comes next.
func (r *reader) take(c byte) bool {
	r.skip()
	if r.text == "" || r.text[0] != c {
		return false
	}
	r.text = r.text[1:]
	return true
}

// word reads a bare word, or a quoted text, which may be empty and hold blanks.
func (r *reader) word() (text string, quoted bool, err error) {
	if r.take('\'') {
		text, rest, closed := strings.Cut(r.text, "'")
		if !closed {
			return "", true, r.errorf("unclosed quote")
		}
		r.text = rest
		return text, true, nil
	}
	end := strings.IndexAny(r.text, " []{}='")
	if end < 0 {
		end = len(r.text)
	}
	if end == 0 {
		return "", false, r.errorf("a value is missing")
	}
	text, r.text = r.text[:end], r.text[end:]
	return text, false, nil
}

// request fills a request and returns the names of the fields that were written.
func (r *reader) request(into kmsg.Request) (map[string]bool, error) {
	return r.fields(reflect.ValueOf(into).Elem(), 0)
}

// fields fills v until the text, or the struct that holds them, ends. It returns the names it saw.
func (r *reader) fields(v reflect.Value, closing byte) (map[string]bool, error) {
	seen := map[string]bool{}
	for {
		r.skip()
		if closing != 0 && r.take(closing) || r.text == "" {
			return seen, nil
		}
		name, _, err := r.word()
		if err != nil {
			return nil, err
		}
		field := v.FieldByName(name)
		if !field.CanSet() {
			return nil, fmt.Errorf("%s has no field %s", v.Type().Name(), name)
		}
		if !r.take('=') {
			return nil, r.errorf("%s= is missing", name)
		}
		if err := r.value(field); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		seen[name] = true
	}
}

func (r *reader) value(v reflect.Value) error {
	switch {
	case v.Type() == reflect.TypeFor[[]byte]():
		return r.bytes(v)
	case v.Kind() == reflect.Slice:
		if !r.take('[') {
			return r.errorf("[ is missing")
		}
		v.Set(reflect.MakeSlice(v.Type(), 0, 0)) // [] is an empty list, not null
		for !r.take(']') {
			if r.text == "" {
				return r.errorf("] is missing")
			}
			item := newDefault(v.Type().Elem())
			if err := r.value(item); err != nil {
				return err
			}
			v.Set(reflect.Append(v, item))
		}
		return nil
	case v.Kind() == reflect.Struct:
		if !r.take('{') {
			return r.errorf("{ is missing")
		}
		_, err := r.fields(v, '}')
		return err
	}
	word, quoted, err := r.word()
	if err != nil {
		return err
	}
	return setScalar(v, word, quoted, r.names)
}

func setScalar(v reflect.Value, word string, quoted bool, names *names) error {
	switch v.Kind() {
	case reflect.Pointer:
		if word == "null" && !quoted {
			v.SetZero()
			return nil
		}
		v.Set(reflect.New(v.Type().Elem()))
		return setScalar(v.Elem(), word, quoted, names)
	case reflect.String:
		text, err := names.resolve(word)
		v.SetString(text)
		return err
	case reflect.Bool:
		v.SetBool(word == "true")
	case reflect.Array: // only topic ids are arrays
		id, err := names.topicID(word)
		v.Set(reflect.ValueOf(id))
		return err
	default:
		if id, ok := names.producers[word]; ok && v.Kind() == reflect.Int64 {
			v.SetInt(id)
			return nil
		}
		if d, err := time.ParseDuration(word); err == nil && word != "0" {
			v.SetInt(d.Milliseconds())
			return nil
		}
		n, err := strconv.ParseInt(word, 10, 64)
		if err != nil || v.OverflowInt(n) {
			return fmt.Errorf("%q is not a valid number for %s", word, v.Type())
		}
		v.SetInt(n)
	}
	return nil
}

// bytes reads a text, hexadecimal digits after 0x, a batch, or one of the two structs that consumers put into their group's
// messages. The broker must hand bytes on untouched, so an answer that holds the same ones is shown in the same words.
func (r *reader) bytes(v reflect.Value) error {
	start := r.text
	word, quoted, err := r.word()
	if err != nil {
		return err
	}
	if _, isBatch := batchKinds[word]; isBatch && !quoted && r.take('{') {
		b, err := r.batch(word)
		text := strings.TrimSuffix(start, r.text) // stands in for the bytes, see encodeBatches
		r.names.batches[text] = b
		v.SetBytes([]byte(text))
		return err
	}
	var encoded []byte
	switch digits, isHex := strings.CutPrefix(word, "0x"); {
	case quoted:
		encoded = []byte(word)
	case isHex:
		if encoded, err = hex.DecodeString(digits); err != nil {
			return err
		}
	case word == "subscription" && r.take('{'):
		m := kmsg.NewConsumerMemberMetadata()
		_, err = r.fields(reflect.ValueOf(&m).Elem(), '}')
		encoded = m.AppendTo(nil)
	case word == "assignment" && r.take('{'):
		m := kmsg.NewConsumerMemberAssignment()
		_, err = r.fields(reflect.ValueOf(&m).Elem(), '}')
		encoded = m.AppendTo(nil)
	default:
		encoded = []byte(word)
	}
	r.names.bytes[string(encoded)] = strings.TrimSpace(strings.TrimSuffix(start, r.text))
	v.SetBytes(encoded)
	return err
}

// newDefault returns a new value with the defaults that the protocol states for it.
func newDefault(t reflect.Type) reflect.Value {
	v := reflect.New(t)
	if d, ok := v.Interface().(interface{ Default() }); ok {
		d.Default()
	}
	return v.Elem()
}
