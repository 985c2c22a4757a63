package registry

import (
	"errors"
	"fmt"
	"strings"
)

// ErrName means that a name cannot be part of a key.
var ErrName = errors.New("name has a NUL byte")

// EscapeName turns a name into a path element; different names give different elements.
// Letters, digits and "._:-" are kept, and every other byte becomes %XX. The dots of "." and
// ".." are escaped too, and the empty name becomes "%". A name with a NUL byte is an error.
func EscapeName(name string) (string, error) {
	switch name {
	case "":
		return "%", nil
	case ".":
		return "%2E", nil
	case "..":
		return "%2E%2E", nil
	}
	if err := refuseNUL(name); err != nil {
		return "", err
	}
	size := len(name)
	for i := range len(name) {
		if !plainByte(name[i]) {
			size += 2
		}
	}
	if size == len(name) {
		return name, nil
	}
	const digits = "0123456789ABCDEF"
	b := make([]byte, 0, size)
	for i := range len(name) {
		if c := name[i]; plainByte(c) {
			b = append(b, c)
		} else {
			b = append(b, '%', digits[c>>4], digits[c&15])
		}
	}
	return string(b), nil
}

func refuseNUL(name string) error {
	if strings.IndexByte(name, 0) >= 0 {
		return fmt.Errorf("name %q: %w", name, ErrName)
	}
	return nil
}

// UnescapeName is the inverse of EscapeName. It refuses text that EscapeName
// does not produce, so that no two keys can stand for one name.
func UnescapeName(element string) (string, error) {
	name, err := unescape(element)
	if err != nil {
		return "", err
	}
	if again, err := EscapeName(name); err != nil || again != element {
		return "", fmt.Errorf("path element %q is not an escaped name", element)
	}
	return name, nil
}

func unescape(element string) (string, error) {
	if element == "%" {
		return "", nil
	}
	var b strings.Builder
	b.Grow(len(element))
	for i := 0; i < len(element); i++ {
		if element[i] != '%' {
			b.WriteByte(element[i])
			continue
		}
		if i+2 >= len(element) {
			return "", fmt.Errorf("path element %q ends within an escape", element)
		}
		hi, lo := hexDigit(element[i+1]), hexDigit(element[i+2])
		if hi < 0 || lo < 0 {
			return "", fmt.Errorf("path element %q has a bad escape", element)
		}
		b.WriteByte(byte(hi<<4 | lo))
		i += 2
	}
	return b.String(), nil
}

func plainByte(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' ||
		c == '.' || c == '_' || c == ':' || c == '-'
}

func hexDigit(c byte) int {
	switch {
	case c >= '0' && c <= '9':
		return int(c - '0')
	case c >= 'A' && c <= 'F':
		return int(c-'A') + 10
	}
	return -1
}
