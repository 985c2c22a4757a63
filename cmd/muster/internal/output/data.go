package output

import (
	"bytes"
	"cmp"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"io"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/internal/base/safetext"
)

// jsonPiece is the size from which a result is printed in pieces. Copies of a large result cost more than its encoding.
const jsonPiece = 64 << 10

// encodeJSON writes facts and a line end, by the rules of encoding/json.
func encodeJSON(w io.Writer, facts any, indented bool) error {
	opts := []json.Options{jsonv1.DefaultOptionsV1(), jsontext.EscapeForHTML(false)}
	if indented {
		opts = append(opts, jsontext.WithIndent("  "))
	}
	return json.MarshalEncode(jsontext.NewEncoder(w, opts...), facts)
}

// A dataPrinter prints one result as JSON or YAML.
type dataPrinter struct {
	c       *cli.Command
	stream  bool
	pending []byte
	note    string // see flagsNote
}

func (p *dataPrinter) printJSON(facts any) error {
	if err := encodeJSON(p, facts, !p.stream); err != nil {
		return err
	}
	return p.printPending(len(p.pending))
}

func (p *dataPrinter) printYAML(facts any) error {
	var b bytes.Buffer
	if err := encodeJSON(&b, facts, !p.stream); err != nil {
		return err
	}
	text, err := jsonToYAML(b.Bytes())
	if err != nil {
		return err
	}
	if p.stream {
		text = "---\n" + text
	}
	return p.printText(text)
}

// Write takes JSON. It prints only whole lines, so that no piece ends within a character or a command.
func (p *dataPrinter) Write(data []byte) (int, error) {
	p.pending = append(p.pending, data...)
	end := bytes.LastIndexByte(data, '\n')
	if len(p.pending) < jsonPiece || end < 0 {
		return len(data), nil
	}
	return len(data), p.printPending(len(p.pending) - len(data) + end + 1)
}

// printPending prints the first n of the pending bytes.
func (p *dataPrinter) printPending(n int) error {
	text := safetext.EscapeJSON(string(p.pending[:n]))
	p.pending = append(p.pending[:0], p.pending[n:]...)
	return p.printText(text)
}

func (p *dataPrinter) printText(text string) error {
	if !p.stream { // A stream would repeat the note, and pay for it with each value.
		p.note = cmp.Or(p.note, flagsNote(p.c, text))
	}
	_, err := io.WriteString(p.c.Writer, text)
	return err
}
