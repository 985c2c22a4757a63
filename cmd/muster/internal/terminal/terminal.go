// Package terminal measures a terminal, wraps text to it, and reads answers from it.
package terminal

import (
	"bufio"
	"context"
	"io"
	"iter"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"golang.org/x/term"
	"golang.org/x/text/width"

	"github.com/muster-io/muster/internal/base/logqueue"
)

// MinWidth is the narrowest terminal that output is fitted to.
const MinWidth = 40

// Is reports whether stream, a reader or writer of the app, is a terminal.
func Is(stream any) bool {
	f, ok := fileOf(stream)
	return ok && term.IsTerminal(int(f.Fd()))
}

// fileOf also finds the file behind a queue of lines.
func fileOf(stream any) (*os.File, bool) {
	if q, ok := stream.(*logqueue.Queue); ok {
		stream = q.Unwrap()
	}
	f, ok := stream.(*os.File)
	return f, ok
}

// Width returns the number of columns of w, or 0 if w is no terminal of known size.
func Width(w io.Writer) int {
	if f, ok := fileOf(w); ok {
		if columns, _, err := term.GetSize(int(f.Fd())); err == nil && columns > 0 {
			return max(columns, MinWidth)
		}
	}
	return 0
}

// TextWidth returns the number of terminal columns that text takes.
func TextWidth(text string) (n int) {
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

// PadRight fills text with spaces to that many columns.
func PadRight(text string, columns int) string {
	return text + strings.Repeat(" ", max(columns-TextWidth(text), 0))
}

// FillLines joins pieces into lines of at most columns. A longer piece stays whole.
func FillLines(pieces []string, columns int) (lines []string) {
	line := ""
	for _, piece := range pieces {
		if line != "" && piece != " " && TextWidth(line)+TextWidth(strings.TrimRight(piece, " ")) > columns {
			lines, line = append(lines, strings.TrimRight(line, " ")), ""
		}
		line += piece
	}
	return append(lines, strings.TrimRight(line, " "))
}

// WrapLine breaks text at spaces and indents the continuation. Long words and commands stay whole,
// so that they can be copied. If columns is 0, text is unchanged.
func WrapLine(text string, columns int) string {
	if columns == 0 || TextWidth(text) <= columns {
		return text
	}
	body := strings.TrimLeft(text, " ")
	indent := text[:len(text)-len(body)]
	return indent + strings.Join(FillLines(Words(body), columns-len(indent)-2), "\n  "+indent)
}

// Words splits text after each space that is not within a command.
func Words(text string) (words []string) {
	for part, isCommand := range SplitCommands(text) {
		if isCommand {
			words = append(words, part)
		} else {
			words = slices.AppendSeq(words, strings.SplitAfterSeq(part, " "))
		}
	}
	return words
}

var (
	// program matches the first word of a command that a message may suggest.
	program = regexp.MustCompile(`(?:^| )([("]?(?:muster|etcdctl|openssl|chmod|ulimit|kafka-[a-z-]+\.sh)) `)
	// shellWord matches a space and an argument, with any punctuation that follows it.
	shellWord = regexp.MustCompile(`^ (?:(?:'[^']*'|"[^"]*"|\\')+[^ ]*|[^ (][^ ]*)`)
)

// SplitCommands divides text into prose and the commands that it suggests, each with its final space.
// The first line of a broken command would be pasted without the flags that name its cluster. So a
// command lasts until the next punctuation, even if some prose comes before that.
func SplitCommands(text string) iter.Seq2[string, bool] {
	return func(yield func(part string, isCommand bool) bool) {
		for rest := text; rest != ""; {
			at := program.FindStringSubmatchIndex(rest)
			if at == nil {
				yield(rest, false)
				return
			}
			start, end := at[2], at[3]
			for {
				word := shellWord.FindString(rest[end:])
				punctuated := strings.ContainsAny(rest[end-1:end], ",.:;)") || strings.HasSuffix(rest[:end], " -")
				// A flag shows that the punctuation was part of an argument.
				endsClause := punctuated && !strings.HasPrefix(word, " -")
				if word == "" || endsClause {
					break
				}
				end += len(word)
			}
			end = min(end+1, len(rest))
			if start > 0 && !yield(rest[:start], false) {
				return
			}
			if !yield(rest[start:end], true) {
				return
			}
			rest = rest[end:]
		}
	}
}

// SaysYes reads an answer, and reports whether it is "yes".
func SaysYes(ctx context.Context, from io.Reader) bool { return ReadAnswer(ctx, from) == "yes" }

// ReadAnswer reads a line. A terminal that nobody types at does not hold up a signal:
// the read is then left to the end of the process.
func ReadAnswer(ctx context.Context, from io.Reader) string {
	line := make(chan string, 1)
	go func() {
		text, _ := bufio.NewReader(from).ReadString('\n')
		line <- strings.TrimSpace(text)
	}()
	select {
	case text := <-line:
		return text
	case <-ctx.Done():
		return ""
	}
}
