package records

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/base/textfile"
)

const (
	// MaxLine bounds a line whatever its topic allows. Brokers take requests of up to 100 MiB.
	MaxLine = 96 << 20
	// The input is read in chunks of at most chunkBytes, and chunksAhead of them before they are asked for.
	chunkBytes  = 64 << 10
	chunksAhead = 32

	byteOrderMark = "\ufeff"
	noteUTF16     = "converted UTF-16 to UTF-8; --raw keeps the bytes"
)

// ErrPause says that the time has come before the next line.
var ErrPause = errors.New("the input has paused")

var errNotUTF16 = errors.New("the input begins with the byte-order mark of UTF-16, but is damaged, binary or without a line end: save it as UTF-8, or pass --raw to keep its bytes")

// Lines splits an input into lines.
type Lines struct {
	chunks    <-chan chunk
	raw       bool
	checkSize func(int) error

	chunk          // is what is left of the latest one
	begun [][]byte // has the parts of a line that has not ended
	size  int      // of those parts
}

type chunk struct {
	data []byte
	note string // in the first chunk, says how the input was decoded
	err  error  // ends the input after data
}

// ReadLines reads in a goroutine, since a read from a terminal or a pipe cannot be interrupted: it ends with
// its input, or with the next read after ctx, or with the process. checkSize may refuse a line that has at least so many bytes.
func ReadLines(ctx context.Context, in io.Reader, raw bool, checkSize func(int) error) *Lines {
	chunks := make(chan chunk, chunksAhead)
	go func() {
		var note string
		if !raw {
			in, note = decodeInput(bufio.NewReader(in))
		}
		buffer := make([]byte, chunkBytes)
		for err := error(nil); err == nil; note = "" {
			var n int
			n, err = in.Read(buffer)
			// Binary data that begins like UTF-16 may decode, but then it lacks even a line end.
			isBinary := note == noteUTF16 && n > 0 && !bytes.ContainsFunc(buffer[:n], func(r rune) bool { return r < utf8.RuneSelf })
			if isBinary || errors.Is(err, textfile.ErrEncoding) {
				n, note, err = 0, "", errNotUTF16
			}
			select {
			case chunks <- chunk{bytes.Clone(buffer[:n]), note, err}:
			case <-ctx.Done():
				return
			}
		}
	}()
	return &Lines{chunks: chunks, raw: raw, checkSize: checkSize}
}

// TakeNote returns, once, a sentence about how the input is decoded, if that deserves one.
func (l *Lines) TakeNote() (note string) {
	note, l.note = l.note, ""
	return note
}

// Next returns the next line without its end, and io.EOF after the last one. The line is not nil. Next returns
// ErrPause if pause fires while it waits, and may then be called again.
func (l *Lines) Next(ctx context.Context, pause <-chan time.Time) ([]byte, error) {
	for {
		part, rest, ended := bytes.Cut(l.data, []byte("\n"))
		l.data = rest
		if len(part) > 0 {
			l.begun = append(l.begun, part)
			l.size += len(part)
		}
		if err := l.checkBegun(); err != nil {
			return nil, err
		}
		isLast := l.err == io.EOF && l.size > 0
		if ended || isLast {
			return l.takeLine(), nil
		}
		if l.err != nil {
			return nil, l.err
		}
		due := pause
		if len(l.chunks) > 0 {
			due = nil
		}
		select {
		case next := <-l.chunks:
			l.chunk = chunk{next.data, cmp.Or(l.note, next.note), next.err}
		case <-due:
			return nil, ErrPause
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (l *Lines) checkBegun() error {
	size := l.size
	if !l.raw && size > 0 && bytes.HasSuffix(l.begun[len(l.begun)-1], []byte("\r")) {
		size--
	}
	if size > MaxLine {
		return fmt.Errorf("longer than the limit of %d bytes for any line", MaxLine)
	}
	return l.checkSize(size)
}

func (l *Lines) takeLine() []byte {
	line := bytes.Join(l.begun, nil)
	if !l.raw {
		line = bytes.TrimSuffix(line, []byte("\r"))
	}
	clear(l.begun)
	l.begun = l.begun[:0]
	l.size = 0
	return line
}

// decodeInput honours a byte-order mark. Input without one is not given to the decoder, which would hold
// back a short first line from a terminal until it has seen three bytes.
func decodeInput(in *bufio.Reader) (r io.Reader, note string) {
	head, err := in.Peek(1)
	if err == nil && head[0] >= byteOrderMark[0] {
		head, err = in.Peek(len(byteOrderMark))
	}
	r = in
	if err == io.EOF {
		r = bytes.NewReader(head) // A terminal reports the end only once.
	}
	switch {
	case string(head) == byteOrderMark:
		return textfile.NewReader(r), "removed a byte-order mark; --raw keeps it"
	case textfile.HasUTF16Mark(head):
		return textfile.NewReader(r), noteUTF16
	}
	return r, ""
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
	NullEmpty bool // the caller makes empty keys and values null
	Lines     int
	likely    string // a common separator in a line that lacks the given one

	empty, keyless, emptyKey, emptyValue, padded, marked, returns, utf16, envelopes, kcat lineTally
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
			s.emptyKey.add(s.Lines, len(key) == 0 && !s.NullEmpty)
			s.emptyValue.add(s.Lines, len(value) == 0 && !s.NullEmpty)
		} else if i := bytes.IndexAny(line, "\t;,|:"); i >= 0 && s.likely == "" {
			s.likely = strings.ReplaceAll(string(line[i]), "\t", `\t`)
		}
	}
	if !s.Raw {
		s.padded.add(s.Lines, len(bytes.Trim(r.Key, ` "`)) < len(r.Key))
		s.marked.add(s.Lines, bytes.HasPrefix(line, []byte(byteOrderMark)))
		s.returns.add(s.Lines, bytes.IndexByte(line, '\r') >= 0 && utf8.Valid(line))
		s.utf16.add(s.Lines, bytes.IndexByte(line, 0) >= 0 && unmarkedUTF16.Match(line))
		s.envelopes.add(s.Lines, bytes.HasPrefix(line, []byte(`{"topic":`)) && envelopeStart.Match(line))
		s.kcat.add(s.Lines, bytes.HasPrefix(line, []byte(`{"topic":`)) && kcatStart.Match(line))
	}
	return r
}

var (
	unmarkedUTF16 = regexp.MustCompile(`^\x00?([\t -~]\x00){2}`)
	envelopeStart = regexp.MustCompile(`^\{"topic":"[^"]+","partition":\d+,"offset":\d+,"timestamp":`)
)

// Warnings returns a message for each kind of doubtful line. It calls emptyValue if a key has an empty value, which
// deserves a warning only in some topics.
func (s *LineSplitter) Warnings(emptyValue func() string) (list []string) {
	add := func(t lineTally, what string) {
		if t.lines > 0 && what != "" {
			list = append(list, fmt.Sprintf("%d of %s, first line %d: %s", t.lines, safetext.Count(s.Lines, "line"), t.first, what))
		}
	}
	hint := ""
	if s.likely != "" {
		hint = fmt.Sprintf("; did you mean -K '%s'?", s.likely)
	}
	if s.NullEmpty {
		add(s.empty, "empty, and written as a record with a null value; kcat would skip it")
	} else {
		add(s.empty, "empty, and written as an empty record; kcat would skip it")
	}
	add(s.emptyKey, "an empty key is a key too, and chooses one partition for all such records; -Z makes it null")
	if s.emptyValue.lines > 0 {
		add(s.emptyValue, emptyValue())
	}
	add(s.keyless, fmt.Sprintf("no %q, so no key%s", s.Separator, hint))
	add(s.padded, "spaces or quotes around the key are part of it")
	add(s.marked, "a byte-order mark is part of the record")
	add(s.returns, "a CR is part of the record; only LF and CRLF end a line")
	add(s.utf16, "looks like UTF-16 without a byte-order mark, and was not converted")
	add(s.envelopes, "looks like the JSON of muster consume, and was stored whole; --input json reads the record from it")
	add(s.kcat, "looks like the JSON of kcat -J, and was stored whole; "+kcatAdvice)
	return list
}
