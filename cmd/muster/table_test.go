package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/internal/testkit/daemontest"
)

func fitted(t *testing.T, width int, rows ...[]any) string {
	t.Helper()
	var b strings.Builder
	err := printFitted(&b, width, func(w io.Writer) {
		for _, cells := range rows {
			row(w, cells...)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return b.String()
}

// wantSafe checks that text has nothing unprintable and, unless width is 0, that it fits.
func wantSafe(t *testing.T, what, text string, width int) {
	t.Helper()
	for line := range strings.SplitSeq(text, "\n") {
		if safetext.Escape(line) != line || width > 0 && textWidth(line) > width {
			t.Errorf("%s: unsafe or too wide: %q", what, line)
		}
	}
}

func TestTableLayout(t *testing.T) {
	rows := [][]any{
		{"TOPIC", "MEMBER", "DUE", "LAG", "REASON"},
		{"注文", "vm:79c5605a-df44-4889-a1ce-5e3945712dcb", "", 1234567890123, "the member before it left the group"},
		{" a", "vm:79c5615a-df44-4889-a1ce-5e3945712dcb", "", 0, cell("b joined")},
	}
	for width, want := range map[int]string{0: `
TOPIC    MEMBER                                   DUE  LAG            REASON
注文     vm:79c5605a-df44-4889-a1ce-5e3945712dcb  -    1234567890123  the member before it left the group
"\x20a"  vm:79c5615a-df44-4889-a1ce-5e3945712dcb  -    0              b_joined
`, 60: `
TOPIC  MEMBER      LAG            REASON
注文   vm:79c560…  1234567890123  the member before it left
                                  the group
" a"   vm:79c561…  0              b joined
(shortened to fit; -o wide shows all)
`, 50: `
TOPIC  MEMBER      LAG
注文   vm:79c560…  1234567890123
  REASON: the member before it left the group
" a"   vm:79c561…  0
  REASON: b joined
(shortened to fit; -o wide shows all)
`} {
		if got := "\n" + fitted(t, width, rows...); got != want {
			t.Errorf("width %d:%s\nwant%s", width, got, want)
		}
	}
}

func FuzzTable(f *testing.F) {
	for i, s := range []string{"", "a\xff\t\n", "注", "e\u0301", "1", "a, ", "-", "…"} {
		f.Add(strings.Repeat(s, 90), s, uint8(i*9))
	}
	f.Fuzz(func(t *testing.T, a, b string, more uint8) {
		const number = "-9223372036854775807"
		width := minTerminalWidth + int(more)
		rows := [][]any{{"KEY", "OWNER", "TO", "IN-TOPIC-LAG"}, {a, a + b + a, number, b}, {b, a + a, 1, a, "surplus"}, {a}}
		for _, out := range []string{fitted(t, width, rows...), fitted(t, width, rows[1:]...)} {
			wantSafe(t, "table", out, width)
			if !strings.Contains(out, number) {
				t.Errorf("the number is cut:\n%s", out)
			}
		}
	})
}

func TestYAMLMeansTheSameAsJSON(t *testing.T) {
	want, err := json.Marshal(map[string]any{
		"no": []any{"on", "", "1e3", "~", "a: b #c", "\x1b\x7f\u0085\u202e\U000e0041\n注", nil, true, int64(1<<63 - 1), 0.5},
		"- ": []any{[]any{[]any{}, 1}, map[string]any{"a": map[string]any{}, "b": map[string]any{"c": "d"}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	text, err := jsonToYAML(want)
	if err != nil {
		t.Fatal(err)
	}
	wantSafe(t, "yaml", text, 0)
	if got, err := yaml.YAMLToJSON([]byte(text)); err != nil || string(got) != string(want) {
		t.Errorf("%s\nreads as %s, %v", text, got, err)
	}
}

func TestEmptyListings(t *testing.T) {
	for _, line := range []string{"topics list", "brokers list", "brokers clients"} {
		status, out, stderr := ask(t, "", strings.Fields(line+" --registry-root /empty-listings")...)
		if status != 0 || strings.Count(out, "\n") != 1 || !strings.Contains(stderr, "none yet") {
			t.Errorf("%s: status %d, %q, %q", line, status, out, stderr)
		}
	}
}

func TestListingsWithSilentBroker(t *testing.T) {
	parallel(t)
	s := newStage(t, "/listings-silent")
	s.topic("orders", 1)
	for i, address := range []string{daemontest.Address(t), live.daemon.Address()} {
		host, port, _ := net.SplitHostPort(address)
		plant(t, s.st, s.root.Broker(int32(i+1)), fmt.Sprintf(`{"version":1,"host":%q,"port":%s}`, host, port), s.lease)
	}
	for line, want := range map[string]string{
		"topics list": "orders", "topics describe orders": "\n0 ", "brokers list": "no\n2 ",
		"brokers describe 1": "\norders ", "brokers clients -o json": `"broker": 2`,
	} {
		if _, out, stderr := ask(t, "", strings.Fields(line+" --registry-root /listings-silent")...); !strings.Contains(out, want) {
			t.Errorf("%s: no %q in\n%s%s", line, want, out, stderr)
		}
	}
}
