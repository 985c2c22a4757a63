package configfile

import (
	"os"
	"regexp"
	"strings"

	"github.com/muster-io/muster/internal/textfile"
)

var (
	quotedValue     = regexp.MustCompile(`^\s*(?:"([^"]*)"|'([^']*)')\s*(?:#.*)?$`)
	trailingComment = regexp.MustCompile(`\s#.*`)

	// freeText matches the flags whose value may have a backslash of its own: paths, names and
	// regular expressions.
	freeText = regexp.MustCompile(`(dir|file|cert|key|socket|root|user|name|kafka-topics)$`)
	// javaText matches a value whose every backslash is as Java would have written it. Control
	// characters do not count, because C:\temp has none.
	javaText = regexp.MustCompile(`^([^\\]|\\[\\:=#! ]|\\u[[:xdigit:]]{4})*$`)
)

// plainValue removes quotes, a trailing comment and escapes, unless they are part of the name of
// an existing file: a daemon must not leave its data directory for an empty one.
func plainValue(raw string, s Setting) (string, error) {
	if namesFile(raw) {
		return strings.TrimSpace(raw), nil
	}
	if m := quotedValue.FindStringSubmatch(raw); m != nil {
		return m[1] + m[2], nil
	}
	value := strings.TrimSpace(trailingComment.ReplaceAllString(raw, ""))
	if freeText.MatchString(s.Flag) && (!javaText.MatchString(value) || namesFile(value)) {
		return value, nil
	}
	value, err := textfile.Unescape(value)
	return strings.TrimSpace(value), err
}

func namesFile(raw string) bool {
	_, err := os.Lstat(strings.TrimSpace(raw))
	return err == nil
}

// endsInOwnBackslash reports whether the backslash at the end of a line belongs to its comment or
// its value, as in data-dir=D:\muster\. That needs a next line that makes sense by itself.
func endsInOwnBackslash(line, next textfile.Property, names map[string]Setting) bool {
	s, known := names[SettingName(line.Key)]
	_, nextKnown := names[SettingName(next.Key)]
	return known && (next == textfile.Property{} || nextKnown && next.Value != "") &&
		(freeText.MatchString(s.Flag) || trailingComment.MatchString(line.Value))
}
