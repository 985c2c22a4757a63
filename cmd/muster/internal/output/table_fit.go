package output

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/muster-io/muster/cmd/muster/internal/terminal"
)

const (
	minUUIDPrefix = 4  // characters that remain of a UUID
	minIDLength   = 16 // characters that remain of another id; an IPv4 address stays whole
	minProseWidth = 24 // columns below which text is not wrapped
	maxWordWidth  = 32 // columns above which a word may be broken; times and numbers are shorter
)

var (
	idHeading = regexp.MustCompile(`^(MEMBER|OWNER|HOLDER|DUE|FROM|TO|HOST)$`)
	uuidText  = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)
	// idText is an id without a remark such as "(unregistered)". Numbers and quoted names do not match.
	idText = regexp.MustCompile(`^[\d-]*[^\d"(-][^(]*`)

	// A cell is broken into words, a word into parts, and a part into characters and numbers.
	cellWord    = regexp.MustCompile(`[^ ,]*[ ,]+|[^ ,]+`)
	cellBreaks  = []*regexp.Regexp{cellWord, regexp.MustCompile(`[^/-]*[/-]|[^/-]+`), regexp.MustCompile(`\d{1,20}|.\pM*`)}
	headingText = regexp.MustCompile(`^[A-Z][A-Z\d -]*$`)
)

// abridgeTables shortens ids and drops empty columns until the tables fit width. It
// reports whether it left anything out. An id is shortened alike in all tables.
func abridgeTables(blocks []printBlock, width int) (changed bool) {
	tooWide := func(b printBlock) bool {
		return tableWidth(columnWidths(b.rows, terminal.TextWidth), columnGap) > width
	}
	var all, ids []*string
	for _, b := range blocks {
		heads, body := splitHeadings(b.rows)
		for _, cells := range body {
			for i, head := range heads[:min(len(heads), len(cells))] {
				if idHeading.MatchString(head) {
					ids = append(ids, &cells[i])
				}
				// These names are arguments of other commands.
				isArgument := slices.Contains([]string{"GROUP", "TOPIC", "KEY", "NAME", "USER", "PRINCIPAL"}, head)
				if !isArgument && commandWidth(cells[i]) == 0 {
					all = append(all, &cells[i])
				}
			}
		}
	}
	if slices.ContainsFunc(blocks, tooWide) {
		changed = shortenIDs(all, uuidText, minUUIDPrefix, func(id []rune, n int) string { return string(id[:n]) + "…" })
	}
	if slices.ContainsFunc(blocks, tooWide) {
		changed = shortenIDs(ids, idText, minIDLength, func(id []rune, n int) string {
			return string(id[:n/3]) + "…" + string(id[len(id)-n+n/3:])
		}) || changed
	}
	for _, b := range blocks {
		heads, body := splitHeadings(b.rows)
		for i := len(heads) - 1; i > 0 && len(body) > 0; i-- {
			if slices.ContainsFunc(body, func(cells []string) bool { return i >= len(cells) || cells[i] != "-" }) || !tooWide(b) {
				continue
			}
			for r, cells := range b.rows {
				b.rows[r] = slices.Delete(cells, i, i+1)
			}
			changed = true
		}
	}
	return changed
}

// shortenIDs cuts the matches of pattern in cells to n characters, or to more if they
// would no longer differ. It reports whether it cut any.
func shortenIDs(cells []*string, pattern *regexp.Regexp, n int, cut func(id []rune, n int) string) (changed bool) {
	short := map[string]string{}
	for _, text := range cells {
		for _, id := range pattern.FindAllString(*text, -1) {
			short[id] = id
		}
	}
	for distinct := map[string]bool{}; len(distinct) < len(short); n += 1 + n/16 {
		clear(distinct)
		changed = false
		for id := range short {
			short[id] = id
			if runes := []rune(id); len(runes) > n+1 {
				short[id], changed = cut(runes, n), true
			}
			distinct[short[id]] = true
		}
	}
	for _, text := range cells {
		*text = pattern.ReplaceAllStringFunc(*text, func(id string) string { return short[id] })
	}
	return changed
}

func splitHeadings(rows [][]string) (heads []string, body [][]string) {
	if len(rows) > 0 && headingText.MatchString(strings.Join(rows[0], " ")) {
		return rows[0], rows[1:]
	}
	return nil, rows
}

// fitColumns returns the widths of as many leading columns as fit, and the gap between them.
func fitColumns(rows [][]string, width int) (widths []int, gap int) {
	heads, body := splitHeadings(rows)
	widths = columnWidths(rows, terminal.TextWidth)
	least := make([]int, len(widths))
	copy(least, columnWidths(body, func(text string) int {
		n := terminal.TextWidth(text)
		if n <= minProseWidth {
			return n
		}
		n = minProseWidth
		for _, word := range cellWord.FindAllString(text, -1) {
			n = max(n, terminal.TextWidth(strings.TrimRight(word, " ")))
		}
		return max(min(n, maxWordWidth), commandWidth(text))
	}))
	for i, head := range heads {
		for part := range strings.SplitAfterSeq(head, "-") {
			least[i] = max(least[i], len(part))
		}
	}
	gap = columnGap
	if tableWidth(least, gap) > width && tableWidth(least, 1) <= width {
		gap = 1
	}
	for len(least) > 1 && tableWidth(least, gap) > width {
		least = least[:len(least)-1]
	}
	// Share out the room that is left.
	for range width {
		for i := range least {
			if least[i] < widths[i] && tableWidth(least, gap) < width {
				least[i]++
			}
		}
	}
	return least, gap
}

// writeWrapped writes a table whose rows may take several lines.
func writeWrapped(w io.Writer, rows [][]string, width int) {
	widths, gap := fitColumns(rows, width)
	heads, _ := splitHeadings(rows)
	for r, cells := range rows {
		var lines [][]string
		var below []string
		for i, text := range cells {
			switch {
			case i < len(widths):
				for n, part := range terminal.FillLines(splitCell(text, widths[i]), widths[i]) {
					if n == len(lines) {
						lines = append(lines, make([]string, len(widths)))
					}
					lines[n][i] = part
				}
			case i >= len(heads):
				below = append(below, splitCell(text+"  ", width-2)...)
			case r > 0 && text != "-":
				below = append(below, splitCell(heads[i]+": "+text+"  ", width-2)...)
			}
		}
		for _, line := range lines {
			writeCells(w, line, widths, gap)
		}
		if below != nil {
			fmt.Fprintln(w, "  "+strings.Join(terminal.FillLines(below, width-2), "\n  "))
		}
	}
}

// commandWidth returns the width of the longest command that text suggests, or 0.
func commandWidth(text string) (n int) {
	for part, isCommand := range terminal.SplitCommands(text) {
		if isCommand {
			n = max(n, terminal.TextWidth(strings.TrimRight(part, " ")))
		}
	}
	return n
}

// splitCell splits text into whole commands, and other pieces of at most width.
func splitCell(text string, width int) (pieces []string) {
	for part, isCommand := range terminal.SplitCommands(text) {
		switch {
		case isCommand:
			pieces = append(pieces, part)
		case part == text:
			return splitProse(text, width, cellBreaks)
		default: // any of its words may share a line with the command
			for _, word := range cellWord.FindAllString(part, -1) {
				pieces = append(pieces, splitProse(word, width, cellBreaks)...)
			}
		}
	}
	return pieces
}

// splitProse splits text into pieces of at most width, by the first of breaks that suffices.
func splitProse(text string, width int, breaks []*regexp.Regexp) (pieces []string) {
	if len(breaks) == 0 || terminal.TextWidth(strings.TrimRight(text, " ")) <= width {
		return []string{text}
	}
	for _, piece := range breaks[0].FindAllString(text, -1) {
		pieces = append(pieces, splitProse(piece, width, breaks[1:])...)
	}
	return pieces
}
