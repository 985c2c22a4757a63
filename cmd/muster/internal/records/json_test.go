package records

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

// describe tells null from empty.
func describe(r *kgo.Record) string {
	content := func(b []byte) string {
		if b == nil {
			return "null"
		}
		return fmt.Sprintf("<%s>", b)
	}
	if r == nil {
		return "blank"
	}
	text := content(r.Key) + content(r.Value)
	for _, h := range r.Headers {
		text += " " + h.Key + "=" + content(h.Value)
	}
	if !r.Timestamp.IsZero() {
		text += fmt.Sprint(" at ", r.Timestamp.UnixMilli())
	}
	return text
}

var typedLines = map[string]string{
	`{"value":"v"}`:                 "null<v>",
	"\ufeff { \"value\" : \"\" }\t": "null<>",
	`{"key":"","value":null}`:       "<>null",
	" \t":                           "blank",
	`{"key":7,"value":{"a": [1.50, 12345678901234567890]}}`:                       `<7><{"a": [1.50, 12345678901234567890]}>`,
	`{"value":false,"topic":1,"offset":"x","partition":"x"}`:                      "null<false>",
	`{"value":"null","key":null,"headers":null,"timestamp":null}`:                 "null<null>",
	`{"value":"\u0000\n\ud83d\ude00\ufffd\\ud800"}`:                               "null<\x00\n😀\ufffd\\ud800>",
	`{"key":"/w==","key_encoding":"base64","value":"","value_encoding":"base64"}`: "<\xff><>",
	`{"value":"/w","value_encoding":"BASE64","key_encoding":"base64"}`:            "null<\xff>",
	`{"value":1,"headers":[{"key":"a","value":null},{"key":"a","value":""}]}`:     "null<1> a=null a=<>",
	`{"value":1,"headers":{"b":"x","a":2,"b":null}}`:                              "null<1> b=<x> a=<2> b=null",
	`{"value":1,"timestamp":0}`:                                                   "null<1> at 0",
	`{"value":1,"timestamp":-1}`:                                                  "null<1> at -1",
	`{"value":1,"timestamp":"1700000000000"}`:                                     "null<1> at 1700000000000",
}

var badLines = map[string]string{
	`{"key":"k"}`:   `no "value"`,
	`{"Value":"v"}`: `no "value", but the unknown field "Value"`,
	`{"topic":"t","partition":0,"offset":0,"tstype":"create","ts":1,"broker":1,"key":null,"payload":"v"}`: "kcat -J",
	`{"value":1,"kye":"k"}`:                `unknown field "kye"`,
	`{"value":1,"value":2}`:                `"value" is there twice`,
	`plain text`:                           `begins with "plain text"`,
	`null`:                                 `begins with "null"`,
	`[{"value":1}]`:                        "splits an array",
	`{`:                                    "joins the lines",
	"{\"value\":1}\r{\"value\":2}":         "only LF and CRLF",
	`{"value":1} {"value":2}`:              "not JSON at byte 13",
	`{"value":"cut`:                        "not JSON",
	"{\"value\":\"caf\xe9\"}":              "not UTF-8",
	`{"value":"a\ud83d"}`:                  `\ud83d is half of a character`,
	`{"key":"\uDC00x","value":1}`:          `"key": \uDC00 is half`,
	`{"value":"a","value_encoding":"hex"}`: `want "base64"`,
	`{"value":"a!","value_encoding":"base64"}`: "illegal base64",
	`{"value":1234,"value_encoding":"base64"}`: "want a string in Base64",
	`{"value":1,"timestamp":1.5}`:              "want milliseconds",
	`{"value":1,"timestamp":-2}`:               "want milliseconds",
	`{"value":1,"timestamp":1700000000000000}`: "want milliseconds",
	`{"value":1,"headers":"a=b"}`:              "want a list",
	`{"value":1,"headers":["a","b"]}`:          "header 1: want an object",
	`{"value":1,"headers":[{"value":"v"}]}`:    `header 1: no "key"`,
	`{"value":1,"headers":[{"key":"k"}]}`:      `header 1: no "value"`,
}

func TestJSONThatSomebodyHasTyped(t *testing.T) {
	for line, want := range typedLines {
		if r, err := ParseRecordJSON([]byte(line), false); err != nil || describe(r) != want {
			t.Errorf("%s: got %q and the error %v, want %q", line, describe(r), err, want)
		}
	}
}

func TestJSONThatWouldLoseSomethingIsRefused(t *testing.T) {
	for line, want := range badLines {
		if r, err := ParseRecordJSON([]byte(line), false); r != nil || err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got the error %v, want %q", line, err, want)
		}
	}
	for _, line := range []string{`{"value":1}`, `{"value":1,"partition":-1}`, `{"value":1,"partition":4294967296}`} {
		if _, err := ParseRecordJSON([]byte(line), true); err == nil || !strings.Contains(err.Error(), `"partition"`) {
			t.Errorf("%s: got the error %v, want one about the partition", line, err)
		}
	}
}

func FuzzParseRecordJSON(f *testing.F) {
	for _, lines := range []map[string]string{typedLines, badLines} {
		for line := range lines {
			f.Add([]byte(line))
		}
	}
	f.Fuzz(func(t *testing.T, line []byte) {
		r, err := ParseRecordJSON(line, false)
		if r == nil {
			return
		}
		if err != nil || len(r.Key)+len(r.Value) > len(line) {
			t.Errorf("got %s and the error %v", describe(r), err)
		}
	})
}
