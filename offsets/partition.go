package offsets

import (
	"unicode/utf16"
	"unicode/utf8"
)

// PartitionOf returns which of the n partitions of the offsets topic holds a group's offsets.
// As in Kafka, that is the absolute value of the name's Java hash code, modulo n, with
// math.MinInt32 counting as 0.
func PartitionOf(group string, n int32) int32 {
	var h int32
	for _, r := range group {
		if a, b := utf16.EncodeRune(r); a != utf8.RuneError {
			h = (31*h+a)*31 + b
			continue
		}
		h = 31*h + r
	}
	if h < 0 {
		h = max(-h, 0) // -math.MinInt32 overflows to itself
	}
	return h % n
}

// unitsOf returns the length of s in UTF-16 code units, as Java counts it.
func unitsOf(s string) int {
	n := 0
	for _, r := range s {
		n += utf16.RuneLen(r)
	}
	return n
}
