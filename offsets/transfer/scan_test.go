package transfer_test

import (
	"errors"
	"io"
	"runtime"
	"strings"
	"testing"

	"github.com/muster-io/muster/offsets/transfer"
)

// repeated is a text that repeats up to a size.
type repeated struct {
	text       string
	size, read int
}

func (r *repeated) Read(p []byte) (n int, _ error) {
	if r.read == r.size {
		return 0, io.EOF
	}
	for n < len(p) && r.read < r.size {
		copied := copy(p[n:min(len(p), n+r.size-r.read)], r.text[r.read%len(r.text):])
		n += copied
		r.read += copied
	}
	return n, nil
}

func TestAWrongFileIsRefusedBeforeItsEnd(t *testing.T) {
	const size = 20 << 20
	long := strings.Repeat(" ", 1000)
	for _, c := range []struct{ head, body, want string }{
		{"", "\x00", "binary"},
		{"", "a", "line 1: it is longer than 1 MiB"},
		{"", "a line of some log\n", "the rest was not read"},
		{"", "# a comment" + long + "\n", "have no offset"},
		{"/consumers/g/offsets/t/0:5\n", "wrong\n", "line 2"},
		{"g,t,0,5\n\"", "a cell\n", "quote is not closed"},
		{`{"data":[`, `{"a":1},`, "longer than 1 MiB"},
		{`{"a":"`, "a", "longer than 1 MiB"},
		{"{", `"a":1,`, "duplicate"},
		{"", `{"topic":"t","value":"v"}` + "\n", "something follows"},
		{`{"version":1,"offsets":[`, `{"a":1},`, `unknown field "a"`},
		{`{"version":1,"offsets":[`, `{"topic":"/"},`, "entry 1"},
		{`{"partitions":[`, `{"a":1},` + long, "have no offset"},
	} {
		body := &repeated{text: c.body, size: size}
		_, _, err := transfer.Parse(io.MultiReader(strings.NewReader(c.head), body), "g")
		if !errors.Is(err, transfer.ErrFormat) || !strings.Contains(err.Error(), c.want) || body.read == size {
			t.Errorf("%q and %.30q: %.300v after %d bytes; want %q", c.head, c.body, err, body.read, c.want)
		}
	}
}

// heapProbe is an empty input that measures the live heap when it is reached.
type heapProbe struct{ bytes int64 }

func (h *heapProbe) Read([]byte) (int, error) {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	h.bytes = int64(stats.HeapAlloc)
	return 0, io.EOF
}

func TestALargeFileIsKeptOnlyIfItIsRight(t *testing.T) {
	const count = 40_000
	padding := strings.Repeat(" ", 1000)
	for _, c := range []struct{ head, body, end string }{
		{"", "/consumers/g/offsets/t/0:5" + padding + "\n", ""},
		{`{"version":1,"offsets":[`, `{"topic":"t","partition":0,"offset":5},` + padding, `{"topic":"t"}]}`},
	} {
		var before, atEnd heapProbe
		parse := func(end string) ([]transfer.Line, error) {
			body := &repeated{text: c.body, size: count * len(c.body)}
			list, _, err := transfer.Parse(io.MultiReader(&before, strings.NewReader(c.head), body, &atEnd, strings.NewReader(end)), "g")
			return list, err
		}
		if _, err := parse("cut"); !errors.Is(err, transfer.ErrFormat) || atEnd.bytes-before.bytes > 24<<20 {
			t.Errorf("%.30q: %v, in %d MiB", c.body, err, (atEnd.bytes-before.bytes)>>20)
		}
		if list, err := parse(c.end); err != nil || len(list) < count || list[count-1].Offset != 5 {
			t.Errorf("%.30q: %d offsets, %v", c.body, len(list), err)
		}
	}
}

func TestJSONIsReadInAnyOrderAndBlamedByLine(t *testing.T) {
	for text, want := range map[string]string{
		`{"partitions":[{"topic":"t","partition":0,"in_registry":5}],"in_registry":true,"group":"late"}`: "group late t:0",
		`{"OFFSETS":[{"group":"g","topic":"t"}],"version":1}`:                                            "group g t:0",
		"{\"version\":1,\n\"offsets\":[\n{\"group\":\"g\",\"topic\":\"t\"},\n{\n\"group\":7\n}\n]}":      "line 5",
		"{\"version\":1,\n\"offsets\":[\n{\"group\":\"g\",\"topic\":\"t\"},\n{\n\"group\" 7\n}\n]}":      "line 5",
		"{\"version\":1,\n\"offsets\":[\n{\"group\":\"g\",\"topic\":\"t\"}\n{\n\"group\":7\n}\n]}":       "line 4",
		`{"version":1,"offsets":{}}`: `"offsets" cannot be an object`,
		`{"version":1,"offsets":[`:   "cut off",
		`{"version":1`:               "cut off",
	} {
		list, _, err := transfer.Parse(strings.NewReader(text), "")
		var got string
		if err != nil {
			got = err.Error()
		} else {
			got = list[0].String()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
}
