package transfer

import (
	"bytes"
	"cmp"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/base/textfile"
	"github.com/muster-io/muster/registry"
)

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
	Group      string `json:"group"`
	GroupBytes []byte `json:"group_base64"`
	TopicError string `json:"topic_error"`
	InRegistry any    `json:"in_registry"` // tells it from other reports on partitions
}

// jsonRow is a row of a jsonReport.
type jsonRow struct {
	jsonEntry
	InRegistry *numeral `json:"in_registry"`
	InTopic    *numeral `json:"in_topic"`
}

// jsonFile has the fields of a Document and those of a report.
type jsonFile struct {
	Version    numeral  `json:"version"`
	Incomplete bool     `json:"incomplete"`
	Offsets    jsonList `json:"offsets"`
	jsonReport
	Partitions jsonList                  `json:"partitions"`
	Others     map[string]jsontext.Value `json:",embed"`
}

// A jsonList is decoded element by element, so that a large file takes little memory.
type jsonList struct {
	next    func(dec *jsontext.Decoder, index int) error
	present bool
}

func (l *jsonList) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	if dec.PeekKind() != '[' {
		return json.UnmarshalDecode(dec, new([]struct{})) // This accepts null, and words the error for the rest.
	}
	l.present = true
	_, err := dec.ReadToken()
	for i := 0; err == nil && dec.PeekKind() != ']'; i++ {
		err = l.next(dec, i)
	}
	if err == nil {
		_, err = dec.ReadToken()
	}
	return err
}

var (
	// errGaveUp ends the reading of a list once the parser has enough problems.
	errGaveUp    = errors.New("too many problems")
	errLongValue = fmt.Errorf("a value is longer than %d MiB; want the output of offsets export, show or lag", maxPiece>>20)
)

func (p *parser) readJSON(r io.Reader) error {
	in := &jsonInput{Reader: r}
	dec := jsontext.NewDecoder(in, json.MatchCaseInsensitiveNames(true))
	done := func(index int) error {
		in.mark = dec.InputOffset()
		if p.givesUp(in.mark, 0, func() string { return fmt.Sprintf("entry %d", index+1) }) {
			return errGaveUp
		}
		return nil
	}
	var f jsonFile
	f.Offsets.next = func(dec *jsontext.Decoder, index int) error {
		var e jsonEntry
		if err := json.UnmarshalDecode(dec, &e, json.RejectUnknownMembers(true)); err != nil {
			return err
		}
		p.addEntry(index, e)
		return done(index)
	}
	f.Partitions.next = func(dec *jsontext.Decoder, index int) error {
		var row jsonRow
		if err := json.UnmarshalDecode(dec, &row); err != nil {
			return err
		}
		p.addReportRow(index, row)
		return done(index)
	}
	switch err := json.UnmarshalDecode(dec, &f); {
	case errors.Is(err, errGaveUp):
		return nil
	case err != nil:
		return in.explain(dec, err)
	}
	if _, err := dec.ReadToken(); errors.Is(err, textfile.ErrEncoding) {
		return textfile.ErrEncoding
	} else if err != io.EOF {
		return errors.New("something follows the document")
	}
	p.report = &f.jsonReport
	return f.check()
}

// check refuses a file that is neither a whole Document nor a whole report.
func (f *jsonFile) check() error {
	if f.Partitions.present && f.InRegistry != nil && !f.Offsets.present {
		if f.TopicError != "" {
			return fmt.Errorf(`%w; delete the field "topic_error" to use the rest`, errPartial)
		}
		return nil
	}
	foreign := slices.Collect(maps.Keys(f.Others))
	for name, present := range map[string]bool{"group": f.Group != "", "group_base64": f.GroupBytes != nil,
		"topic_error": f.TopicError != "", "in_registry": f.InRegistry != nil, "partitions": f.Partitions.present} {
		if present {
			foreign = append(foreign, name)
		}
	}
	if len(foreign) > 0 {
		return unknownField(slices.Min(foreign))
	}
	if version, err := wholeNumber("version", string(f.Version), 32); err != nil || version != documentVersion {
		return cmp.Or(err, fmt.Errorf("version %d, want %d", version, documentVersion))
	}
	if f.Incomplete {
		return fmt.Errorf(`%w; delete the field "incomplete" to use the rest`, errPartial)
	}
	return nil
}

// damage is an error that does not suggest a file of another tool.
type damage struct{ error }

func unknownField(name string) error {
	return fmt.Errorf("unknown field %.200q", name)
}

// jsonInput counts lines for errors, and keeps the decoder from holding a value of any length in memory.
type jsonInput struct {
	io.Reader
	read     int64
	newlines int
	mark     int64 // is where the last entry ended
}

func (in *jsonInput) Read(p []byte) (int, error) {
	if in.read-in.mark > maxPiece {
		return 0, errLongValue
	}
	n, err := in.Reader.Read(p[:min(len(p), 64<<10)])
	in.read += int64(n)
	in.newlines += bytes.Count(p[:n], []byte("\n"))
	return n, err
}

// explain words an error of the decoder in terms of the file, and not of Go's types.
func (in *jsonInput) explain(dec *jsontext.Decoder, err error) error {
	line := func(offset int64) int {
		unread := dec.UnreadBuffer()
		return 1 + in.newlines - bytes.Count(unread[min(max(offset-dec.InputOffset(), 0), int64(len(unread))):], []byte("\n"))
	}
	syntax, isSyntax := errors.AsType[*jsontext.SyntacticError](err)
	meaning, isMeaning := errors.AsType[*json.SemanticError](err)
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF):
		return damage{errors.New("it is cut off")}
	case errors.Is(err, errLongValue):
		return fmt.Errorf("line %d: %w", line(0), errLongValue)
	case errors.Is(err, textfile.ErrEncoding):
		return damage{textfile.ErrEncoding}
	case errors.Is(err, jsontext.ErrDuplicateName):
		return damage{fmt.Errorf("line %d: duplicate field %.200q", line(syntax.ByteOffset), syntax.JSONPointer.LastToken())}
	case isSyntax:
		return damage{fmt.Errorf("line %d: %w; want JSON in UTF-8", line(syntax.ByteOffset), syntax.Err)}
	case errors.Is(err, json.ErrUnknownName):
		return unknownField(meaning.JSONPointer.LastToken())
	case isMeaning && meaning.JSONKind != 0:
		kind := map[jsontext.Kind]string{'{': "an object", '[': "a list", '"': "this string", '0': "a number"}[meaning.JSONKind]
		return fmt.Errorf("line %d: %.200q cannot be %s", line(meaning.ByteOffset), meaning.JSONPointer.LastToken(), cmp.Or(kind, meaning.JSONKind.String()))
	}
	return err
}

func (p *parser) addReportRow(index int, row jsonRow) {
	e := row.jsonEntry
	e.Group, e.GroupBytes = "unknown", nil // The name may follow the rows, so only the second reading checks it.
	if p.report != nil {
		e.Group, e.GroupBytes = p.report.Group, p.report.GroupBytes
	}
	if e.Offset != "" {
		p.bad.add(fmt.Sprintf("entry %d", index+1), errors.New(`a row of show or lag has no field "offset"; edit "in_registry" or "in_topic"`))
	}
	if row.InTopic != nil {
		e.Store, e.Offset = registry.StorageTopic, *row.InTopic
		p.addEntry(index, e)
	}
	if row.InRegistry != nil {
		e.Store, e.Offset, e.Metadata, e.MetadataBytes = registry.StorageRegistry, *row.InRegistry, "", nil
		p.addEntry(index, e)
	}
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
