// Package pages keeps the generated parts of the manual equal to what the code says.
//
// A test whose name begins with TestGenerated computes a text and passes it to [Section]. An
// ordinary run fails if the page differs. "make docs" runs those tests with REWRITE_DOCS=1, which
// rewrites the page. A page is named by its path in the repository, and may be a file in testdata.
package pages

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// startDir is read before any test can change the working directory.
var startDir, _ = os.Getwd()

// Root returns the directory of the repository.
func Root(t testing.TB) string {
	t.Helper()
	for dir := startDir; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "docs", "README.md")); err == nil {
			return dir
		}
	}
	t.Fatalf("no directory above %s contains the manual", startDir)
	return ""
}

// Read returns the text of a page.
func Read(t testing.TB, page string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(Root(t), page))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// Check compares a whole page with want, or rewrites it.
func Check(t testing.TB, page, want string) {
	t.Helper()
	got := Read(t, page)
	if got == want {
		return
	}
	if os.Getenv("REWRITE_DOCS") == "" {
		t.Errorf("%s is stale: run make docs\n%s", page, firstDifference(got, want))
		return
	}
	if err := os.WriteFile(filepath.Join(Root(t), page), []byte(want), 0o644); err != nil {
		t.Fatal(err)
	}
}

func firstDifference(got, want string) string {
	a, b := strings.Split(got, "\n"), strings.Split(want, "\n")
	i := 0
	for i < len(a)-1 && i < len(b)-1 && a[i] == b[i] {
		i++
	}
	return fmt.Sprintf("line %d is\n%s\nwant\n%s", i+1, a[i], b[i])
}

// Section compares the text between the lines "<!-- generated: NAME -->" and "<!-- end: NAME -->"
// with want, or rewrites it. want ends with a newline.
func Section(t testing.TB, page, name, want string) {
	t.Helper()
	head, _, tail := split(t, page, name)
	Check(t, page, head+"\n"+want+"\n"+tail)
}

// split returns the page up to the section, the section, and the rest.
func split(t testing.TB, page, name string) (head, section, tail string) {
	t.Helper()
	begin, end := "<!-- generated: "+name+" -->\n", "<!-- end: "+name+" -->\n"
	head, rest, _ := strings.Cut(Read(t, page), begin)
	section, tail, ok := strings.Cut(rest, end)
	if !ok {
		t.Fatalf("%s lacks the lines\n%s%s", page, begin, end)
	}
	return head + begin, section, end + tail
}

// Table returns a Markdown table. The first row is its header.
func Table(rows [][]string) string {
	var b strings.Builder
	for i, row := range rows {
		for _, cell := range row {
			b.WriteString(strings.TrimSpace("| "+strings.ReplaceAll(cell, "|", `\|`)) + " ")
		}
		b.WriteString("|\n")
		if i == 0 {
			b.WriteString(strings.Repeat("| --- ", len(row)) + "|\n")
		}
	}
	return b.String()
}

// AnnotatedTable is [Section] for a table whose last columns are written by hand. Each row has
// fewer cells than the header. It takes the others from the page's row with the same first cell.
func AnnotatedTable(t testing.TB, page, name string, rows [][]string) {
	t.Helper()
	_, section, _ := split(t, page, name)
	written := map[string][]string{}
	for line := range strings.Lines(section) {
		var cells []string
		for _, m := range cell.FindAllStringSubmatch(line, -1) {
			cells = append(cells, strings.ReplaceAll(strings.TrimSpace(m[1]), `\|`, "|"))
		}
		if cells != nil {
			written[cells[0]] = cells
		}
	}
	var merged [][]string
	for _, row := range rows {
		cells := make([]string, len(rows[0]))
		copy(cells, written[row[0]])
		copy(cells, row)
		merged = append(merged, cells)
	}
	Section(t, page, name, Table(merged))
}

var (
	cell = regexp.MustCompile(`\|((?:\\\||[^|\n])+)`)
	// code matches text in backquotes, flags, and words that Markdown would take for markup.
	code = regexp.MustCompile("`[^`]*`" + `|\B--[a-z][a-zA-Z0-9-]*(?:=\w+)?|\b__\w+|[^\s(]*<[^>]+>|[^\s(]*\*[^\s),;]*`)
)

// Prose turns a plain text of the program, such as the help of a flag, into Markdown.
func Prose(text string) string {
	return code.ReplaceAllStringFunc(text, func(word string) string { return "`" + strings.Trim(word, "`") + "`" })
}
