// Package textfile reads text as editors, spreadsheets and shells save it:
// with a byte-order mark, in UTF-16, or with CR or CRLF line ends. It also
// has the syntax of Java's properties files.
package textfile

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"unicode/utf16"
	"unicode/utf8"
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
// without a mark, pass unchanged. The reader waits for no more input than the
// next character needs, so r may be a pipe or a terminal.
func NewReader(r io.Reader) io.Reader { return &reader{in: bufio.NewReader(r)} }

type reader struct {
	in      *bufio.Reader
	started bool
	order   binary.ByteOrder // nil unless the input is UTF-16
	out     bytes.Buffer     // converted and not yet read
	err     error            // returned after all buffered input
}

func (r *reader) Read(p []byte) (int, error) {
	if !r.started {
		r.started = true
		switch {
		case r.skip("\xef\xbb\xbf"):
		case r.skip("\xfe\xff"):
			r.order = binary.BigEndian
		case r.skip("\xff\xfe"):
			r.order = binary.LittleEndian
			if r.skip("\x00\x00") { // the rest of UTF-32's mark
				r.err = ErrEncoding
			}
		}
	}
	if r.order == nil {
		if r.err != nil && r.in.Buffered() == 0 {
			return 0, r.err
		}
		return r.in.Read(p)
	}
	for r.err == nil && (r.out.Len() == 0 || r.out.Len() < len(p) && r.in.Buffered() >= 4) {
		r.err = r.convertRune()
	}
	if r.out.Len() > 0 {
		return r.out.Read(p)
	}
	return 0, r.err
}

// skip consumes mark if the input continues with it.
func (r *reader) skip(mark string) bool {
	for i := range len(mark) {
		if r.err != nil {
			return false
		}
		var head []byte
		head, r.err = r.in.Peek(i + 1)
		if string(head) != mark[:i+1] {
			return false
		}
	}
	r.in.Discard(len(mark))
	return true
}

// convertRune moves one UTF-16 character from the input to r.out.
func (r *reader) convertRune() error {
	c, err := r.readUnit()
	if err != nil {
		return err
	}
	if utf16.IsSurrogate(c) {
		low, err := r.readUnit()
		if err != nil && err != io.EOF {
			return err
		}
		c = utf16.DecodeRune(c, low)
		if c == utf8.RuneError {
			return ErrEncoding
		}
	}
	r.out.WriteRune(c)
	return nil
}

func (r *reader) readUnit() (rune, error) {
	b, err := r.in.Peek(2)
	if len(b) == 1 && err == io.EOF {
		err = ErrEncoding
	}
	if err != nil {
		return 0, err
	}
	c := rune(r.order.Uint16(b))
	r.in.Discard(2)
	return c, nil
}
