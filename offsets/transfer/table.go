package transfer

import (
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// layout describes the rows of a table.
type layout struct {
	separator rune     // ' ' for aligned columns
	columns   []string // in upper case, with hyphens
	offset    string   // the column of the offsets
	headed    bool
	topicAt   int  // position of TOPIC in the header
	byKafka   bool // Kafka's tools printed it, and they write unknown or -1 for no offset
}

// remark matches what spreadsheets, Kafka's tools and Java print around a table.
var remark = regexp.MustCompile(`^("?#|sep=.$|[,;|\s]*$|Consumer group '.*' has no active members|(Warning|WARN|Note): ` +
	`|(Error: )?Could not fetch offset .* due to missing offset data|BROKER INFO$|\d+ -> \S+:\d+$` +
	`|\[\d{4}-[-\d :,.]+\] (WARN|INFO) |log4j:WARN |SLF4J: |(OpenJDK|Java HotSpot).* VM warning: |Picked up \w*JAVA\w*OPTIONS: )`)

// failure matches the lines by which Kafka's tools say that rows are missing, or lack an offset that exists.
var failure = regexp.MustCompile(`^(Error: |Could not fetch offset |No broker for partition |Exiting due to|Error while executing ` +
	`|Consumer group .* is rebalancing|\[\d{4}-[-\d :,.]+\] (ERROR|FATAL) )`)

// notTitle matches a line that must not be skipped as a title: it may be a row, or say
// that rows are missing.
var notTitle = regexp.MustCompile(`^Error|/consumers/|[,;|\t]\s*"?\d+"?\s*[,;|\t]|\s\d+\s+\d+(\s|$)`)

// readTable reads CSV and the aligned tables of kafka-consumer-groups and
// ConsumerOffsetChecker, which repeat their header for each group.
// It begins at the current line of in.
func (p *parser) readTable(in *lineReader) {
	var table *layout
	var titles problems // lines before the table; they are errors unless a header follows
	for more := true; more; more = !p.givesUp(in.offset, titles.count(), in.source) && in.next() {
		line, trimmed := in.text, strings.TrimSpace(in.text)
		isRemark := remark.MatchString(trimmed) && !table.startsWithGroup(trimmed)
		if trimmed == "" || isRemark {
			continue
		}
		source := in.source()
		if failure.MatchString(trimmed) {
			p.bad.add(source, fmt.Errorf("%.200q: offsets may be missing; delete this line to use the rest", trimmed))
			continue
		}
		if header := layoutOfHeader(line); header != nil {
			if len(titles.named) > 0 {
				p.notef("the text above the header in %s is ignored", source)
			}
			table, titles = header, problems{}
			continue
		}
		if table == nil {
			table = layoutOfRow(line)
		}
		if table == nil {
			list := &titles
			if notTitle.MatchString(trimmed) {
				list = &p.bad
			}
			list.add(source, fmt.Errorf("%.60q is %w", line, errUnrecognized))
			continue
		}
		row, err := table.wholeRow(in)
		if err == nil {
			err = p.addRow(table, row, source)
		}
		p.bad.add(source, err)
	}
	if len(p.bad.named) == 0 {
		p.bad.named, p.bad.more = titles.named, titles.more
	}
}

// wholeRow returns the current line, with those that a quoted cell spans.
func (t *layout) wholeRow(in *lineReader) (string, error) {
	quotes := strings.Count(in.text, `"`)
	if t.separator == ' ' || quotes%2 == 0 {
		return in.text, nil
	}
	row := []byte(in.text)
	for ending := in.ending; quotes%2 == 1 && in.next(); ending = in.ending {
		row = append(append(row, ending...), in.text...)
		quotes += strings.Count(in.text, `"`)
		if len(row) > maxPiece {
			return "", fmt.Errorf("its quote is not closed within %d MiB", maxPiece>>20)
		}
	}
	return string(row), nil
}

// startsWithGroup reports whether a line that looks like a comment is the row of a group
// whose name starts with #. CSV quotes such a name; an aligned table cannot.
func (t *layout) startsWithGroup(line string) bool {
	if strings.HasPrefix(line, `"#`) {
		return notTitle.MatchString(line)
	}
	return t != nil && t.separator == ' ' && len(line) > 1 && line[0] == '#' && line[1] != ' ' && notTitle.MatchString(line)
}

const separators = ",;\t|"

// layoutOfHeader returns nil if line is not a header.
func layoutOfHeader(line string) *layout {
	if len(line) > maxLine {
		return nil
	}
	line = strings.ToUpper(line)
	if !strings.Contains(line, "PARTITION") && !strings.Contains(line, "PID") {
		return nil
	}
	for _, separator := range separators + " " {
		t := &layout{separator: separator, headed: true}
		cells, _ := t.split(line)
		for _, name := range cells {
			t.columns = append(t.columns, strings.Join(strings.Fields(strings.ReplaceAll(name, "_", " ")), "-"))
		}
		candidates := []string{"NEW-OFFSET", "CURRENT-OFFSET", "IN-REGISTRY", "OFFSET"}
		has := func(name string) bool { return slices.Contains(t.columns, name) }
		checker := has("PID") && has("LOGSIZE") && !has("PARTITION") // ConsumerOffsetChecker
		if checker {
			t.columns[slices.Index(t.columns, "PID")] = "PARTITION"
		} else if separator == ' ' { // our own aligned tables alter their cells
			candidates = candidates[:2]
		}
		t.topicAt = strings.Index(line, "TOPIC")
		if i := slices.IndexFunc(candidates, has); i >= 0 && has("TOPIC") && has("PARTITION") {
			t.offset, t.byKafka = candidates[i], checker || candidates[i] == "CURRENT-OFFSET"
			return t
		}
	}
	return nil
}

// layoutOfRow recognizes the rows of kafka-consumer-groups --reset-offsets --export.
func layoutOfRow(line string) *layout {
	columns := []string{"GROUP", "TOPIC", "PARTITION", "OFFSET"}
	for _, separator := range separators {
		t := &layout{separator: separator, offset: "OFFSET"}
		cells, _ := t.split(line)
		if n := len(cells); n == 3 || n == 4 {
			if _, err := wholeNumber("partition", cells[n-2], 32); err == nil {
				t.columns = columns[4-n:]
				return t
			}
		}
	}
	return nil
}

// split returns the cells of a row, without empty ones after the last column.
func (t *layout) split(row string) ([]string, error) {
	if t.separator != ' ' && strings.Count(row, string(t.separator)) > maxLine { // each cell costs memory
		return nil, fmt.Errorf("it has more than %d columns", maxLine)
	}
	if t.separator == ' ' {
		cells, runes := strings.Fields(row), []rune(row)
		if at := t.topicAt; len(cells) > len(t.columns) && at > 0 && at < len(runes) && runes[at-1] == ' ' && t.columns[0] == "GROUP" {
			cells = append([]string{strings.TrimSpace(string(runes[:at]))}, strings.Fields(string(runes[at:]))...) // a name with spaces
		}
		return cells, nil
	}
	r := csv.NewReader(strings.NewReader(row))
	r.Comma, r.TrimLeadingSpace = t.separator, t.separator != '\t'
	cells, err := r.Read()
	if err != nil {
		return nil, cmp.Or(errors.Unwrap(err), err) // without the reader's line number
	}
	for i, cell := range cells {
		line, column := r.FieldPos(i)
		quoted := line > 1 || column <= len(row) && row[column-1] == '"'
		if !quoted && i != slices.Index(t.columns, "METADATA") {
			cell = strings.TrimSpace(cell)
		}
		if t.headed {
			cell = safetext.RestoreCell(cell)
		}
		cells[i] = cell
	}
	for len(cells) > len(t.columns) && cells[len(cells)-1] == "" {
		cells = cells[:len(cells)-1]
	}
	return cells, nil
}

func (p *parser) addRow(t *layout, row, source string) error {
	cells, err := t.split(row)
	if err != nil {
		return err
	}
	// In an aligned table, the cells after the offset may be empty or contain spaces.
	if t.separator != ' ' && len(cells) != len(t.columns) || len(cells) <= slices.Index(t.columns, t.offset) {
		return fmt.Errorf("%.80q has %d columns, want %d", row, len(cells), len(t.columns))
	}
	named := map[string]string{}
	for i, name := range t.columns[:min(len(cells), len(t.columns))] {
		if other, ok := named[name]; ok && name != "" && other != cells[i] {
			return fmt.Errorf("two columns are named %s", name)
		}
		named[name] = cells[i]
	}
	add := func(column, store string) error {
		offset, ok := named[column]
		offset = strings.TrimSpace(offset)
		if t.byKafka && (offset == "-1" || strings.EqualFold(offset, "unknown")) {
			p.without++
			return nil
		}
		if !ok || t.headed && (offset == "-" || strings.EqualFold(offset, "none")) {
			return nil
		}
		l := Line{Group: p.group, Topic: strings.TrimSpace(named["TOPIC"]), Store: store, Source: source}
		for _, name := range []string{"GROUP-ID", "CONSUMER-GROUP", "GROUP"} {
			if group, ok := named[name]; ok && group == "" {
				return errors.New("the group is missing")
			} else if ok {
				l.Group = group
			}
		}
		if metadata := named["METADATA"]; metadata != "-" && store != registry.StorageRegistry {
			l.Metadata = metadata
		}
		return p.add(l, named["PARTITION"], offset)
	}
	if t.offset == "IN-REGISTRY" {
		return cmp.Or(add("IN-REGISTRY", registry.StorageRegistry), add("IN-TOPIC", registry.StorageTopic))
	}
	return add(t.offset, strings.Trim(named["STORE"], "-"))
}
