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

	"github.com/muster-io/muster/internal/base/safetext"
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
	Metadata      string   `json:"metadata"`
	MetadataBytes []byte   `json:"metadata_base64"`
}

// jsonReport is what a Comparison and a Lag have in common.
type jsonReport struct {
	Group      string `json:"group"`
	GroupBytes []byte `json:"group_base64"`
	TopicError string `json:"topic_error"`
	InRegistry any    `json:"in_registry"` // tells it from other reports on partitions
	Partitions []struct {
		jsonEntry
		InRegistry *numeral `json:"in_registry"`
		InTopic    *numeral `json:"in_topic"`
	} `json:"partitions"`
}

func (p *parser) readJSON(text string) error {
	if !utf8.ValidString(text) { // the decoder would change the names
		return errors.New("it is not valid UTF-8; save it as UTF-8")
	}
	var report jsonReport
	if err := decodeJSON(text, &report, false); err != nil {
		return err
	}
	if report.Partitions != nil && report.InRegistry != nil {
		return p.addReport(report)
	}
	var doc struct {
		Version    numeral     `json:"version"`
		Incomplete bool        `json:"incomplete"`
		Offsets    []jsonEntry `json:"offsets"`
	}
	if err := decodeJSON(text, &doc, true); err != nil {
		return err
	}
	if version, err := wholeNumber("version", string(doc.Version), 32); err != nil || version != documentVersion {
		return cmp.Or(err, fmt.Errorf("version %d, want %d", version, documentVersion))
	}
	if doc.Incomplete {
		return fmt.Errorf(`%w; delete the field "incomplete" to use the rest`, errPartial)
	}
	for i, e := range doc.Offsets {
		p.addEntry(i, e)
	}
	return nil
}

func (p *parser) addReport(report jsonReport) error {
	if report.TopicError != "" {
		return fmt.Errorf(`%w; delete the field "topic_error" to use the rest`, errPartial)
	}
	for i, row := range report.Partitions {
		e := row.jsonEntry
		e.Group, e.GroupBytes = report.Group, report.GroupBytes
		if row.InTopic != nil {
			e.Store, e.Offset = registry.StorageTopic, *row.InTopic
			p.addEntry(i, e)
		}
		if row.InRegistry != nil {
			e.Store, e.Offset, e.Metadata, e.MetadataBytes = registry.StorageRegistry, *row.InRegistry, "", nil
			p.addEntry(i, e)
		}
	}
	return nil
}

func (p *parser) addEntry(index int, e jsonEntry) {
	l := Line{Group: cmp.Or(string(e.GroupBytes), e.Group, p.group), Topic: strings.TrimSpace(e.Topic), Store: strings.TrimSpace(e.Store),
		Metadata: cmp.Or(string(e.MetadataBytes), e.Metadata), Source: fmt.Sprintf("entry %d", index+1)}
	if e.Broker != nil {
		n, err := wholeNumber("broker", string(*e.Broker), 32)
		l.Broker = new(int32(n))
		p.bad.add(l.Source, err)
	}
	if e.Partition == "" || e.Offset == "" { // some encoders omit zeros
		p.notef("%s: a missing partition or offset counts as 0", l.Source)
	}
	p.bad.add(l.Source, p.add(l, string(cmp.Or(e.Partition, "0")), string(cmp.Or(e.Offset, "0"))))
}

// decodeJSON reports errors in terms of the file instead of Go's types.
func decodeJSON(text string, into any, strict bool) error {
	dec := json.NewDecoder(strings.NewReader(text))
	if strict {
		dec.DisallowUnknownFields()
	}
	err := dec.Decode(into)
	lineAt := func(offset int64) int { return 1 + strings.Count(text[:min(int(offset), len(text))], "\n") }
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return fmt.Errorf("line %d: %q cannot be of type %s", lineAt(e.Offset), e.Field, e.Value)
	}
	if e, ok := errors.AsType[*json.SyntaxError](err); ok {
		return fmt.Errorf("line %d: %w", lineAt(e.Offset), err)
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return errors.New("it is cut off")
	}
	if err != nil {
		return fmt.Errorf("want the output of offsets export, show or lag: %s", strings.TrimPrefix(err.Error(), "json: "))
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return errors.New("something follows the document")
	}
	return nil
}
