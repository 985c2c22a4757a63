package main

import (
	"context"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/muster-io/muster/internal/safetext"
)

// show prints facts as the user asked: as JSON as they are, or as a table, of which CSV
// has the last.
func show(c *cli.Context, facts any, table func(w io.Writer)) error {
	switch c.String("output") {
	case outputJSON:
		enc := json.NewEncoder(c.App.Writer)
		enc.SetEscapeHTML(false)
		enc.SetIndent("", "  ")
		return enc.Encode(facts)
	case outputCSV:
		var t lastTable
		table(&t)
		return csv.NewWriter(c.App.Writer).WriteAll(t.rows)
	}
	return printTable(c.App.Writer, table)
}

const (
	outputTable = "table"
	outputJSON  = "json"
	outputCSV   = "csv" // of commands that are made with tableFlags and withTable
)

// checkOutput is called before anything is done. more are formats of this command alone.
func checkOutput(c *cli.Context, more ...string) error {
	known := append([]string{outputTable, outputJSON}, more...)
	if o := c.String("output"); !slices.Contains(known, o) {
		last := len(known) - 1
		return wrongUse("--output %q: want %s or %s", o, strings.Join(known[:last], ", "), known[last])
	}
	return nil
}

// tableFlags are the clientFlags of a command that can print CSV.
func tableFlags(more ...cli.Flag) []cli.Flag {
	flags := clientFlags(more...)
	for _, f := range flags {
		if f, ok := f.(*cli.StringFlag); ok && f.Name == "output" {
			f.Usage = "table, json or csv"
		}
	}
	return flags
}

// withTable is withTool for such a command.
func withTable(c *cli.Context, f func(ctx context.Context, cl *client) error) error {
	if err := checkOutput(c, outputCSV); err != nil {
		return err
	}
	return withinCallLimit(c, f)
}

// lastTable keeps the rows of the last table that is printed to it.
type lastTable struct{ rows [][]string }

// Write takes text that is of no table, and comes ahead of another one.
func (t *lastTable) Write(text []byte) (int, error) {
	t.rows = nil
	return len(text), nil
}

// cell is a text that stays in one column of a table that is split at blanks.
type cell string

// row prints one line of a table.
func row(w io.Writer, cells ...any) {
	last, whole := w.(*lastTable)
	text := make([]string, len(cells))
	for i, v := range cells {
		text[i] = fmt.Sprint(v)
		if _, blanks := v.(cell); blanks && !whole {
			text[i] = strings.Join(strings.Fields(text[i]), "_")
		}
		if text[i] == "" {
			text[i] = "-" // an empty cell would be lost to whoever splits the row
		}
	}
	if whole {
		last.rows = append(last.rows, text)
		return
	}
	fmt.Fprintln(w, strings.Join(text, "\t"))
}

// or shows a value that may be unknown.
func or[T any](v *T, none string) string {
	if v == nil {
		return none
	}
	return fmt.Sprint(*v)
}

// say prints one line of text. It escapes the line, so the arguments may come from clients.
func say(w io.Writer, format string, args ...any) {
	fmt.Fprintln(w, safetext.Escape(fmt.Sprintf(format, args...)))
}

// notice prints one line on stderr, as say does.
func notice(c *cli.Context, format string, args ...any) {
	say(c.App.ErrWriter, format, args...)
}

// isTerminal reports whether stream, a reader or writer of the app, is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// printTable prints the rows and lines of table to out. Results go through show instead.
func printTable(out io.Writer, table func(w io.Writer)) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	table(w)
	return w.Flush()
}

// wantsData reports whether show prints facts as JSON or YAML.
func wantsData(c *cli.Context) bool { return c.String("output") == outputJSON }
