package output

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/inspect/advice"
)

// completedError is an error whose suggested commands have their flags.
type completedError struct {
	error
	commands advice.Commands
}

func (e completedError) Error() string { return e.commands.Complete(e.error.Error()) }

func (e completedError) Unwrap() error { return e.error }

// CompleteErrors adds this command's cluster to the commands that an error of action suggests.
func CompleteErrors(action cli.ActionFunc) cli.ActionFunc {
	return func(ctx context.Context, c *cli.Command) error {
		if err := action(ctx, c); err != nil {
			return completedError{err, profile.Commands(c)}
		}
		return nil
	}
}

// logSentences are the keys of a log line whose values Muster words. Others hold names and values of users.
var logSentences = []string{slog.MessageKey, "advice", "cause", "err", "error", "reason"}

// completeLog returns the ReplaceAttr function of a log.
func completeLog(commands advice.Commands) func([]string, slog.Attr) slog.Attr {
	return func(_ []string, a slog.Attr) slog.Attr {
		if slices.Contains(logSentences, a.Key) {
			if text := a.Value.String(); strings.Contains(text, "muster ") {
				return slog.String(a.Key, commands.Complete(text))
			}
		}
		return a
	}
}

// printsValues reports whether the command's output is what somebody has stored.
func printsValues(c *cli.Command) bool {
	return strings.HasPrefix(cmdline.FullName(c), "muster registry ") && slices.Contains([]string{"get", "ls", "tree", "watch"}, c.Name)
}

// completeTable completes the sentences around a table, and in its last column if that has some.
func completeTable(c *cli.Command, table func(io.Writer)) func(io.Writer) {
	if printsValues(c) {
		return table
	}
	commands := profile.Commands(c)
	return func(w io.Writer) {
		table(w)
		p := w.(*printout)
		for i, b := range p.blocks {
			p.blocks[i].text = []byte(commands.Complete(string(b.text)))
			for _, cells := range b.rows {
				if last := len(cells) - 1; slices.Contains([]string{"WHAT", "WHY", "PROBLEM"}, b.rows[0][len(b.rows[0])-1]) {
					cells[last] = commands.Complete(cells[last])
				}
			}
		}
	}
}

var (
	jsonString = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)
	// jsonAdvice matches the fields that have a sentence, or a list of sentences.
	jsonAdvice = regexp.MustCompile(fmt.Sprintf(`(?m)^ *"(?:command|do|what|why|problem|missing|notes)": (?:%[1]s|\[(?:\s*%[1]s,?)*)`, jsonString))
)

// completeJSON completes the sentences in indented JSON.
func completeJSON(c *cli.Command, data []byte) []byte {
	if !bytes.Contains(data, []byte("muster ")) || printsValues(c) {
		return data
	}
	commands := profile.Commands(c)
	return jsonAdvice.ReplaceAllFunc(data, func(field []byte) []byte {
		return jsonString.ReplaceAllFunc(field, func(quoted []byte) []byte {
			var text string
			if json.Unmarshal(quoted, &text) == nil && commands.Complete(text) != text {
				quoted, _ = json.Marshal(commands.Complete(text)) // a string always has an encoding
			}
			return quoted
		})
	})
}
