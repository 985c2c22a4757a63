package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/safetext"
)

const (
	outputTable = "table"
	outputWide  = "wide" // a table that is not fitted to the terminal
	outputJSON  = "json"
	outputYAML  = "yaml"
	outputCSV   = "csv" // of commands that are made with tableFlags and withTable
)

// show prints a result in the format that the user chose: facts as JSON or YAML, or else
// what table writes.
func show(c *cli.Context, facts any, table func(w io.Writer)) error {
	table = completeTable(c, table)
	switch c.String("output") {
	case outputJSON, outputYAML:
		return printData(c, facts, false)
	case outputCSV:
		return printCSV(c.App.Writer, table)
	case outputWide:
		return printFitted(c.App.Writer, 0, table)
	}
	return printTable(c.App.Writer, table)
}

// printData prints facts as JSON or YAML. In a stream, each value is one line of JSON or
// one YAML document.
func printData(c *cli.Context, facts any, stream bool) error {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if !stream {
		enc.SetIndent("", "  ")
	}
	err := enc.Encode(facts)
	if err != nil {
		return err
	}
	data := completeJSON(c, b.Bytes())
	text := safetext.EscapeJSON(string(data))
	if c.String("output") == outputYAML {
		if text, err = jsonToYAML(data); err != nil {
			return err
		}
		if stream {
			text = "---\n" + text
		}
	}
	_, err = io.WriteString(c.App.Writer, text)
	return err
}

// checkOutput is called before anything is done. more are formats of this command alone.
func checkOutput(c *cli.Context, more ...string) error {
	known := append([]string{outputTable, outputWide, outputJSON, outputYAML}, more...)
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
			f.Usage = "table, wide, json, yaml or csv"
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

// notice prints one line on stderr, as say does, and wraps it on a terminal.
func notice(c *cli.Context, format string, args ...any) {
	w := c.App.ErrWriter
	fmt.Fprintln(w, wrapLine(safetext.Escape(commandsOf(c).Complete(fmt.Sprintf(format, args...))), terminalWidth(w)))
}

// isBrief reports whether a table may leave out its minor columns. In a pipe it is complete.
func isBrief(c *cli.Context) bool {
	return c.String("output") == outputTable && isTerminal(c.App.Writer)
}

// wantsData reports whether show prints facts as JSON or YAML.
func wantsData(c *cli.Context) bool {
	return c.String("output") == outputJSON || c.String("output") == outputYAML
}
