package textfile

import (
	"fmt"
	"io"
	"os"
	"strings"
)

// Read returns a file as NewReader reads it. It refuses a file of more than limit bytes.
func Read(name string, limit int64) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readFrom(f, name, limit)
}

func readFrom(r io.Reader, name string, limit int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(NewReader(r), limit+1))
	if err == nil && int64(len(data)) > limit {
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
	return trimLineEnd(readFrom(r, name, maxPasswordBytes))
}

func trimLineEnd(data []byte, err error) (string, error) {
	return strings.TrimRight(string(data), "\r\n"), err
}
