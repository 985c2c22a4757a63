package fetchcache

import (
	"time"

	"github.com/muster-io/muster/broker/internal/messageset"
)

// pieceBytes bounds the result of one conversion, unless a single batch is larger. Records may grow
// a hundredfold, so a chunk is converted piece by piece as its readers go on.
const pieceBytes = 1 << 20

// A conversion is a job with the chunk that it reads, which stays pinned until converted is called.
type conversion struct {
	job        *job
	generation int
	source     *chunk
	start      mark

	// The result, but for its bytes.
	end     mark
	aborted []transaction
	err     error
}

// nextConversion returns the oldest conversion that is still of use, or nil. The driver must call
// run, converted and shelve in this order.
func (m *machine) nextConversion(now time.Time) *conversion {
	for len(m.conversions) > 0 {
		j := m.conversions[0]
		m.conversions[0], m.conversions = nil, m.conversions[1:]
		m.redeem(&j.promise, now)
		raw := j.part.shelves[asItCame].find(j.offset)
		if j.ended || raw == nil {
			m.endJob(j)
			continue
		}
		j.started = true
		m.pin(raw, now)
		raw.reads++
		m.readAhead(j.part, asItCame, raw, now)
		m.out.convert = len(m.conversions) > 0
		return &conversion{job: j, generation: j.part.generation, source: raw, start: raw.seek(j.offset), aborted: raw.aborted}
	}
	return nil
}

// run converts entries into out, which it overwrites. It needs no lock.
func (c *conversion) run(converter *messageset.Converter, out []byte) []byte {
	in, format := c.source.bytes, c.job.form.format()
	out, c.end = out[:0], c.start
	for grown := 0; c.end.at < len(in); {
		size, next := entryAt(in[c.end.at:])
		if len(out) > 0 && len(out)+max(size, grown) > pieceBytes {
			break
		}
		before := len(out)
		more, err := converter.Append(out, in[c.end.at:c.end.at+size], format)
		if err != nil && c.end.at > c.start.at {
			break // readers get the error when they come to that batch
		}
		out, grown, c.end, c.err = more, len(more)-before, mark{c.end.at + size, next}, err
		if err != nil {
			break
		}
	}
	return out
}

// converted frees the source of a conversion, before its result waits for memory.
func (m *machine) converted(c *conversion, now time.Time) {
	c.source.finished = c.source.finished || c.end.at == len(c.source.bytes)
	m.unpin(c.source, now)
}

// result makes a chunk of the converted entries in b. It needs no lock.
func (c *conversion) result(b *block) *chunk {
	made, err := newChunk(b, c.start.offset, nil)
	if c.err == nil {
		c.err = err
	}
	made.from, made.to, made.aborted, made.err = c.start.offset, c.end.offset, c.aborted, c.err
	if len(made.marks) > 0 {
		made.marks[0].offset = made.from
	}
	return made
}

// shelve takes over the result of a conversion.
func (m *machine) shelve(c *conversion, made *chunk, now time.Time) {
	p := c.job.part
	if c.generation != p.generation {
		m.discard(made)
		return
	}
	made.window, made.onward = c.source.window, c.source.onward || c.job.onward || c.start.at > 0
	made.fetched = c.source.fetched
	m.store(p, c.job.form, made, now)
	m.endJob(c.job)
}
