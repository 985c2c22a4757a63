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
	rivals    []string // other columns whose names say that they may have the offsets
	unknown   []string // columns that no known tool writes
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
		if parts := joinedRows.FindStringSubmatch(trimmed); parts != nil {
			table, titles = p.addJoinedRows(parts[1], parts[2], source), problems{}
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
		candidates := []string{"NEW-OFFSET", "TARGET-OFFSET", "CURRENT-OFFSET", "RESET-TO", "IN-REGISTRY", "OFFSET"}
		has := func(name string) bool { return slices.Contains(t.columns, name) }
		checker := has("PID") && has("LOGSIZE") && !has("PARTITION") // ConsumerOffsetChecker
		if checker {
			t.columns[slices.Index(t.columns, "PID")] = "PARTITION"
		} else if separator == ' ' { // our own aligned tables alter their cells
			candidates = candidates[:3]
		}
		t.topicAt = strings.Index(line, "TOPIC")
		if i := slices.IndexFunc(candidates, has); i >= 0 && has("TOPIC") && has("PARTITION") {
			t.offset, t.byKafka = candidates[i], checker || candidates[i] == "CURRENT-OFFSET"
			t.sortColumns()
			return t
		}
	}
	return nil
}

// targetColumns are the names of a column that has the offsets to which a group is to move.
var targetColumns = []string{"NEW-OFFSET", "TARGET-OFFSET", "RESET-TO"}

// plainColumn matches the names of columns that are known not to have a group's offsets.
var plainColumn = regexp.MustCompile(`^(|GROUP|GROUP-ID|CONSUMER-GROUP|TOPIC|PARTITION|BROKER|STORE|METADATA|DIFFERENCE|COMMITTED|OWNER|HOST|CONSUMER-ID|CLIENT-ID` +
	`|.*LAG|.*EPOCH|LOGSIZE|LOG-(START|END)(-OFFSET)?|(END|START|BEGINNING|EARLIEST|LATEST)-OFFSET)$`)

// offsetColumn matches the names that people give to a column of offsets.
var offsetColumn = regexp.MustCompile(`OFFSET|\b(TO|NEW|TARGET|RESET|REWIND|REPLAY|SEEK|MOVE|SET|POSITION|WANT(ED)?|DESIRED|CORRECT(ED)?|NEXT|AFTER)\b`)

// sortColumns finds the columns that the user may have meant in place of t.offset.
func (t *layout) sortColumns() {
	if t.offset == "CURRENT-OFFSET" && t.separator != ' ' && slices.Contains(t.columns, "RESET-TO") {
		t.offset, t.byKafka = "RESET-TO", false
	}
	isTarget := slices.Contains(targetColumns, t.offset)
	for _, name := range t.columns {
		replaced := isTarget && slices.Contains([]string{"CURRENT-OFFSET", "OLD-OFFSET", "IN-REGISTRY", "IN-TOPIC", "OFFSET"}, name)
		switch {
		case name == t.offset, replaced, name == "IN-TOPIC", plainColumn.MatchString(name):
		case offsetColumn.MatchString(name), name == "IN-REGISTRY":
			t.rivals = append(t.rivals, name)
		default:
			t.unknown = append(t.unknown, name)
		}
	}
}

// checkColumns refuses a row that has two different offsets. It says which column counts if an unknown one has numbers.
func (p *parser) checkColumns(t *layout, named map[string]string) error {
	offset, _ := wholeNumber("offset", named[t.offset], 64) // the row's reader reports the error
	differs := func(column string) bool {
		cell := strings.TrimSpace(named[column])
		n, err := wholeNumber("offset", cell, 64)
		if err == nil {
			return n != offset
		}
		beginsWithDigit := cell != "" && '0' <= cell[0] && cell[0] <= '9'
		isDateOrTime := strings.ContainsAny(cell, ":-/")
		return beginsWithDigit && !isDateOrTime
	}
	if i := slices.IndexFunc(t.rivals, differs); i >= 0 {
		return fmt.Errorf("the columns %s and %.80s have different offsets; delete one of them, or name only the right one NEW-OFFSET", t.offset, t.rivals[i])
	}
	if i := slices.IndexFunc(t.unknown, differs); i >= 0 && t.separator != ' ' {
		p.notef("the offsets are those of the column %s; the column %.80q is ignored", t.offset, t.unknown[i])
		t.unknown = slices.Delete(t.unknown, i, i+1)
	}
	return nil
}

// joinedRows matches the header of kafka-consumer-groups --reset-offsets, which some releases print on one line with all rows.
var joinedRows = regexp.MustCompile(`^((?:GROUP\s+)?TOPIC\s+PARTITION\s+NEW-OFFSET)\s+(\S+\s+(?:\S+\s+)?\d+\s+\d+(?:\s.*)?)$`)

// addJoinedRows adds the rows that follow their header in one line, and returns their layout.
func (p *parser) addJoinedRows(header, rows, source string) *layout {
	t := layoutOfHeader(header)
	for cells := range slices.Chunk(strings.Fields(rows), len(t.columns)) {
		p.bad.add(source, p.addRow(t, strings.Join(cells, " "), source))
	}
	return t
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
	if err := p.checkColumns(t, named); err != nil {
		return err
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
