// Package safetext prepares text from clients for a terminal or a spreadsheet: it escapes, shortens and lists it.
package safetext

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Escape replaces invalid UTF-8 and characters that are not graphic, such as controls,
// line ends and direction marks, with Go's escapes. It leaves backslashes alone, so
// escaping twice changes nothing.
func Escape(s string) string { return replace(s, "", goEscape) }

// EscapeLines is like Escape, but keeps newlines and tabs.
func EscapeLines(s string) string { return replace(s, "\n\t", goEscape) }

// EscapeJSON is like EscapeLines for the output of a JSON encoder, which leaves DEL, C1
// controls and direction marks raw. The result decodes to the same value.
func EscapeJSON(s string) string {
	return replace(s, "\n\t", func(char string) (escaped string) {
		for _, unit := range utf16.Encode([]rune(char)) {
			escaped += fmt.Sprintf(`\u%04x`, unit)
		}
		return escaped
	})
}

// Name returns a name for a message or a table. It is a Go string literal if s needs escapes or has white
// space at either end.
func Name(s string) string {
	if Escape(s) != s || strings.TrimSpace(s) != s {
		return strconv.Quote(s)
	}
	return s
}

// Partition returns a partition's name as messages spell it and as --topic takes it, such as orders:7.
func Partition(topic string, number int32) string { return fmt.Sprintf("%s:%d", topic, number) }

func goEscape(char string) string {
	quoted := strconv.Quote(char)
	return quoted[1 : len(quoted)-1]
}

// replace applies escape to each unsafe character or byte of s that is not in keep.
func replace(s, keep string, escape func(string) string) string {
	var b strings.Builder
	done := 0
	for i := 0; i < len(s); {
		if ' ' <= s[i] && s[i] <= '~' { // most of a large result
			i++
			continue
		}
		r, size := utf8.DecodeRuneInString(s[i:])
		invalid := r == utf8.RuneError && size == 1
		invisible := !unicode.IsGraphic(r) && !strings.ContainsRune(keep, r) && !joins(s[:i], r, s[i+size:])
		if invalid || invisible {
			b.WriteString(s[done:i])
			b.WriteString(escape(s[i : i+size]))
			done = i + size
		}
		i += size
	}
	if done == 0 {
		return s
	}
	return b.String() + s[done:]
}

// joins reports whether r is a joiner that changes how its neighbours look, as in Persian, in Indian scripts and in emoji.
// Between other characters it is invisible, and could make two names look alike.
func joins(before string, r rune, after string) bool {
	const nonJoiner, joiner = '\u200c', '\u200d'
	if r != nonJoiner && r != joiner {
		return false
	}
	a, _ := utf8.DecodeLastRuneInString(before)
	b, _ := utf8.DecodeRuneInString(after)
	shaped := func(r rune) bool {
		return unicode.In(r, unicode.L, unicode.M) && !unicode.In(r, unicode.Latin, unicode.Greek, unicode.Cyrillic, unicode.Han, unicode.Common, unicode.Inherited)
	}
	emoji := func(r rune) bool { return r >= 0x2190 && r != utf8.RuneError && unicode.IsSymbol(r) }
	const asEmoji = '\ufe0f'
	inWord := shaped(a) && (shaped(b) || unicode.IsMark(a))
	inEmoji := r == joiner && (emoji(a) || a == asEmoji) && emoji(b)
	return inWord || inEmoji
}

// ProtectCell puts an apostrophe before a CSV cell that a spreadsheet would run as a
// formula. Numbers and a lone "-" stay as they are. A cell that looks protected already
// gets another apostrophe, so that RestoreCell always returns the original.
func ProtectCell(s string) string {
	if isFormula(s) {
		return "'" + s
	}
	return s
}

// RestoreCell undoes ProtectCell.
func RestoreCell(s string) string {
	if isFormula(s) {
		return strings.TrimPrefix(s, "'")
	}
	return s
}

var number = regexp.MustCompile(`^[+-]\d+(\.\d+)?$`)

// isFormula looks past apostrophes, and past spaces, which a spreadsheet may trim.
func isFormula(s string) bool {
	s = strings.TrimLeft(s, "' ")
	return s != "" && s != "-" && strings.Contains("=+-@\t\r\n", s[:1]) && !number.MatchString(s)
}
