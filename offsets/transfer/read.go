package transfer

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/base/textfile"
	"github.com/muster-io/muster/registry"
)

// acceptedForms follows the error for a file of an unknown form.
const acceptedForms = `want /consumers/GROUP/offsets/TOPIC/PARTITION:OFFSET, CSV with [GROUP,]TOPIC,PARTITION,OFFSET, or a JSON export`

// jsonForm follows the error for JSON of another tool.
const jsonForm = `, such as {"version":1,"offsets":[{"group":"G","topic":"T","partition":0,"offset":5}]}`

var (
	errEmpty        = fmt.Errorf("%w: it has no offsets (%s)", ErrFormat, acceptedForms)
	errNoGroup      = errors.New("it names no group; give one with --group")
	errUnrecognized = errors.New("not an offset")
	errLongRow      = fmt.Errorf("it is longer than %d MiB", maxPiece>>20)
	errPartial      = errors.New("the file is incomplete, because a broker did not answer when it was written")
)

// Parse reads a file of offsets: any Format, the JSON of a Comparison or Lag, or a table
// from Muster, kafka-consumer-groups or ConsumerOffsetChecker. Offsets without a group get
// the given one. The notes are for the user.
//
// Parse never returns a part of a file. It fails with ErrFormat if any line is invalid, or
// if a file other than JSON has no offsets. It checks the file before it keeps any offset, so it
// reads r twice if r can seek, and otherwise copies large input to a temporary file.
func Parse(r io.Reader, group string) (lines []Line, notes []string, err error) {
	end, err := textfile.EndOfLarge(r)
	if err != nil {
		return nil, nil, fmt.Errorf("read offsets: %w", err)
	}
	var checked, p *parser
	err = textfile.ReadTwice(r, maxFile, func(r io.Reader) error {
		checked = &parser{group: group, unclosed: len(end) > 0 && !bytes.HasSuffix(end, []byte("}"))}
		return checked.read(r)
	}, func(r io.Reader) error {
		p = &parser{group: group, keep: true, report: checked.report, lines: slices.Grow([]Line(nil), checked.count)}
		return p.read(r)
	})
	switch {
	case errors.Is(err, ErrFormat):
		return nil, nil, err
	case errors.Is(err, textfile.ErrTooLarge):
		return nil, nil, fmt.Errorf("%w: it is larger than 1 GiB", ErrFormat)
	case err != nil:
		return nil, nil, fmt.Errorf("read offsets: %w", err)
	}
	if p.without > 0 {
		p.notes = append(p.notes, fmt.Sprintf("left out %s without an offset", safetext.Count(p.without, "partition")))
	}
	p.noteSimilarGroups()
	return p.lines, p.notes, nil
}

// read reads the whole file once.
func (p *parser) read(r io.Reader) error {
	in := bufio.NewReaderSize(textfile.NewReader(r), maxLine)
	head, err := in.Peek(maxLine)
	isJSON := bytes.HasPrefix(bytes.TrimSpace(head), []byte("{"))
	switch {
	case err != nil && err != io.EOF:
		return fmt.Errorf("%w: %w", ErrFormat, err)
	case bytes.Contains(firstContent.Find(head), []byte{0}):
		return fmt.Errorf("%w: it is binary, or UTF-16 without a byte-order mark; save it as UTF-8 text", ErrFormat)
	case isJSON && p.unclosed:
		p.bad.add("JSON", errors.New("it is cut off, or something follows the document"))
	case isJSON:
		if err := p.readJSON(in); err != nil {
			p.bad = problems{}
			_, damaged := err.(damage)
			p.otherJSON = !damaged && !errors.Is(err, errPartial)
			p.bad.add("JSON", err)
		}
	default:
		lines := newLineReader(in)
		p.readLines(lines)
		err := lines.scanner.Err()
		if errors.Is(err, bufio.ErrTooLong) {
			err = errLongRow
		}
		p.bad.add(fmt.Sprintf("line %d", lines.number+1), err)
	}
	switch err := p.bad.err(ErrFormat); {
	case errors.Is(err, errNoGroup) && p.count == 0:
		return fmt.Errorf("%w: %w", ErrFormat, errNoGroup)
	case errors.Is(err, errUnrecognized):
		return fmt.Errorf("%w (%s)", err, acceptedForms)
	case isJSON && err != nil && p.otherJSON:
		return fmt.Errorf("%w (%s%s)", err, acceptedForms, jsonForm)
	case err != nil:
		return err
	case p.count == 0 && !isJSON:
		return errEmpty
	}
	return nil
}

// givesUp reports whether the file is refused without reading beyond an offset in it. titles are the lines
// that are problems unless a header follows.
func (p *parser) givesUp(offset int64, titles int, source func() string) bool {
	ends, err := p.patience.ends(offset, p.count+p.without, p.bad.count()+titles)
	if err != nil {
		p.bad.add(source(), err)
	}
	p.bad.cutShort = ends && err == nil
	return ends
}

func (p *parser) addLine(l Line) {
	p.count++
	if p.keep {
		p.lines = append(p.lines, l)
	}
}

// noteSimilarGroups points out names that differ only in case, as after a spreadsheet has
// capitalized a cell.
func (p *parser) noteSimilarGroups() {
	first := map[string]string{}
	for _, l := range p.lines {
		folded := strings.ToLower(l.Group)
		if other, seen := first[folded]; !seen {
			first[folded] = l.Group
		} else if other != l.Group {
			p.notef("%q and %q are different groups", other, l.Group)
		}
	}
}

// firstContent matches the first line that is neither empty nor a comment.
var firstContent = regexp.MustCompile(`(?:^|[\r\n])[ \t]*[^#\s][^\r\n]*`)

// parser collects what a file holds.
type parser struct {
	group string // of offsets that name none
	keep  bool   // false only checks the file
	lines []Line
	count int // of the lines, whether they are kept or not
	notes []string
	bad   problems
	// report is what surrounds the rows of a Comparison or Lag. It is nil until the file has been read once.
	report   *jsonReport
	patience patience
	unclosed bool // the file is known not to end as JSON does
	// otherJSON is set if the file as a whole is no JSON that Muster writes.
	otherJSON bool

	without int // partitions that the file lists without an offset
}

func (p *parser) notef(format string, args ...any) {
	if len(p.notes) == maxProblems {
		return
	}
	if note := fmt.Sprintf(format, args...); !slices.Contains(p.notes, note) {
		p.notes = append(p.notes, note)
	}
}

// add completes l with the numbers as the file spells them.
func (p *parser) add(l Line, partition, offset string) error {
	n, err := wholeNumber("partition", partition, 32)
	if err != nil {
		return err
	}
	l.Partition = int32(n)
	if l.Offset, err = wholeNumber("offset", offset, 64); err != nil {
		return err
	}
	if l.Group == "" {
		return errNoGroup
	}
	if l.Group != safetext.Name(l.Group) || l.Group[0] == '#' { // valid, but often an accident of editing
		p.notef("the name of group %q is taken exactly as it is written", l.Group)
	}
	p.addLine(l)
	return l.check()
}

// wholeNumber accepts 5.0 and 5.00, which spreadsheets write. It refuses 5.000, which may
// mean thousands, and exponents, which have lost digits.
func wholeNumber(what, text string, bits int) (int64, error) {
	text = strings.TrimSpace(text)
	if text == "" {
		return 0, fmt.Errorf("the %s is missing", what)
	}
	digits, fraction, _ := strings.Cut(strings.Replace(text, ",", ".", 1), ".")
	n, err := strconv.ParseInt(digits, 10, bits)
	if err != nil || !strings.HasPrefix("00", fraction) {
		return 0, fmt.Errorf("%s %.40q: want a whole number in plain digits", what, text)
	}
	return n, nil
}

// trailingComment matches an offset and the comment after it. A group's name may contain #.
var trailingComment = regexp.MustCompile(`(/offsets/[^:]*:\s*\d+)\s+#.*`)

// readLines reads paths with offsets. If the first line that is no comment has no path, it reads a table.
func (p *parser) readLines(in *lineReader) {
	empty := 0 // the first empty line, until an offset follows it
	begun, store := false, ""
	for !p.givesUp(in.offset, 0, in.source) && in.next() {
		line := strings.TrimSpace(in.text)
		isContent := line != "" && line[0] != '#'
		if isContent && !begun && !strings.Contains(line, "/consumers/") {
			p.bad = problems{} // a table has other rules for comments
			p.readTable(in)
			return
		}
		begun = begun || isContent
		switch {
		case len(line) > maxLine:
			p.bad.add(in.source(), errors.New("it is longer than 64 KiB"))
		case line == partialMark:
			p.bad.add(in.source(), fmt.Errorf("%w; delete this line to use the rest", errPartial))
		case line == TopicMark:
			store = registry.StorageTopic
		case line == "" && empty == 0:
			empty = in.number
		case isContent:
			source := in.source()
			if empty > 0 {
				p.notef("line %d is empty: the tool of Kafka 0.8.2 would have stopped there, but the lines after it are read too", empty)
				empty = -1
			}
			if strings.Contains(line, "#") {
				line = trailingComment.ReplaceAllString(line, "$1")
			}
			if path, null := strings.CutSuffix(line, ":null"); null { // ExportZkOffsets, for a node without data
				_, err := ParsePath(path)
				p.bad.add(source, err)
				p.without++
				continue
			}
			l, err := ParseLine(line)
			l.Source, l.Store = source, store
			p.bad.add(source, err)
			p.addLine(l)
		}
	}
}
