package textfile

import (
	"bytes"
	"errors"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
)

// A Property is an entry of a Java properties file. Key and Value still have their escapes, and
// Value has the spaces around it.
type Property struct {
	Line       int // where it begins, from 1
	Key, Value string
}

// Properties splits text, whose lines end in LF, as java.util.Properties does. A line that begins
// with a semicolon is a comment too.
//
// A line that ends in an odd number of backslashes continues on the next one, unless complete
// reports that it does not. complete gets both lines as if they stood alone; next is the zero
// Property if it is empty or a comment, or if the text ends.
func Properties(text string, complete func(line, next Property) bool) (list []Property) {
	lines := strings.Split(text, "\n")
	for i := 0; i < len(lines); i++ {
		line, number := trimIndent(lines[i]), i+1
		if isComment(line) || line == `\` {
			continue
		}
		var next Property
		if i+1 < len(lines) && !isComment(trimIndent(lines[i+1])) {
			next = splitProperty(trimIndent(lines[i+1]), number+1)
		}
		var whole strings.Builder
		for joins := continues(line) && !complete(splitProperty(line, number), next); joins; joins = continues(line) {
			whole.WriteString(line[:len(line)-1])
			line = ""
			if i+1 < len(lines) {
				i++
				line = trimIndent(lines[i])
			}
		}
		whole.WriteString(line)
		if whole.Len() > 0 {
			list = append(list, splitProperty(whole.String(), number))
		}
	}
	return list
}

// UncommentedBytes returns the size of the lines of a properties file that are no comments, without their ends.
func UncommentedBytes(text []byte) (n int) {
	for line := range bytes.FieldsFuncSeq(text, func(c rune) bool { return c == '\n' || c == '\r' }) {
		if line = bytes.TrimSpace(line); len(line) > 0 && !isComment(string(line[:1])) {
			n += len(line)
		}
	}
	return n
}

func trimIndent(line string) string { return strings.TrimLeftFunc(line, unicode.IsSpace) }

func isComment(line string) bool { return line == "" || strings.ContainsAny(line[:1], "#!;") }

func continues(line string) bool { return (len(line)-len(strings.TrimRight(line, `\`)))%2 == 1 }

func splitProperty(line string, number int) Property {
	escaped := false
	for i, c := range line {
		if !escaped && (c == '=' || c == ':' || unicode.IsSpace(c)) {
			value := line[i:]
			if rest := trimIndent(value); strings.HasPrefix(rest, "=") || strings.HasPrefix(rest, ":") {
				value = rest[1:]
			}
			return Property{number, line[:i], value}
		}
		escaped = !escaped && c == '\\'
	}
	return Property{number, line, ""}
}

// escape matches a run of \uXXXX as one, because a character may take two of them.
var escape = regexp.MustCompile(`(?s)(\\u[[:xdigit:]]{4})+|\\.?`)

// Unescape expands the escapes of a properties file. As in Java, it drops a backslash that begins
// no escape.
func Unescape(text string) (plain string, err error) {
	plain = escape.ReplaceAllStringFunc(text, func(e string) string {
		switch e {
		case `\t`, `\n`, `\r`, `\f`:
			char, _ := strconv.Unquote(`"` + e + `"`)
			return char
		case `\u`:
			err = errors.New(`\u needs four hexadecimal digits; write \\ for a backslash`)
			return e
		}
		digits, isUnicode := strings.CutPrefix(e, `\u`)
		if !isUnicode {
			return e[1:]
		}
		var units []uint16
		for hex := range strings.SplitSeq(digits, `\u`) {
			unit, _ := strconv.ParseUint(hex, 16, 16)
			units = append(units, uint16(unit))
		}
		return string(utf16.Decode(units))
	})
	return plain, err
}
