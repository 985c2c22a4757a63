package rebalance

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf16"
)

// compareUTF16 orders strings by their UTF-16 code units, because JVM consumers in the same
// group do so. This differs from byte order only when a character above U+FFFF meets one from
// U+E000 to U+FFFF.
func compareUTF16(a, b string) int {
	if ascii(a) && ascii(b) {
		return strings.Compare(a, b)
	}
	// Invalid UTF-8 converts to U+FFFD, so different strings can have equal code units. Byte
	// order breaks such a tie.
	return cmp.Or(slices.Compare(utf16.Encode([]rune(a)), utf16.Encode([]rune(b))), strings.Compare(a, b))
}

func ascii(s string) bool {
	for i := range len(s) {
		if s[i] >= 0x80 {
			return false
		}
	}
	return true
}
