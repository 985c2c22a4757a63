package textfile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
)

// process is the context of the reads whose callers have none. It is global as the signals are that end it:
// settings, certificates and passwords are read in many places, also by callbacks of libraries.
var process atomic.Pointer[context.Context]

// InterruptWith makes the end of ctx end the waits of Read, ReadBinary and ReadPassword. It is for a
// program that catches signals, which would otherwise not end it while a FIFO blocks.
func InterruptWith(ctx context.Context) { process.Store(&ctx) }

// Read returns a file as NewReader reads it. It refuses a file of more than limit bytes.
func Read(name string, limit int64) ([]byte, error) {
	return readFile(name, limit, NewReader)
}

// ReadBinary is like Read, but returns the bytes as they are.
func ReadBinary(name string, limit int64) ([]byte, error) {
	return readFile(name, limit, func(r io.Reader) io.Reader { return r })
}

func readFile(name string, limit int64, decode func(io.Reader) io.Reader) ([]byte, error) {
	ctx := context.Background()
	// A process that is stopping may still need its regular files, which cannot keep it waiting.
	if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() && process.Load() != nil {
		ctx = *process.Load()
	}
	f, err := Open(ctx, name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readFrom(decode(f), name, limit)
}

func readFrom(r io.Reader, name string, limit int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, limit+1))
	switch {
	case errors.Is(err, context.Canceled):
		return nil, fmt.Errorf("read %s: %w", name, err)
	case err == nil && int64(len(data)) > limit && limit%(1<<20) == 0:
		return nil, fmt.Errorf("%s is larger than %d MiB", name, limit>>20)
	case err == nil && int64(len(data)) > limit:
		return nil, fmt.Errorf("%s is larger than %d bytes", name, limit)
	}
	return data, err
}

const maxPasswordBytes = 64 << 10

// ReadPassword returns the text of a file that holds only a password, without the line end.
func ReadPassword(name string) (string, error) {
	return trimLineEnd(Read(name, maxPasswordBytes))
}

// ReadPasswordFrom is like ReadPassword for a stream, which errors call name.
func ReadPasswordFrom(r io.Reader, name string) (string, error) {
	return trimLineEnd(readFrom(NewReader(r), name, maxPasswordBytes))
}

func trimLineEnd(data []byte, err error) (string, error) {
	return strings.TrimRight(string(data), "\r\n"), err
}
