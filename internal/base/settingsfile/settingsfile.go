// Package settingsfile has the syntax that a daemon's --config and profiles share.
package settingsfile

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/muster-io/muster/internal/base/textfile"
)

var (
	quotedValue     = regexp.MustCompile(`^\s*(?:"([^"]*)"|'([^']*)')\s*(?:#.*)?$`)
	trailingComment = regexp.MustCompile(`\s#.*`)
	numbered        = regexp.MustCompile(`^\s#\d`)
	pathFlag        = regexp.MustCompile(`(dir|file|cert|key|socket)$`)

	// freeText matches the flags whose value may have a backslash of its own: paths, names and
	// regular expressions.
	freeText = regexp.MustCompile(`(dir|file|cert|key|socket|root|user|name|kafka-topics)$`)
	// javaText matches a value whose every backslash is as Java would have written it. Control
	// characters do not count, because C:\temp has none.
	javaText = regexp.MustCompile(`^([^\\]|\\[\\:=#! ]|\\u[[:xdigit:]]{4})*$`)
)

// Value removes quotes, a trailing comment and escapes. It refuses a path whose end may be a comment or
// a part of the name, as in "disk #2".
func Value(raw, flag string) (string, error) {
	if m := quotedValue.FindStringSubmatch(raw); m != nil {
		return m[1] + m[2], nil
	}
	comment := trailingComment.FindString(raw)
	if numbered.MatchString(comment) && pathFlag.MatchString(flag) {
		return "", fmt.Errorf("%.80q may be a comment or the end of the path: put the path in quotes, or a space after the # of a comment", strings.TrimSpace(comment))
	}
	value := strings.TrimSpace(strings.TrimSuffix(raw, comment))
	if freeText.MatchString(flag) && !javaText.MatchString(value) {
		return value, nil
	}
	value, err := textfile.Unescape(value)
	return strings.TrimSpace(value), err
}

// MayEndInBackslash reports whether a backslash at the end of a raw value can be a part of it or of its comment.
func MayEndInBackslash(raw, flag string) bool {
	return freeText.MatchString(flag) || trailingComment.MatchString(raw)
}

// Name spells a key of a file as a flag.
func Name(key string) string {
	return strings.NewReplacer(".", "-", "_", "-").Replace(strings.ToLower(key))
}

// Here stands for the directory of the file at the beginning of a setting's value.
const Here = "${config.dir}"

// Place expands Here in a value of a file.
func Place(value, file string) string {
	if rest, ok := strings.CutPrefix(value, Here); ok {
		return filepath.Join(filepath.Dir(file), rest)
	}
	return value
}

// MaxBytes bounds a file.
const MaxBytes = 16 << 20

// Each line costs memory and time of its own, so a wrong file within MaxBytes is refused by these limits.
const (
	maxLines     = 100_000
	maxLineBytes = 1 << 20
	// maxContentBytes leaves out comments. It is also the limit for the certificates and keys of a profile.
	maxContentBytes = 4 << 20
)

// ReadText returns the text of a file, with LF at the ends of its lines.
func ReadText(file string) (string, error) {
	data, err := textfile.Read(file, MaxBytes)
	if errors.Is(err, textfile.ErrEncoding) {
		err = fmt.Errorf("%s: %w", file, err)
	}
	if err != nil {
		return "", err
	}
	if textfile.UncommentedBytes(data) > maxContentBytes {
		return "", fmt.Errorf("%s is larger than %d MiB without its comments, so it is no file of settings", file, maxContentBytes>>20)
	}
	data = textfile.WithLF(data)
	number := 0
	for line := range bytes.Lines(data) {
		number++
		if len(line) > maxLineBytes {
			return "", fmt.Errorf("%s line %d is longer than %d MiB, so this is no file of settings", file, number, maxLineBytes>>20)
		}
		if number > maxLines {
			return "", fmt.Errorf("%s has more than %d lines, so it is no file of settings", file, maxLines)
		}
	}
	return string(data), nil
}

var pemBlock = regexp.MustCompile(`(?sm)^[ \t]*-----BEGIN .*?(-----END [A-Z ]*-----|\z)`)

// WithoutLogin returns the text of a file with empty lines in place of certificates and keys.
func WithoutLogin(text string) (settings string, hasLogin bool) {
	if !strings.Contains(text, "-----BEGIN ") {
		return text, false
	}
	settings = pemBlock.ReplaceAllStringFunc(text, func(block string) string {
		return strings.Repeat("\n", strings.Count(block, "\n"))
	})
	return settings, settings != text
}

// Read returns the last value of each name in a file.
func Read(file string) (values map[string]string, hasLogin bool, _ error) {
	text, err := ReadText(file)
	if err != nil {
		return nil, false, err
	}
	text, hasLogin = WithoutLogin(text)
	values = map[string]string{}
	for _, p := range textfile.Properties(text, func(_, _ textfile.Property) bool { return false }) {
		value, err := Value(p.Value, Name(p.Key))
		if err != nil {
			return nil, false, fmt.Errorf("%s line %d: %w", file, p.Line, err)
		}
		values[Name(p.Key)] = Place(value, file)
	}
	return values, hasLogin, nil
}
