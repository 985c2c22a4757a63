package transfer

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"
)

// A file is read piece by piece, so that a wrong one is refused early and in little memory.
const (
	// maxPiece bounds a line, a row and a value of JSON other than the list of offsets.
	maxPiece = 1 << 20
	// maxFiller bounds the text between two offsets, such as comments.
	maxFiller = 16 << 20
	// The search for further problems ends after this many, or this far behind the first.
	maxCounted, maxAfterProblem = 10_000, 1 << 20
	// maxMembers bounds the fields of a JSON document, outside of its lists.
	maxMembers = 1000
)

var errFiller = fmt.Errorf("%d MiB before it have no offset", maxFiller>>20)

// A lineReader reads lines that end in LF, CRLF or CR.
type lineReader struct {
	scanner *bufio.Scanner
	text    string // of the current line
	ending  string // of the current line
	number  int    // of the current line, from 1
	offset  int64  // the bytes up to the end of the current line
}

func newLineReader(r io.Reader) *lineReader {
	scanner := bufio.NewScanner(r)
	scanner.Buffer(make([]byte, 64<<10), maxPiece)
	scanner.Split(func(data []byte, atEOF bool) (int, []byte, error) {
		i := bytes.IndexAny(data, "\r\n")
		mayBeCRLF := i >= 0 && data[i] == '\r' && i+1 == len(data) && !atEOF
		switch {
		case i < 0 && atEOF && len(data) > 0:
			i = len(data) - 1
		case i < 0 || mayBeCRLF:
			return 0, nil, nil
		case bytes.HasPrefix(data[i:], []byte("\r\n")):
			i++
		}
		return i + 1, data[:i+1], nil
	})
	return &lineReader{scanner: scanner}
}

func (r *lineReader) next() bool {
	if !r.scanner.Scan() {
		return false
	}
	whole := r.scanner.Text()
	r.text = strings.TrimRight(whole, "\r\n")
	r.ending = whole[len(r.text):]
	r.number++
	r.offset += int64(len(whole))
	return true
}

func (r *lineReader) source() string { return fmt.Sprintf("line %d", r.number) }

// A patience decides when a file is so plainly wrong that the rest is not read.
type patience struct {
	found     int   // the entries so far
	foundAt   int64 // where the last one ended
	problemAt int64 // where the first problem ended, or 0
}

// ends takes the number of entries and of problems up to an offset in the file. err is set if the problems
// do not explain the end.
func (w *patience) ends(offset int64, found, problems int) (ends bool, err error) {
	if found != w.found {
		w.found, w.foundAt = found, offset
	}
	switch {
	case problems == 0:
		w.problemAt = 0
	case w.problemAt == 0:
		w.problemAt = offset
	case problems >= maxCounted || offset-w.problemAt > maxAfterProblem:
		return true, nil
	}
	if offset-w.foundAt > maxFiller {
		return true, errFiller
	}
	return false, nil
}

var errLongValue = fmt.Errorf("a value is longer than %d MiB; want the output of offsets export, show or lag", maxPiece>>20)

// A jsonReader reads a document value by value, and knows the line that it has reached.
type jsonReader struct {
	*json.Decoder
	in       io.Reader
	read     int64 // the bytes that the decoder has got
	newlines int   // among them
	ended    bool  // the decoder has wanted more than there is
	mark     int64 // where the current value begins
}

func newJSONReader(in io.Reader) *jsonReader {
	r := &jsonReader{in: in}
	r.Decoder = json.NewDecoder(r)
	r.UseNumber()
	return r
}

// Read serves the decoder, which would keep a value of any length in memory.
func (r *jsonReader) Read(p []byte) (int, error) {
	if r.read-r.mark > maxPiece {
		return 0, errLongValue
	}
	n, err := r.in.Read(p[:min(len(p), 64<<10)])
	r.read += int64(n)
	r.ended = n == 0 && err == io.EOF
	r.newlines += bytes.Count(p[:n], []byte("\n"))
	return n, err
}

// unread returns what the decoder has got and not decoded, and the line in which that begins.
func (r *jsonReader) unread() (text []byte, line int) {
	text, _ = io.ReadAll(r.Buffered())
	return text, 1 + r.newlines - bytes.Count(text, []byte("\n"))
}

func (r *jsonReader) token() (json.Token, error) {
	r.mark = r.InputOffset()
	token, err := r.Token()
	return token, r.explain(err)
}

func (r *jsonReader) value() (raw json.RawMessage, err error) {
	r.mark = r.InputOffset()
	if err := r.Decode(&raw); err != nil {
		return nil, r.explain(err)
	}
	if !utf8.Valid(raw) { // the decoder would change the names
		return nil, errors.New("it is not valid UTF-8; save it as UTF-8")
	}
	return raw, nil
}

// explain words an error of the decoder in terms of the file.
func (r *jsonReader) explain(err error) error {
	syntax, isSyntax := errors.AsType[*json.SyntaxError](err)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || isSyntax && r.ended {
		return errors.New("it is cut off")
	}
	if !isSyntax && !errors.Is(err, errLongValue) {
		return err
	}
	text, line := r.unread()
	if isSyntax {
		fault := int64(len(text)) - (r.read - syntax.Offset) - 1 // the offset counts the wrong byte
		line += bytes.Count(text[:max(fault, 0)], []byte("\n"))
	}
	return fmt.Errorf("line %d: %w", line, err)
}

// decode stores the value that r has just read, and reports errors in terms of the file instead of Go's
// types. path is what precedes the names of the value's fields.
func (r *jsonReader) decode(raw []byte, path string, into any, strict bool) error {
	dec := json.NewDecoder(bytes.NewReader(raw))
	if strict {
		dec.DisallowUnknownFields()
	}
	err := dec.Decode(into)
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		_, line := r.unread()
		line -= bytes.Count(raw[min(int(e.Offset), len(raw)):], []byte("\n"))
		return fmt.Errorf("line %d: %q cannot be of type %s", line, strings.Trim(path+"."+e.Field, "."), e.Value)
	}
	if err != nil {
		return fmt.Errorf("want the output of offsets export, show or lag: %.200s", strings.TrimPrefix(err.Error(), "json: "))
	}
	return nil
}
