package safetext

import (
	"fmt"
	"strings"
)

// ShellWord quotes s for a POSIX shell. The result has no character that a terminal would
// interpret or that could disguise the command, except for newlines at the end of s.
func ShellWord(s string) string {
	// In a sentence, final punctuation would seem to end the command.
	if s != "" && !strings.ContainsFunc(s, needsQuotes) && !strings.ContainsAny(s[len(s)-1:], ",.:") {
		return s
	}
	// Command substitution drops final newlines, so those can only be written as they are.
	head := strings.TrimRight(s, "\n")
	if Escape(head) == head {
		return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
	}
	var format strings.Builder // dash has no $'…'
	for i, b := range []byte(head) {
		if needsQuotes(rune(b)) || i == 0 && b == '-' {
			fmt.Fprintf(&format, `\%03o`, b)
		} else {
			format.WriteByte(b)
		}
	}
	word := `"$(printf '` + format.String() + `')"`
	if head != s {
		word += "'" + s[len(head):] + "'"
	}
	return word
}

func needsQuotes(r rune) bool {
	return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || strings.ContainsRune("_-./:,@", r))
}
