package transfer

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/base/textfile"
	"github.com/muster-io/muster/registry"
)

// exactBytes returns s in base64 if a JSON string cannot hold it, and otherwise "".
func exactBytes(s string) string {
	if utf8.ValidString(s) {
		return ""
	}
	return base64.StdEncoding.EncodeToString([]byte(s))
}

// writeJSON writes a Document, with extra fields only where it would otherwise mislead.
func writeJSON(w io.Writer, lines []Line, incomplete bool) error {
	type exactLine struct {
		Line
		GroupBase64    string `json:"group_base64,omitempty"`
		MetadataBase64 string `json:"metadata_base64,omitempty"`
	}
	doc := struct {
		Version    int32       `json:"version"`
		Incomplete bool        `json:"incomplete,omitempty"`
		Offsets    []exactLine `json:"offsets"`
	}{documentVersion, incomplete, make([]exactLine, len(lines))}
	for i, l := range lines {
		if l.NoLog && l.Store == registry.StorageRegistry {
			l.Metadata = noLogMetadata
		}
		doc.Offsets[i] = exactLine{l, exactBytes(l.Group), exactBytes(l.Metadata)}
	}
	var b strings.Builder
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	if err := enc.Encode(doc); err != nil {
		return err
	}
	_, err := io.WriteString(w, safetext.EscapeJSON(b.String()))
	return err
}

// numeral is the text of a JSON value that should be a number, with or without quotes.
type numeral string

func (n *numeral) UnmarshalJSON(data []byte) error {
	*n = numeral(cmp.Or(strings.Trim(string(data), `"`), string(data)))
	return nil
}

// jsonEntry is a Line as a file may spell it.
type jsonEntry struct {
	Group         string   `json:"group"`
	GroupBytes    []byte   `json:"group_base64"`
	Topic         string   `json:"topic"`
	Partition     numeral  `json:"partition"`
	Broker        *numeral `json:"broker"`
	Store         string   `json:"store"`
	Offset        numeral  `json:"offset"`
	Epoch         *numeral `json:"leader_epoch"`
	TopicID       string   `json:"topic_id"`
	Metadata      string   `json:"metadata"`
	MetadataBytes []byte   `json:"metadata_base64"`
}

// jsonReport is what a Comparison and a Lag have in common, without their rows.
type jsonReport struct {
	Group      string     `json:"group"`
	GroupBytes []byte     `json:"group_base64"`
	TopicError string     `json:"topic_error"`
	InRegistry any        `json:"in_registry"` // tells it from other reports on partitions
	Partitions []struct{} `json:"partitions"`
}

// jsonRow is a row of a jsonReport.
type jsonRow struct {
	jsonEntry
	InRegistry *numeral `json:"in_registry"`
	InTopic    *numeral `json:"in_topic"`
}

// jsonDocument is a Document without its entries.
type jsonDocument struct {
	Version    numeral    `json:"version"`
	Incomplete bool       `json:"incomplete"`
	Offsets    []struct{} `json:"offsets"`
}

// jsonFile is a file that is being read. Its fields may come in any order, so it is read both as a document
// and as a report, and only its end tells which it is.
type jsonFile struct {
	in                   *jsonReader
	document             jsonDocument
	report               jsonReport
	entries, rows        parser
	noDocument, noReport error // the first reason why the file is no document, and why it is no report
}

// errGaveUp ends the reading of a list whose parser has the problems.
var errGaveUp = errors.New("too many problems")

func (p *parser) readJSON(in *jsonReader) error {
	f := &jsonFile{in: in, entries: *p, rows: *p}
	switch err := f.read(); {
	case errors.Is(err, errGaveUp) && f.rows.bad.count() > 0:
		*p = f.rows
		return nil
	case errors.Is(err, errGaveUp):
		*p = f.entries
		return f.noDocument
	case err != nil:
		return err
	case f.noReport != nil:
		return f.noReport
	case f.report.Partitions != nil && f.report.InRegistry != nil:
		if f.report.TopicError != "" {
			return fmt.Errorf(`%w; delete the field "topic_error" to use the rest`, errPartial)
		}
		*p = f.rows
		p.report = &f.report
		return nil
	case f.noDocument != nil:
		return f.noDocument
	}
	if version, err := wholeNumber("version", string(f.document.Version), 32); err != nil || version != documentVersion {
		return cmp.Or(err, fmt.Errorf("version %d, want %d", version, documentVersion))
	}
	if f.document.Incomplete {
		return fmt.Errorf(`%w; delete the field "incomplete" to use the rest`, errPartial)
	}
	*p = f.entries
	return nil
}

func (f *jsonFile) read() error {
	if _, err := f.in.token(); err != nil { // the opening brace
		return err
	}
	for n := 0; f.in.More(); n++ {
		name, err := f.in.token()
		if err != nil {
			return err
		}
		if n == maxMembers || f.in.InputOffset()-max(f.entries.patience.foundAt, f.rows.patience.foundAt) > maxFiller {
			return cmp.Or(f.noDocument, errors.New("it has too many fields"))
		}
		if err := f.readMember(fmt.Sprint(name)); err != nil {
			return err
		}
	}
	if _, err := f.in.token(); err != nil {
		return err
	}
	if _, err := f.in.Token(); errors.Is(err, textfile.ErrEncoding) {
		return err
	} else if !errors.Is(err, io.EOF) {
		return errors.New("something follows the document")
	}
	return nil
}

func (f *jsonFile) readMember(name string) (err error) {
	var value []byte
	switch {
	case strings.EqualFold(name, "offsets"):
		value, err = f.readList(name, &f.entries, f.addEntry)
	case strings.EqualFold(name, "partitions"):
		value, err = f.readList(name, &f.rows, f.addRow)
	default:
		value, err = f.in.value()
	}
	if err != nil {
		return err
	}
	key, _ := json.Marshal(name) // a string always has an encoding
	member := fmt.Appendf(nil, "{%s:%s}", key, value)
	f.noReport = cmp.Or(f.noReport, f.in.decode(member, "", &f.report, false))
	f.noDocument = cmp.Or(f.noDocument, f.in.decode(member, "", &f.document, true))
	return nil
}

// readList passes the elements of a list to add, and returns the list without them. It returns the
// value of a field that is no list.
func (f *jsonFile) readList(name string, p *parser, add func(index int, raw []byte) error) ([]byte, error) {
	switch token, err := f.in.token(); {
	case err != nil:
		return nil, err
	case token == json.Delim('{'):
		return nil, f.in.decode([]byte("{}"), name, new([]struct{}), false)
	case token != json.Delim('['):
		return json.Marshal(token)
	}
	for i := 0; f.in.More(); i++ {
		raw, err := f.in.value()
		if err == nil {
			err = add(i, raw)
		}
		if err != nil {
			return nil, err
		}
		if p.givesUp(f.in.InputOffset(), 0, func() string { return fmt.Sprintf("entry %d", i+1) }) {
			return nil, errGaveUp
		}
	}
	_, err := f.in.token()
	return []byte("[]"), err
}

func (f *jsonFile) addEntry(index int, raw []byte) error {
	var e jsonEntry
	if err := f.in.decode(raw, "offsets", &e, true); err != nil {
		return cmp.Or(f.noDocument, err)
	}
	f.entries.addEntry(index, e)
	return nil
}

func (f *jsonFile) addRow(index int, raw []byte) error {
	var row jsonRow
	if err := f.in.decode(raw, "partitions", &row, false); err != nil {
		return err
	}
	e := row.jsonEntry
	e.Group, e.GroupBytes = "unknown", nil // the name may follow the rows, so only the second reading checks it
	if report := f.rows.report; report != nil {
		e.Group, e.GroupBytes = report.Group, report.GroupBytes
	}
	if row.InTopic != nil {
		e.Store, e.Offset = registry.StorageTopic, *row.InTopic
		f.rows.addEntry(index, e)
	}
	if row.InRegistry != nil {
		e.Store, e.Offset, e.Metadata, e.MetadataBytes = registry.StorageRegistry, *row.InRegistry, "", nil
		f.rows.addEntry(index, e)
	}
	return nil
}

func (p *parser) addEntry(index int, e jsonEntry) {
	l := Line{Group: cmp.Or(string(e.GroupBytes), e.Group, p.group), Topic: strings.TrimSpace(e.Topic), Store: strings.TrimSpace(e.Store),
		Metadata: cmp.Or(string(e.MetadataBytes), e.Metadata), Source: fmt.Sprintf("entry %d", index+1)}
	if l.Metadata == noLogMetadata && l.Store == registry.StorageRegistry {
		l.Metadata, l.NoLog = "", true
	}
	if e.Broker != nil {
		n, err := wholeNumber("broker", string(*e.Broker), 32)
		l.Broker = new(int32(n))
		p.bad.add(l.Source, err)
	}
	if e.Epoch != nil && e.TopicID != "" {
		epoch, err := wholeNumber("leader_epoch", string(*e.Epoch), 32)
		id, badID := uuid.Parse(e.TopicID)
		if badID != nil {
			err = fmt.Errorf("topic_id %.40q is no id of a topic", e.TopicID)
		}
		l = l.WithEpoch(int32(epoch), id)
		p.bad.add(l.Source, err)
	}
	if e.Partition == "" || e.Offset == "" { // some encoders omit zeros
		p.notef("%s: a missing partition or offset counts as 0", l.Source)
	}
	p.bad.add(l.Source, p.add(l, string(cmp.Or(e.Partition, "0")), string(cmp.Or(e.Offset, "0"))))
}
