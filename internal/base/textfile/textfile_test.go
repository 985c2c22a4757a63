package textfile

import (
	"errors"
	"strings"
	"testing"
	"testing/iotest"
)

func TestDecode(t *testing.T) {
	for in, want := range map[string]string{
		"":                         "",
		"\xef\xbb":                 "\xef\xbb",
		"\xffa":                    "\xffa",
		"\xff\xfe":                 "",
		"\xef\xbb\xbfa\r\nb\rc\n":  "a\nb\nc\n",
		"\xff\xfe\xe9\x00\r\x00":   "é\n",
		"\xfe\xff\xd8\x3d\xde\x00": "\U0001F600",
	} {
		if got, err := Decode([]byte(in)); err != nil || string(got) != want {
			t.Errorf("Decode(%q) = %q, %v; want %q", in, got, err, want)
		}
	}
	for _, in := range []string{"\xff\xfea", "\xfe\xff\xd8\x3d", "\xfe\xff\xde\x00\x00a", "\xff\xfe\x00\x00a\x00\x00\x00"} {
		if _, err := Decode([]byte(in)); !errors.Is(err, ErrEncoding) {
			t.Errorf("Decode(%q): got %v, want ErrEncoding", in, err)
		}
	}
}

func TestReaderKeepsLineEnds(t *testing.T) {
	in := iotest.OneByteReader(strings.NewReader("\xff\xfe\xe9\x00\r\x00\n\x00"))
	if err := iotest.TestReader(NewReader(in), []byte("é\r\n")); err != nil {
		t.Error(err)
	}
}
