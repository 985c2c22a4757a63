package textfile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
)

// Open is os.Open, except that the end of ctx ends each wait: a FIFO blocks the open until it has a
// writer, and each read until that has written. Only a regular file can seek.
func Open(ctx context.Context, name string) (io.ReadCloser, error) {
	open := func() (*os.File, error) { return os.Open(name) }
	var f *os.File
	info, err := os.Stat(name)
	if err != nil || info.Mode().IsRegular() {
		f, err = open()
	} else if f, err = await(ctx, open); err != nil && ctx.Err() != nil {
		err = fmt.Errorf("open %s: %w", name, err)
	}
	if err != nil {
		return nil, err
	}
	return interruptible(ctx, f, f.Close), nil
}

// Borrow is like Open for input that is already open, such as stdin. Close leaves r open.
func Borrow(ctx context.Context, r io.Reader) io.ReadCloser {
	return interruptible(ctx, r, func() error { return nil })
}

func interruptible(ctx context.Context, r io.Reader, closer func() error) io.ReadCloser {
	s := &stream{ctx: ctx, in: r, close: closer}
	if seeker, ok := seekable(r); ok {
		s.neverBlocks = true
		return file{s, seeker}
	}
	return s
}

// seekable reports whether r has the same content when it is read again. A device may seek and still differ.
func seekable(r io.Reader) (io.Seeker, bool) {
	if f, ok := r.(*os.File); ok {
		info, err := f.Stat()
		return f, err == nil && info.Mode().IsRegular()
	}
	seeker, ok := r.(io.Seeker)
	if ok {
		_, err := seeker.Seek(0, io.SeekCurrent) // it may wrap a pipe
		ok = err == nil
	}
	return seeker, ok
}

type file struct {
	*stream
	io.Seeker
}

// A stream is a reader whose reads end with a context.
type stream struct {
	ctx         context.Context
	in          io.Reader
	close       func() error
	neverBlocks bool
	buf         []byte // a read that is given up may still write to it
}

func (s *stream) Close() error { return s.close() }

func (s *stream) Read(p []byte) (int, error) {
	if s.ctx.Err() != nil {
		return 0, interrupted(s.ctx)
	}
	if s.neverBlocks {
		return s.in.Read(p)
	}
	if s.buf == nil {
		s.buf = make([]byte, 64<<10)
	}
	buf := s.buf[:min(len(p), len(s.buf))]
	n, err := await(s.ctx, func() (int, error) { return s.in.Read(buf) })
	return copy(p, buf[:n]), err
}

func interrupted(ctx context.Context) error { return fmt.Errorf("interrupted: %w", ctx.Err()) }

// await returns the result of f, unless ctx ends first. Nothing can interrupt the system call of f, so
// that is then left to the end of the process.
func await[T any](ctx context.Context, f func() (T, error)) (none T, _ error) {
	var value T
	done := make(chan error, 1)
	go func() {
		var err error
		value, err = f()
		done <- err
	}()
	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return none, interrupted(ctx)
	}
}

// Peek returns the first n bytes of r, or all if it has fewer, and a reader that begins with them again.
// That reader can seek if r can.
func Peek(r io.Reader, n int) (head []byte, whole io.Reader, err error) {
	if head, err = io.ReadAll(io.LimitReader(r, int64(n))); err != nil {
		return nil, nil, err
	}
	if seeker, ok := seekable(r); ok {
		_, err = seeker.Seek(-int64(len(head)), io.SeekCurrent)
		return head, r, err
	}
	if len(head) < n { // a terminal would wait for a second end of its input
		return head, bytes.NewReader(head), nil
	}
	return head, io.MultiReader(bytes.NewReader(head), r), nil
}

// slowToRead is the size from which a look at the end of a file saves time that a user would notice.
const slowToRead = 16 << 20

// EndOfLarge returns the ASCII text at the end of a large file, without the white space after it. It returns
// nothing for other input, whose reader soon gets there or cannot look ahead. It consumes nothing.
func EndOfLarge(r io.Reader) (end []byte, _ error) {
	seeker, ok := seekable(r)
	if !ok {
		return nil, nil
	}
	start, err := seeker.Seek(0, io.SeekCurrent)
	if err != nil {
		return nil, err
	}
	const size = 4 << 10
	if at, err := seeker.Seek(-size, io.SeekEnd); err == nil && at-start > slowToRead {
		end, _ = io.ReadAll(io.LimitReader(r, size)) // the reader of the whole file reports an error
	}
	_, err = seeker.Seek(start, io.SeekStart)
	return bytes.TrimSpace(bytes.ReplaceAll(end, []byte{0}, nil)), err // UTF-16 has zeros between the characters
}

// ErrTooLarge reports input beyond the limit of ReadTwice.
var ErrTooLarge = errors.New("it is too large")

// ReadTwice gives the content of r to check and, if that succeeds, to read. A check that keeps nothing
// thus refuses large input in little memory, wherever its fault is. It must read to the end.
//
// Input that cannot be read again is copied while it is checked, to a temporary file if it is large.
// Input of more than limit bytes is ErrTooLarge, at once if its size is known.
func ReadTwice(r io.Reader, limit int64, check, read func(io.Reader) error) error {
	seeker, ok := seekable(r)
	if !ok {
		var kept spool
		defer kept.close()
		if err := readWithin(io.TeeReader(r, &kept), limit, check); err != nil {
			return err
		}
		again := kept.reader()
		if s, ok := r.(*stream); ok {
			again = Borrow(s.ctx, again)
		}
		return read(again)
	}
	start, err := seeker.Seek(0, io.SeekCurrent)
	if err != nil {
		return err
	}
	if end, err := seeker.Seek(0, io.SeekEnd); err == nil && end-start > limit {
		return ErrTooLarge
	}
	for _, pass := range []func(io.Reader) error{check, read} {
		if _, err := seeker.Seek(start, io.SeekStart); err != nil {
			return err
		}
		if err := readWithin(r, limit, pass); err != nil {
			return err
		}
	}
	return nil
}

// readWithin prefers the failure of the input to the error of read, which may only have found it cut off.
func readWithin(r io.Reader, limit int64, read func(io.Reader) error) error {
	in := &bounded{in: r, left: limit}
	err := read(in)
	if in.err != nil && in.err != io.EOF {
		return in.err
	}
	return err
}

type bounded struct {
	in   io.Reader
	left int64
	err  error
}

func (b *bounded) Read(p []byte) (n int, _ error) {
	if b.err != nil {
		return 0, b.err
	}
	n, b.err = b.in.Read(p)
	b.left -= int64(n)
	if b.left < 0 {
		b.err = ErrTooLarge
	}
	return n, b.err
}

// spoolMemory is how much of a copy stays in memory.
const spoolMemory = 8 << 20

// A spool is a copy of some input.
type spool struct {
	memory bytes.Buffer // the start of the input
	file   *os.File     // the rest; it has no name, so nothing is left of it after a crash
	size   int64        // of the file
	noFile bool         // there is no directory for temporary files, as in some containers
}

func (s *spool) Write(p []byte) (int, error) {
	if s.file == nil && !s.noFile && s.memory.Len()+len(p) > spoolMemory {
		var err error
		if s.file, err = os.CreateTemp("", "muster-input-"); err != nil {
			s.noFile = true
		} else {
			_ = os.Remove(s.file.Name()) // close tries again
		}
	}
	if s.file == nil {
		return s.memory.Write(p)
	}
	n, err := s.file.Write(p)
	s.size += int64(n)
	if err != nil {
		err = fmt.Errorf("keep a copy of the input: %w; give a regular file, or set TMPDIR", err)
	}
	return n, err
}

func (s *spool) reader() io.Reader {
	if s.file == nil {
		return &s.memory
	}
	return io.MultiReader(&s.memory, io.NewSectionReader(s.file, 0, s.size))
}

func (s *spool) close() {
	if s.file != nil {
		s.file.Close()
		_ = os.Remove(s.file.Name()) // only some systems have kept the name
	}
}
