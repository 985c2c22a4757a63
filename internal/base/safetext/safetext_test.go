package safetext

import (
	"encoding/json"
	"testing"
	"unicode/utf8"
)

func TestText(t *testing.T) {
	for _, c := range []struct{ in, escaped, name, cell string }{
		{"", "", "", ""},
		{`a\b 注文 é`, `a\b 注文 é`, `a\b 注文 é`, `a\b 注文 é`},
		{"a\xff\x1b[2J", `a\xff\x1b[2J`, `"a\xff\x1b[2J"`, "a\xff\x1b[2J"},
		{"\u009b\u202e\n", `\u009b\u202e\n`, `"\u009b\u202e\n"`, "\u009b\u202e\n"},
		{" =1", " =1", `" =1"`, "' =1"},
		{"\tx", `\tx`, `"\tx"`, "'\tx"},
		{"-", "-", "-", "-"},
		{"-12", "-12", "-12", "-12"},
		{"-1+1", "-1+1", "-1+1", "'-1+1"},
		{"'@x", "'@x", "'@x", "''@x"},
		{"'x", "'x", "'x", "'x"},
	} {
		got := [...]string{Escape(c.in), Name(c.in), ProtectCell(c.in)}
		if want := [...]string{c.escaped, c.name, c.cell}; got != want {
			t.Errorf("%q: got %q, want %q", c.in, got, want)
		}
	}
}

func FuzzRoundTrip(f *testing.F) {
	for _, s := range []string{"=1", "'=1", "' '+x", "'-", "'", "\x7f\u009b\U000e0041", "\xff"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		if got := RestoreCell(ProtectCell(s)); got != s {
			t.Errorf("cell %q came back as %q", s, got)
		}
		encoded, _ := json.Marshal(s)
		text := EscapeJSON(string(encoded))
		var got string
		if err := json.Unmarshal([]byte(text), &got); err != nil || Escape(text) != text || utf8.ValidString(s) && got != s {
			t.Errorf("JSON %q of %q decodes to %q, %v", text, s, got, err)
		}
	})
}

func TestJoinersStayOnlyWhereTheyShow(t *testing.T) {
	for _, name := range []string{"می\u200cخواهم", "👩\u200d💻", "❤\ufe0f\u200d🔥", "അവന്\u200d"} {
		if got := Name(name); got != name {
			t.Errorf("%q is shown as %s", name, got)
		}
	}
	for _, name := range []string{"a\u200cb", "é\u200dé", "\u200cم", "م\u200c", "م\u200c\u200cم"} {
		if Name(name) == name {
			t.Errorf("%q is shown as it is", name)
		}
	}
}
