package transfer

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"strings"
)

// A file is read piece by piece, so that a wrong one is refused early and in little memory.
const (
	// maxPiece bounds a line, a row, and the JSON from one entry to the end of the next.
	maxPiece = 1 << 20
	// maxFiller bounds the text between two offsets, such as comments.
	maxFiller = 16 << 20
	// The search for further problems ends after this many, or this far behind the first.
	maxCounted, maxAfterProblem = 10_000, 1 << 20
)

var errFiller = fmt.Errorf("%d MiB before it have no offset", maxFiller>>20)

// A lineReader reads lines that end in LF, CRLF or CR.
type lineReader struct {
	scanner *bufio.Scanner
	text    string // of the current line
	ending  string // of the current line
	number  int    // of the current line, from 1
	offset  int64  // the bytes up to the end of the current line
}

func newLineReader(r io.Reader) *lineReader {
	scanner := bufio.NewScanner(r)
	scanner.Buffer(make([]byte, 64<<10), maxPiece)
	scanner.Split(func(data []byte, atEOF bool) (int, []byte, error) {
		i := bytes.IndexAny(data, "\r\n")
		mayBeCRLF := i >= 0 && data[i] == '\r' && i+1 == len(data) && !atEOF
		switch {
		case i < 0 && atEOF && len(data) > 0:
			i = len(data) - 1
		case i < 0 || mayBeCRLF:
			return 0, nil, nil
		case bytes.HasPrefix(data[i:], []byte("\r\n")):
			i++
		}
		return i + 1, data[:i+1], nil
	})
	return &lineReader{scanner: scanner}
}

func (r *lineReader) next() bool {
	if !r.scanner.Scan() {
		return false
	}
	whole := r.scanner.Text()
	r.text = strings.TrimRight(whole, "\r\n")
	r.ending = whole[len(r.text):]
	r.number++
	r.offset += int64(len(whole))
	return true
}

func (r *lineReader) source() string { return fmt.Sprintf("line %d", r.number) }

// A patience decides when a file is so plainly wrong that the rest is not read.
type patience struct {
	found     int   // the entries so far
	foundAt   int64 // where the last one ended
	problemAt int64 // where the first problem ended, or 0
}

// ends takes the number of entries and of problems up to an offset in the file. err is set if the problems
// do not explain the end.
func (w *patience) ends(offset int64, found, problems int) (ends bool, err error) {
	if found != w.found {
		w.found, w.foundAt = found, offset
	}
	switch {
	case problems == 0:
		w.problemAt = 0
	case w.problemAt == 0:
		w.problemAt = offset
	case problems >= maxCounted || offset-w.problemAt > maxAfterProblem:
		return true, nil
	}
	if offset-w.foundAt > maxFiller {
		return true, errFiller
	}
	return false, nil
}
