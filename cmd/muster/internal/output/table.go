package output

import (
	"bufio"
	"cmp"
	"encoding/csv"
	"fmt"
	"io"
	"strings"

	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/base/safetext"
)

// columnGap is the number of spaces between columns.
const columnGap = 2

// printout collects the text and tables of a command, to lay them out at the end.
type printout struct {
	cellText func(v any) string
	blocks   []printBlock
}

// printBlock is text followed by a table. Either may be empty.
type printBlock struct {
	text []byte
	rows [][]string
}

func collectPrintout(cellText func(any) string, table func(w io.Writer)) []printBlock {
	p := &printout{cellText: cellText, blocks: make([]printBlock, 1)}
	table(p)
	return p.blocks
}

func (p *printout) last() *printBlock { return &p.blocks[len(p.blocks)-1] }

// Write adds text, which ends the current table.
func (p *printout) Write(text []byte) (int, error) {
	if p.last().rows != nil {
		p.blocks = append(p.blocks, printBlock{})
	}
	p.last().text = append(p.last().text, text...)
	return len(text), nil
}

// Cell is text whose spaces become underscores in a pipe, so that awk sees one field.
type Cell string

// Row prints one line of a table. The first row holds the headings, in capitals.
func Row(w io.Writer, cells ...any) {
	p, ok := w.(*printout)
	if !ok {
		PrintTable(w, func(w io.Writer) { Row(w, cells...) })
		return
	}
	text := make([]string, len(cells))
	for i, v := range cells {
		text[i] = cmp.Or(p.cellText(v), "-") // an empty cell would be lost to whoever splits the row
	}
	p.last().rows = append(p.last().rows, text)
}

func terminalCell(v any) string { return safetext.Name(fmt.Sprint(v)) }

func pipedCell(v any) string {
	text := fmt.Sprint(v)
	if quoted := safetext.Name(text); quoted != text {
		return strings.ReplaceAll(quoted, " ", `\x20`)
	}
	if _, ok := v.(Cell); ok {
		return strings.Join(strings.Fields(text), "_")
	}
	return text
}

// PrintTable prints the rows and text of table to out. Results go through show instead.
func PrintTable(out io.Writer, table func(w io.Writer)) error {
	return printFitted(out, terminal.Width(out), table)
}

// printFitted prints table within width columns, or in full if width is 0.
func printFitted(out io.Writer, width int, table func(w io.Writer)) error {
	cellText := pipedCell
	if width > 0 {
		cellText = terminalCell
	}
	blocks := collectPrintout(cellText, table)
	abridged := width > 0 && abridgeTables(blocks, width)
	w := bufio.NewWriter(out)
	for _, b := range blocks {
		for line := range strings.Lines(string(b.text)) {
			fmt.Fprintln(w, terminal.WrapLine(safetext.Escape(strings.TrimSuffix(line, "\n")), width))
		}
		widths := columnWidths(b.rows, terminal.TextWidth)
		if width > 0 && tableWidth(widths, columnGap) > width {
			writeWrapped(w, b.rows, width)
			continue
		}
		for _, cells := range b.rows {
			writeCells(w, cells, widths, columnGap)
		}
	}
	if abridged {
		fmt.Fprintln(w, "(shortened to fit; -o wide shows all)")
	}
	return w.Flush()
}

// columnWidths returns the largest measure of each column's cells.
func columnWidths(rows [][]string, measure func(string) int) (widths []int) {
	for _, cells := range rows {
		for i, text := range cells {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			widths[i] = max(widths[i], measure(text))
		}
	}
	return widths
}

func tableWidth(widths []int, gap int) int {
	sum := -gap
	for _, w := range widths {
		sum += w + gap
	}
	return sum
}

func writeCells(w io.Writer, cells []string, widths []int, gap int) {
	var line strings.Builder
	for i, text := range cells {
		line.WriteString(terminal.PadRight(text, widths[i]+gap))
	}
	fmt.Fprintln(w, strings.TrimRight(line.String(), " "))
}

// printCSV prints the last table. Cells are escaped only for a terminal, so that a
// program can get every name back with safetext.RestoreCell.
func printCSV(out io.Writer, table func(w io.Writer)) error {
	cellText := func(v any) string { return safetext.ProtectCell(fmt.Sprint(v)) }
	if terminal.Is(out) {
		cellText = func(v any) string { return safetext.Escape(safetext.ProtectCell(fmt.Sprint(v))) }
	}
	var rows [][]string
	for _, b := range collectPrintout(cellText, table) {
		if b.rows != nil {
			rows = b.rows
		}
	}
	return csv.NewWriter(out).WriteAll(rows)
}
