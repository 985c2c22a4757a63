package output

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/inspect/advice"
)

// NameFlagsInErrors ends an error of action with the flags that the commands in it lack.
func NameFlagsInErrors(action cli.ActionFunc) cli.ActionFunc {
	return func(ctx context.Context, c *cli.Command) error {
		err := action(ctx, c)
		if err == nil {
			return nil
		}
		if note := profile.Commands(c).FlagsNote(err.Error()); note != "" {
			return fmt.Errorf("%w (%s)", err, note)
		}
		return err
	}
}

// logSentences are the keys of a log line whose values Muster words. Others hold names and values of users.
var logSentences = []string{slog.MessageKey, "advice", "cause", "err", "error", "reason"}

// nameFlagsInLog returns the ReplaceAttr function of a log.
func nameFlagsInLog(commands advice.Commands) func([]string, slog.Attr) slog.Attr {
	return func(_ []string, a slog.Attr) slog.Attr {
		if slices.Contains(logSentences, a.Key) && commands.FlagsNote(a.Value.String()) != "" {
			return slog.String(a.Key, commands.WithFlagsNote(a.Value.String()))
		}
		return a
	}
}

// flagsNote is advice.Commands.FlagsNote for a result, unless that is what somebody has stored.
func flagsNote(c *cli.Command, result string) string {
	if strings.HasPrefix(cmdline.FullName(c), "muster registry ") && slices.Contains([]string{"get", "ls", "tree", "watch"}, c.Name) {
		return ""
	}
	return profile.Commands(c).FlagsNote(result)
}

// withFlagsNote adds a last line to a table if the sentences around it, or in its last column, need one.
func withFlagsNote(c *cli.Command, table func(io.Writer)) func(io.Writer) {
	return func(w io.Writer) {
		table(w)
		var sentences strings.Builder
		for _, b := range w.(*printout).blocks {
			sentences.Write(b.text)
			for _, cells := range b.rows {
				if slices.Contains([]string{"WHAT", "WHY", "PROBLEM", "NEXT"}, b.rows[0][len(b.rows[0])-1]) {
					sentences.WriteString(cells[len(cells)-1] + "\n")
				}
			}
		}
		if note := flagsNote(c, sentences.String()); note != "" {
			Say(w, "(%s)", note)
		}
	}
}
