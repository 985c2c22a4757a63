package safetext

import (
	"fmt"
	"iter"
	"strings"
	"unicode/utf8"
)

// Clip returns at most the first n bytes of s. It does not split a character.
func Clip(s string, n int) string {
	if len(s) <= n {
		return s
	}
	for end := n; end >= 0 && end > n-utf8.UTFMax; end-- {
		if utf8.RuneStart(s[end]) {
			return s[:end]
		}
	}
	return s[:n] // not UTF-8
}

// Abridge is like Clip, but adds "…" if it cuts s.
func Abridge(s string, n int) string {
	if len(s) <= n {
		return s
	}
	return Clip(s, n) + "…"
}

// Count returns "1 member" or "2 members". The noun's plural must end in a plain s.
func Count[N int | int32 | int64](n N, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}

// More returns "text and 3 more", or only text unless n is positive.
func More(text string, n int) string {
	if n <= 0 {
		return text
	}
	return fmt.Sprintf("%s and %d more", text, n)
}

// List returns "a, b, c and 3 more", with at most the given number of names.
func List(names []string, most int) string {
	return More(strings.Join(names[:min(most, len(names))], ", "), len(names)-most)
}

// Runs divides list into its longest parts in which each element follows the one before.
func Runs[T any](list []T, follows func(previous, next T) bool) iter.Seq[[]T] {
	return func(yield func([]T) bool) {
		for start, end := 0, 1; start < len(list); start, end = end, end+1 {
			for end < len(list) && follows(list[end-1], list[end]) {
				end++
			}
			if !yield(list[start:end]) {
				return
			}
		}
	}
}

// Ranges returns sorted numbers as "0-5,7".
func Ranges(numbers []int32) string {
	var parts []string
	for run := range Runs(numbers, func(a, b int32) bool { return b == a+1 }) {
		part := fmt.Sprint(run[0])
		if len(run) > 1 {
			part += fmt.Sprint("-", run[len(run)-1])
		}
		parts = append(parts, part)
	}
	return strings.Join(parts, ",")
}
