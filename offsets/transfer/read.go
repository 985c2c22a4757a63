package transfer

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/base/textfile"
)

var (
	errEmpty        = fmt.Errorf("%w: it has no offsets", ErrFormat)
	errNoGroup      = errors.New("it names no group; give one with --group")
	errUnrecognized = errors.New("not an offset")
	errPartial      = errors.New("the file is incomplete, because a broker did not answer when it was written")
)

// Read is like Parse for a file that names its groups, but accepts an empty file.
func Read(r io.Reader) ([]Line, error) {
	lines, _, err := Parse(r, "")
	if errors.Is(err, errEmpty) {
		return nil, nil
	}
	return lines, err
}

// Parse reads a file of offsets: any Format, the JSON of a Comparison or Lag, or a table
// from Muster, kafka-consumer-groups or ConsumerOffsetChecker. Offsets without a group get
// the given one. The notes are for the user.
//
// Parse never returns a part of a file. It fails with ErrFormat if any line is invalid, or
// if a file other than JSON has no offsets.
func Parse(r io.Reader, group string) (lines []Line, notes []string, err error) {
	var b strings.Builder
	if _, err := io.Copy(&b, io.LimitReader(textfile.NewReader(r), maxFile+1)); errors.Is(err, textfile.ErrEncoding) {
		return nil, nil, fmt.Errorf("%w: %w", ErrFormat, err)
	} else if err != nil {
		return nil, nil, fmt.Errorf("read offsets: %w", err)
	}
	p, text := &parser{group: group}, b.String()
	first := firstContent.FindString(text)
	isJSON := strings.HasPrefix(strings.TrimSpace(text), "{")
	switch {
	case len(text) > maxFile:
		return nil, nil, fmt.Errorf("%w: it is larger than 1 GiB", ErrFormat)
	case strings.Contains(first, "\x00"):
		return nil, nil, fmt.Errorf("%w: it is binary, or UTF-16 without a byte-order mark; save it as UTF-8 text", ErrFormat)
	case isJSON:
		p.bad.add("JSON", p.readJSON(text))
	case first == "" || strings.Contains(first, "/consumers/"):
		p.readLines(text)
	default:
		p.readTable(text)
	}
	switch err := p.bad.err(ErrFormat); {
	case errors.Is(err, errNoGroup) && len(p.lines) == 0:
		return nil, nil, fmt.Errorf("%w: %w", ErrFormat, errNoGroup)
	case errors.Is(err, errUnrecognized):
		return nil, nil, fmt.Errorf("%w (want /consumers/GROUP/offsets/TOPIC/PARTITION:OFFSET, CSV with [GROUP,]TOPIC,PARTITION,OFFSET, or a JSON export)", err)
	case err != nil:
		return nil, nil, err
	case len(p.lines) == 0 && !isJSON:
		return nil, nil, errEmpty
	}
	if p.without > 0 {
		p.notes = append(p.notes, fmt.Sprintf("left out %s without an offset", safetext.Count(p.without, "partition")))
	}
	p.noteSimilarGroups()
	return p.lines, p.notes, nil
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
	lines []Line
	notes []string
	bad   problems

	without int // partitions that the file lists without an offset
}

func (p *parser) notef(format string, args ...any) {
	if note := fmt.Sprintf(format, args...); len(p.notes) < maxProblems && !slices.Contains(p.notes, note) {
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
	p.lines = append(p.lines, l)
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

// cutLine splits text at the first LF, CRLF or CR.
func cutLine(text string) (line, rest string) {
	i := strings.IndexAny(text, "\r\n")
	if i < 0 {
		return text, ""
	}
	return text[:i], strings.TrimPrefix(strings.TrimPrefix(text[i:], "\r"), "\n")
}

// trailingComment matches an offset and the comment after it. A group's name may contain #.
var trailingComment = regexp.MustCompile(`(/offsets/[^:]*:\s*\d+)\s+#.*`)

func (p *parser) readLines(text string) {
	empty := 0 // the first empty line, until an offset follows it
	for n := 1; text != ""; n++ {
		var line string
		line, text = cutLine(text)
		source := fmt.Sprintf("line %d", n)
		line = strings.TrimSpace(line)
		switch {
		case len(line) > maxLine:
			p.bad.add(source, errors.New("it is longer than 64 KiB"))
		case line == partialMark:
			p.bad.add(source, fmt.Errorf("%w; delete this line to use the rest", errPartial))
		case line == "" && empty == 0:
			empty = n
		case line != "" && line[0] != '#':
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
			l.Source = source
			p.bad.add(source, err)
			p.lines = append(p.lines, l)
		}
	}
}
