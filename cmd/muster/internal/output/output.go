// Package output prints results as tables, JSON, YAML or CSV. It escapes what comes from clients.
package output

import (
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/access/audit"
	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/safetext"
)

const (
	Table = "table"
	Wide  = "wide" // a table that is not fitted to the terminal
	JSON  = "json"
	YAML  = "yaml"
	CSV   = "csv" // of commands that are made with connect.TableFlags and connect.WithTable
)

// Show prints a result in the format that the user chose: facts as JSON or YAML, or else
// what table writes.
func Show(c *cli.Command, facts any, table func(w io.Writer)) error {
	table = withFlagsNote(c, table)
	switch c.String("output") {
	case JSON, YAML:
		return PrintData(c, facts, false)
	case CSV:
		return printCSV(c.Writer, table)
	case Wide:
		return printFitted(c.Writer, 0, table)
	}
	return PrintTable(c.Writer, table)
}

// PrintData prints facts as JSON or YAML. In a stream, each value is one line of JSON or
// one YAML document.
func PrintData(c *cli.Command, facts any, stream bool) error {
	p := &dataPrinter{c: c, stream: stream}
	printFacts := p.printJSON
	if c.String("output") == YAML {
		printFacts = p.printYAML
	}
	err := printFacts(facts)
	if p.note != "" {
		Notice(c, "(%s)", p.note)
	}
	return err
}

// Check is called before anything is done. more are formats of this command alone.
func Check(c *cli.Command, more ...string) error {
	known := append([]string{Table, Wide, JSON, YAML}, more...)
	if o := c.String("output"); !slices.Contains(known, o) {
		last := len(known) - 1
		return cmdline.WrongUse("--output %q: want %s or %s", o, strings.Join(known[:last], ", "), known[last])
	}
	return nil
}

// Say prints one line of text. It escapes the line, so the arguments may come from clients.
func Say(w io.Writer, format string, args ...any) {
	fmt.Fprintln(w, safetext.Escape(fmt.Sprintf(format, args...)))
}

// Notice prints one line on stderr, as say does, and wraps it on a terminal.
func Notice(c *cli.Command, format string, args ...any) {
	w := c.ErrWriter
	fmt.Fprintln(w, terminal.WrapLine(safetext.Escape(profile.Commands(c).WithFlagsNote(fmt.Sprintf(format, args...))), terminal.Width(w)))
}

// NoticeIgnoredGroup tells a child of muster run that its command has no group, in spite of MUSTER_GROUP.
func NoticeIgnoredGroup(c *cli.Command) {
	if cmdline.GroupEnv() == nil && !c.IsSet("group") {
		Notice(c, `MUSTER_GROUP is ignored, because it names the group of the parent process; to use that group, pass --group "$MUSTER_GROUP"`)
	}
}

// IsBrief reports whether a table may leave out its minor columns. In a pipe it is complete.
func IsBrief(c *cli.Command) bool {
	return c.String("output") == Table && terminal.Is(c.Writer)
}

// WantsData reports whether show prints facts as JSON or YAML.
func WantsData(c *cli.Command) bool {
	return c.String("output") == JSON || c.String("output") == YAML
}

// Flag returns --output.
func Flag() cli.Flag {
	return &cli.StringFlag{Name: "output", Aliases: []string{"o"}, Sources: cli.EnvVars(cmdline.Env("output")), Value: "table", Usage: "table, wide, json or yaml"}
}

// Logger returns the command's log on stderr.
func Logger(c *cli.Command) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(c.String("log-level"))); err != nil {
		return nil, cmdline.WrongUse("--log-level %q: want debug, info, warn or error", c.String("log-level"))
	}
	// Routine log lines would describe a group that does not exist, or bury the records.
	if c.Name == "consume" && !c.IsSet("log-level") && (!c.IsSet("group") || terminal.Is(c.Writer) && terminal.Is(c.ErrWriter)) {
		level = slog.LevelWarn
	}
	opts := &slog.HandlerOptions{Level: level, ReplaceAttr: nameFlagsInLog(profile.Commands(c))}
	if q, ok := c.ErrWriter.(*logqueue.Queue); ok {
		return slog.New(q.Handler(opts, audit.Message)), nil
	}
	return slog.New(slog.NewTextHandler(c.ErrWriter, opts)), nil
}

// ChildStderr returns stderr without the queue in front of it, for a child process to inherit.
func ChildStderr(c *cli.Command) io.Writer {
	if q, ok := c.ErrWriter.(*logqueue.Queue); ok {
		return q.Unwrap()
	}
	return c.ErrWriter
}
