package main

import (
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"golang.org/x/term"
	"golang.org/x/text/width"
)

// minTerminalWidth is the narrowest terminal that output is fitted to.
const minTerminalWidth = 40

// isTerminal reports whether stream, a reader or writer of the app, is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// terminalWidth returns the number of columns of w, or 0 if w is no terminal of known size.
func terminalWidth(w io.Writer) int {
	if f, ok := w.(*os.File); ok {
		if columns, _, err := term.GetSize(int(f.Fd())); err == nil && columns > 0 {
			return max(columns, minTerminalWidth)
		}
	}
	return 0
}

// textWidth returns the number of terminal columns that text takes.
func textWidth(text string) (n int) {
	for _, r := range text {
		if r <= unicode.MaxASCII {
			n++
		} else if !unicode.In(r, unicode.Mn, unicode.Me) {
			n++
			if kind := width.LookupRune(r).Kind(); kind == width.EastAsianWide || kind == width.EastAsianFullwidth {
				n++
			}
		}
	}
	return n
}

func padRight(text string, columns int) string {
	return text + strings.Repeat(" ", max(columns-textWidth(text), 0))
}

// fillLines joins pieces into lines of at most columns. A longer piece stays whole.
func fillLines(pieces []string, columns int) (lines []string) {
	line := ""
	for _, piece := range pieces {
		if line != "" && piece != " " && textWidth(line)+textWidth(strings.TrimRight(piece, " ")) > columns {
			lines, line = append(lines, strings.TrimRight(line, " ")), ""
		}
		line += piece
	}
	return append(lines, strings.TrimRight(line, " "))
}

// wrapLine breaks text at spaces and indents the continuation. Long words stay whole, so
// that they can be copied. If columns is 0, text is unchanged.
func wrapLine(text string, columns int) string {
	// A line break would split the command that prints a record, which is meant to be pasted.
	if columns == 0 || textWidth(text) <= columns || strings.Contains(text, ": muster consume --topic ") {
		return text
	}
	body := strings.TrimLeft(text, " ")
	indent := text[:len(text)-len(body)]
	commands := commandWithCluster.FindAllStringIndex(body, -1)
	if commands != nil {
		columns -= len(continuation)
	}
	lines, end := fillLines(strings.SplitAfter(body, " "), columns-len(indent)-2), 0
	for i, line := range lines {
		end += strings.Index(body[end:], line) + len(line)
		if slices.ContainsFunc(commands, func(span []int) bool { return span[0] < end && end < span[1] }) {
			lines[i] += continuation
		}
	}
	return indent + strings.Join(lines, "\n  "+indent)
}

// continuation ends a line within a command, which would otherwise be pasted without its cluster.
const continuation = ` \`

var commandWithCluster = regexp.MustCompile(`muster .*?( --(etcd-[a-z-]+|registry-root) \S+)+`)
