package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"math"
	"sync"
	"sync/atomic"
	"syscall"
	"unicode/utf8"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/rebalance/consumer"
)

const outputText = "text"

// maxKeptLine is the largest buffer that is kept for the next record.
const maxKeptLine = 4 << 20

// recordPrinter writes each record with one write. The record counts as consumed when
// the write has returned.
type recordPrinter struct {
	out    io.Writer
	format format
	stop   context.CancelFunc // makes the consumer leave

	printed atomic.Int64
	writing atomic.Bool // the reader of the output may be slow

	mu   sync.Mutex
	left int64 // records to print
	line []byte
}

func newRecordPrinter(c *cli.Context) (p *recordPrinter, err error) {
	p = &recordPrinter{out: c.App.Writer, left: math.MaxInt64}
	if c.IsSet("max-messages") {
		p.left = c.Int64("max-messages")
		if p.left < 1 {
			return nil, wrongUse("--max-messages %d: want at least 1", p.left)
		}
	}
	switch output, _ := splitOutput(c); {
	case output == outputText:
		if p.format, err = parseFormat(c.String("format")); err != nil {
			return nil, wrongUse("--format: %w", err)
		}
		if isTerminal(p.out) {
			p.format = p.format.escaped()
		}
	case output != outputJSON:
		return nil, wrongUse("--output %q: want text or json, or an offset as in --offset", output)
	case c.IsSet("format"):
		return nil, wrongUse("want either --format or --output json")
	default:
		p.format = format{appendRecordJSON}
	}
	return p, nil
}

func (p *recordPrinter) print(_ context.Context, r *consumer.Record) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.left == 0 {
		return consumer.ErrStop
	}
	line := p.format.print(p.line[:0], r)
	if cap(line) <= maxKeptLine {
		p.line = line
	}
	// Checked last, to leave the least time in which the partition can be lost.
	if !r.Owned() {
		return consumer.ErrNotOwned
	}
	p.writing.Store(true)
	defer p.writing.Store(false)
	if _, err := p.out.Write(line); errors.Is(err, syscall.EPIPE) {
		return consumer.ErrStop
	} else if err != nil {
		return err
	}
	p.printed.Add(1)
	p.left--
	if p.left == 0 {
		p.stop()
	}
	return nil
}

// escaped returns f for a terminal. The format's own characters are the user's, and stay.
func (f format) escaped() format {
	return format{func(b []byte, r *consumer.Record) []byte {
		safe := *r
		safe.Key, safe.Value = []byte(safetext.EscapeLines(string(r.Key))), []byte(safetext.EscapeLines(string(r.Value)))
		return f.print(b, &safe)
	}}
}

// jsonPair is a key and a value. JSON strings cannot hold invalid UTF-8, so such bytes are
// in base64, and the encoding field says so.
type jsonPair struct {
	Key           any    `json:"key"`
	KeyEncoding   string `json:"key_encoding,omitempty"`
	Value         any    `json:"value"`
	ValueEncoding string `json:"value_encoding,omitempty"`
}

func newJSONPair(key, value []byte) (p jsonPair) {
	encode := func(b []byte) (any, string) {
		switch {
		case b == nil:
			return nil, ""
		case utf8.Valid(b):
			return string(b), ""
		}
		return b, "base64"
	}
	p.Key, p.KeyEncoding = encode(key)
	p.Value, p.ValueEncoding = encode(value)
	return p
}

func appendRecordJSON(b []byte, r *consumer.Record) []byte {
	headers := make([]jsonPair, len(r.Headers))
	for i, h := range r.Headers {
		headers[i] = newJSONPair([]byte(h.Key), h.Value)
	}
	var out bytes.Buffer
	enc := json.NewEncoder(&out)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(struct { // these types always encode
		Topic     string `json:"topic"`
		Partition int32  `json:"partition"`
		Offset    int64  `json:"offset"`
		Timestamp int64  `json:"timestamp"`
		jsonPair
		Headers []jsonPair `json:"headers"`
	}{r.Partition.Topic, r.Partition.Number, r.Offset, r.Timestamp.UnixMilli(), newJSONPair(r.Key, r.Value), headers})
	return append(b, safetext.EscapeJSON(out.String())...)
}
