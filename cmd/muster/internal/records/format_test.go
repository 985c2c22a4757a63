package records

import (
	"strconv"
	"testing"
	"time"

	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

func TestConsumeFormatsOfBinaryRecords(t *testing.T) {
	r := &consumer.Record{Timestamp: time.UnixMilli(1), Value: []byte("\x1b\xff"), Headers: []consumer.Header{{Key: "\u009b", Value: []byte{}}}}
	plain, _ := ParseFormat(`%s\r`)
	for want, f := range map[string]Format{
		"\x1b\xff\r":      plain,
		`\x1b\xff` + "\r": plain.Escaped(),
		`{"topic":"","partition":0,"offset":0,"timestamp":1,"key":null,"value":"G/8=","value_encoding":"base64","headers":[{"key":"\u009b","value":""}]}` + "\n": {AppendRecordJSON},
	} {
		if got := string(f.Print(nil, r)); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestFormat(t *testing.T) {
	r := &consumer.Record{Partition: registry.Partition{Topic: "orders", Home: 1, Number: 3}, Offset: 42,
		Timestamp: time.UnixMilli(1796009568591), Key: []byte("k"), Value: []byte("v%s")}
	for text, want := range map[string]string{
		`%s\n`:                      "v%s\n",
		`%t %p %o %k %s %T\t%%\\\n`: "orders 3 42 k v%s 1796009568591\t%\\\n",
		`plain`:                     "plain",
		``:                          "",
	} {
		f, err := ParseFormat(text)
		if err != nil {
			t.Errorf("%q: %v", text, err)
			continue
		}
		if got := string(f.Print(nil, r)); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
	f, err := ParseFormat("%N")
	if err != nil {
		t.Fatal(err)
	}
	before := time.Now().UnixNano()
	if n, err := strconv.ParseInt(string(f.Print(nil, r)), 10, 64); err != nil || n < before || n > time.Now().UnixNano() {
		t.Errorf("%%N printed %d after %d: %v", n, before, err)
	}
	for _, text := range []string{"%", `\`, "%x", `\q`} {
		if _, err := ParseFormat(text); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}
