package pages

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// complaints collects errors instead of failing the test.
type complaints struct {
	testing.TB
	text string
}

func (c *complaints) Errorf(format string, args ...any) { c.text += fmt.Sprintf(format, args...) }

func TestStalePageFailsUntilItIsRewritten(t *testing.T) {
	const (
		head  = "before\n<!-- generated: x -->\n\n| name | value | note |\n| --- | --- | --- |\n"
		tail  = "\n<!-- end: x -->\nafter\n"
		stale = head + "| a | 1 | p \\| q |\n| gone | 2 | r |\n" + tail
		fresh = head + "| new | 3 | |\n| a | 4 | p \\| q |\n" + tail
	)
	defer func(dir string) { startDir = dir }(startDir)
	startDir = t.TempDir()
	dir := filepath.Join(startDir, "docs")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "README.md"), []byte(stale), 0o600); err != nil {
		t.Fatal(err)
	}
	for i, step := range []struct {
		rewrite, page string
		fails         bool
	}{{"", stale, true}, {"1", fresh, false}, {"", fresh, false}} {
		t.Setenv("REWRITE_DOCS", step.rewrite)
		c := &complaints{TB: t}
		AnnotatedTable(c, "docs/README.md", "x", [][]string{{"name", "value", "note"}, {"new", "3"}, {"a", "4"}})
		if page := Read(t, "docs/README.md"); page != step.page || strings.Contains(c.text, "run make docs") != step.fails {
			t.Errorf("step %d: the errors are %q, and the page is\n%s", i, c.text, page)
		}
	}
}
