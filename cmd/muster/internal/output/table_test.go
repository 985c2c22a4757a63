package output

import (
	"bytes"
	"encoding/json"
	"io"
	"log/slog"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/advice"
)

func fitted(t *testing.T, width int, rows ...[]any) string {
	t.Helper()
	var b strings.Builder
	err := printFitted(&b, width, func(w io.Writer) {
		for _, cells := range rows {
			Row(w, cells...)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func TestTableLayout(t *testing.T) {
	rows := [][]any{
		{"TOPIC", "MEMBER", "DUE", "LAG", "REASON"},
		{"注文", "vm:79c5605a-df44-4889-a1ce-5e3945712dcb", "", 1234567890123, "the member before it left the group"},
		{" a", "vm:79c5615a-df44-4889-a1ce-5e3945712dcb", "", 0, Cell("b joined")},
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
		width := terminal.MinWidth + int(more)
		rows := [][]any{{"KEY", "OWNER", "TO", "IN-TOPIC-LAG"}, {a, a + b + a, number, b}, {b, a + a, 1, a, "surplus"}, {a}}
		for _, out := range []string{fitted(t, width, rows...), fitted(t, width, rows[1:]...)} {
			wantFitting(t, "table", out, width)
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
	wantFitting(t, "yaml", text, 0)
	if got, err := yaml.YAMLToJSON([]byte(text)); err != nil || string(got) != string(want) {
		t.Errorf("%s\nreads as %s, %v", text, got, err)
	}
}

// wantFitting checks that text has nothing unprintable and, unless width is 0, that it fits.
func wantFitting(t *testing.T, what, text string, width int) {
	t.Helper()
	for line := range strings.SplitSeq(text, "\n") {
		if safetext.Escape(line) != line || width > 0 && terminal.TextWidth(line) > width {
			t.Errorf("%s: unsafe or too wide: %q", what, line)
		}
	}
}

// The tables can be split at blanks into as many fields as the header has.
func TestRowsHaveAllFields(t *testing.T) {
	var b bytes.Buffer
	Row(&b, "", "x", 5)
	if got := strings.Fields(b.String()); len(got) != 3 || got[0] != "-" {
		t.Errorf("%q", b.String())
	}
}

func TestCommandInACellStaysWhole(t *testing.T) {
	const command = "muster groups drain shop rdkafka-79c5605a-df44-4889-a1ce-5e3945712dcb --undo --profile staging"
	for width := terminal.MinWidth; width < 160; width++ {
		got := fitted(t, width, []any{"CODE", "NEXT", "WHAT"}, []any{"drained", command, "the member stays drained; to end that, run: " + command + "; then wait"})
		if strings.Count(got, command) != 2 {
			t.Fatalf("width %d:\n%s", width, got)
		}
	}
}

func TestLogLeavesUsersTextAlone(t *testing.T) {
	const note = " (to reach this cluster, a command needs --registry-root /prod)"
	complete := nameFlagsInLog(advice.New(nil, "/prod"))
	for key, want := range map[string]string{"member": "", "client": "", "how": "", "key": "", "error": note, slog.MessageKey: note} {
		if got := complete(nil, slog.String(key, "muster status")).Value.String(); got != "muster status"+want {
			t.Errorf("%s=%q", key, got)
		}
	}
}
