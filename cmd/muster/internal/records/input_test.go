package records

import (
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

// endless is an input of one byte, and counts what is read.
type endless struct {
	char byte
	read atomic.Int64
}

func (e *endless) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = e.char
	}
	e.read.Add(int64(len(p)))
	return len(p), nil
}

func anySize(int) error { return nil }

func TestEndlessLineIsRefusedAtItsLimit(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tooLong := errors.New("longer than the topic allows")
		for _, limit := range []int{1 << 20, 2 * MaxLine} {
			in := &endless{char: 'x'}
			_, err := ReadLines(t.Context(), in, false, func(size int) error {
				if size > limit {
					return tooLong
				}
				return nil
			}).Next(t.Context(), nil)
			synctest.Wait()
			const ahead = 4 << 20
			if read := in.read.Load(); err == nil || !strings.HasPrefix(err.Error(), "longer than") || read > int64(min(limit, MaxLine)+ahead) {
				t.Errorf("limit %d: read %d bytes, with the error %v", limit, read, err)
			}
		}
	})
}

func TestPauseKeepsTheLineThatHasBegun(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		go func() {
			_, _ = io.WriteString(w, "a\nb")
			time.Sleep(time.Minute)
			_, _ = io.WriteString(w, "c\r")
			_, _ = io.WriteString(w, "\n\n")
			w.Close()
		}()
		lines := ReadLines(t.Context(), r, false, anySize)
		for i, want := range []struct {
			line string
			err  error
		}{{"a", nil}, {"", ErrPause}, {"bc", nil}, {"", nil}, {"", io.EOF}} {
			line, err := lines.Next(t.Context(), time.After(40*time.Second))
			if string(line) != want.line || err != want.err || (line == nil) != (err != nil) {
				t.Errorf("call %d: got %q and the error %v, want %q and %v", i, line, err, want.line, want.err)
			}
		}
	})
}

func TestFirstLineDoesNotWaitForMoreInput(t *testing.T) {
	for _, in := range []string{"\n", "\ufeff\n", "\xff\xfe\n\x00"} {
		bubble.Test(t, func(t *testing.T) {
			r, w := io.Pipe()
			defer w.Close()
			go func() { _, _ = io.WriteString(w, in) }()
			if line, err := ReadLines(t.Context(), r, false, anySize).Next(t.Context(), time.After(time.Minute)); len(line) != 0 || err != nil {
				t.Errorf("%q: got %q and the error %v", in, line, err)
			}
		})
	}
}
