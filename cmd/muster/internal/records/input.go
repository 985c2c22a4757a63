package records

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/base/textfile"
)

const (
	// MaxLine is the longest value that fits the client's largest batch, of 1,000,012 bytes.
	MaxLine = 999_936
	// linesAhead is how many lines are read before they are asked for.
	linesAhead = 1024
	// sniffBytes of the input decide whether it is UTF-16.
	sniffBytes = 512

	byteOrderMark = "\ufeff"
)

// InputLine is a line of stdin, or the error that ended the input.
type InputLine struct {
	Data []byte
	Note string // on the first line, how the input was decoded
	Err  error
}

// ReadLines reads in a goroutine, since a read from a terminal or a pipe cannot be
// interrupted: it ends with its input, or with the next line after ctx, or with
// the process.
func ReadLines(ctx context.Context, in io.Reader, raw bool) <-chan InputLine {
	lines := make(chan InputLine, linesAhead)
	go func() {
		defer close(lines)
		var note string
		if !raw {
			in, note = decodeInput(bufio.NewReader(in))
		}
		r := bufio.NewReaderSize(in, MaxLine+len("\r\n"))
		for more := true; more; note = "" {
			data, err := r.ReadSlice('\n')
			if err == io.EOF {
				if more, err = false, nil; len(data) == 0 {
					return
				}
			}
			data = bytes.TrimSuffix(data, []byte("\n"))
			if !raw {
				data = bytes.TrimSuffix(data, []byte("\r"))
			}
			if len(data) > MaxLine {
				err = fmt.Errorf("longer than the limit of %d bytes", MaxLine)
			}
			select {
			case lines <- InputLine{bytes.Clone(data), note, err}:
				more = more && err == nil
			case <-ctx.Done():
				return
			}
		}
	}()
	return lines
}

// decodeInput honours a byte-order mark, unless the input is binary and only begins like UTF-16.
func decodeInput(in *bufio.Reader) (r io.Reader, note string) {
	// Wait for no more than the first line: the input may be a terminal.
	var head []byte
	var err error
	marked := false
	for err == nil && len(head) < sniffBytes && (!bytes.Contains(head, []byte("\n")) || marked && !endsUTF16Line(head)) {
		head, err = in.Peek(len(head) + 1)
		marked = bytes.HasPrefix(head, []byte("\xff\xfe")) || bytes.HasPrefix(head, []byte("\xfe\xff"))
	}
	r = in
	if err == io.EOF {
		r = bytes.NewReader(head) // a terminal reports the end only once
	}
	switch {
	case bytes.HasPrefix(head, []byte(byteOrderMark)):
		return textfile.NewReader(r), "removed a byte-order mark; --raw keeps it"
	case marked && isUTF16Text(head):
		return textfile.NewReader(r), "converted UTF-16 to UTF-8; --raw keeps the bytes"
	case marked:
		return r, "the input has a byte-order mark but is not UTF-16 text, so it is not converted"
	}
	return r, ""
}

func endsUTF16Line(head []byte) bool {
	return len(head)%2 == 0 && (bytes.HasSuffix(head, []byte("\n\x00")) || bytes.HasSuffix(head, []byte("\x00\n")))
}

// isUTF16Text reports whether head decodes, has some ASCII, if only a newline, and has no NUL.
func isUTF16Text(head []byte) bool {
	text, err := textfile.Decode(head)
	if errors.Is(err, textfile.ErrEncoding) && len(head) == sniffBytes {
		text, err = textfile.Decode(head[:sniffBytes-2]) // head may end within a character
	}
	return err == nil && bytes.IndexByte(text, 0) < 0 && (len(text) == 0 || bytes.ContainsFunc(text, func(r rune) bool { return r < utf8.RuneSelf }))
}

var separatorEscape = regexp.MustCompile(`\\([tnr]|x[[:xdigit:]]{2})`)

// ParseSeparator expands kcat's escapes. Any other backslash stands for itself.
func ParseSeparator(text string) []byte {
	return []byte(separatorEscape.ReplaceAllStringFunc(text, func(escape string) string {
		char, _ := strconv.Unquote(`"` + escape + `"`) // the pattern admits only valid escapes
		return char
	}))
}

// LineSplitter makes records of lines, and counts the lines that were probably meant otherwise.
type LineSplitter struct {
	Separator []byte
	Raw       bool
	Lines     int
	likely    string // a common separator in a line that lacks the given one

	empty, keyless, padded, marked, returns, utf16 lineTally
}

type lineTally struct{ lines, first int }

func (t *lineTally) add(line int, found bool) {
	if !found {
		return
	}
	t.lines++
	if t.first == 0 {
		t.first = line
	}
}

// Record returns the record for the next line.
func (s *LineSplitter) Record(line []byte) *kgo.Record {
	s.Lines++
	r := &kgo.Record{Value: line}
	s.empty.add(s.Lines, len(line) == 0)
	if len(s.Separator) > 0 {
		key, value, ok := bytes.Cut(line, s.Separator)
		s.keyless.add(s.Lines, !ok)
		if ok {
			r.Key, r.Value = key, value
		} else if i := bytes.IndexAny(line, "\t;,|:"); i >= 0 && s.likely == "" {
			s.likely = strings.ReplaceAll(string(line[i]), "\t", `\t`)
		}
	}
	if !s.Raw {
		s.padded.add(s.Lines, len(bytes.Trim(r.Key, ` "`)) < len(r.Key))
		s.marked.add(s.Lines, bytes.HasPrefix(line, []byte(byteOrderMark)))
		s.returns.add(s.Lines, bytes.IndexByte(line, '\r') >= 0 && utf8.Valid(line))
		s.utf16.add(s.Lines, bytes.IndexByte(line, 0) >= 0 && unmarkedUTF16.Match(line))
	}
	return r
}

var unmarkedUTF16 = regexp.MustCompile(`^\x00?([\t -~]\x00){2}`)

// Warnings returns a message for each kind of doubtful line.
func (s *LineSplitter) Warnings() (list []string) {
	add := func(t lineTally, what string) {
		if t.lines > 0 {
			list = append(list, fmt.Sprintf("%d of %s, first line %d: %s", t.lines, safetext.Count(s.Lines, "line"), t.first, what))
		}
	}
	hint := ""
	if s.likely != "" {
		hint = fmt.Sprintf("; did you mean -K '%s'?", s.likely)
	}
	add(s.empty, "empty, and written as an empty record; kcat would skip it")
	add(s.keyless, fmt.Sprintf("no %q, so no key%s", s.Separator, hint))
	add(s.padded, "spaces or quotes around the key are part of it")
	add(s.marked, "a byte-order mark is part of the record")
	add(s.returns, "a CR is part of the record; only LF and CRLF end a line")
	add(s.utf16, "looks like UTF-16 without a byte-order mark, and was not converted")
	return list
}
