// Package textfile reads text as editors, spreadsheets and shells save it:
// with a byte-order mark, in UTF-16, or with CR or CRLF line ends. It also
// has the syntax of Java's properties files.
package textfile

import (
	"bytes"
	"errors"
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ErrEncoding reports input that starts with a UTF-16 or UTF-32 byte-order
// mark and is not valid UTF-16 text.
var ErrEncoding = errors.New("the text is UTF-32, or UTF-16 that is damaged or cut off; save it as UTF-8")

// Decode returns data as NewReader reads it, with CRLF and CR replaced by LF.
func Decode(data []byte) ([]byte, error) {
	text, err := io.ReadAll(NewReader(bytes.NewReader(data)))
	if err != nil {
		return nil, err
	}
	return WithLF(text), nil
}

// WithLF returns text with CRLF and CR replaced by LF.
func WithLF(text []byte) []byte {
	if !bytes.Contains(text, []byte("\r")) {
		return text
	}
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	return bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))
}

// NewReader returns a reader that drops a leading byte-order mark from r and,
// if the mark says UTF-16, converts the rest to UTF-8. Line ends, and input
// without a mark, pass unchanged.
func NewReader(r io.Reader) io.Reader {
	return transform.NewReader(r, &strict{Transformer: unicode.BOMOverride(transform.Nop)})
}

// strict fails where the library's decoder would put U+FFFD for damage, or would read UTF-32 as UTF-16 with
// NULs, since the result would be another name or password than the one that was saved.
type strict struct {
	transform.Transformer
	started, utf16 bool
}

func (s *strict) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	if !s.started {
		s.utf16 = HasUTF16Mark(src)
	}
	nDst, nSrc, err = s.Transformer.Transform(dst, src, atEOF)
	s.started = s.started || nSrc > 0
	if text := dst[:nDst]; s.utf16 && bytes.ContainsAny(text, "\x00\ufffd") {
		return bytes.IndexAny(text, "\x00\ufffd"), nSrc, ErrEncoding
	}
	return nDst, nSrc, err
}

// HasUTF16Mark reports whether data starts with one of UTF-16's byte-order marks.
func HasUTF16Mark(data []byte) bool {
	return bytes.HasPrefix(data, []byte("\xff\xfe")) || bytes.HasPrefix(data, []byte("\xfe\xff"))
}
