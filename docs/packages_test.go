package docs

import (
	"go/doc"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/pages"
)

// The list of packages has the first sentence of each package comment in the main module.
func TestGeneratedPackages(t *testing.T) {
	repo := os.DirFS(pages.Root(t))
	// A package belongs to the first section that matches its path.
	sections := []struct {
		name, pattern string
		rows          [][]string
	}{
		{name: "tests", pattern: `^internal/testkit/|test$|/simulation$`},
		{name: "daemon", pattern: `^broker`},
		{name: "tools", pattern: `^(cmd|inspect)`},
		{name: "shared", pattern: `^internal/`},
		{name: "library"},
	}
	err := fs.WalkDir(repo, ".", func(dir string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() || dir == "." {
			return err
		}
		if _, err := fs.Stat(repo, dir+"/go.mod"); err == nil || entry.Name() == "testdata" || entry.Name()[0] == '.' {
			return fs.SkipDir
		}
		summary := packageSummary(t, repo, dir)
		for i, s := range sections {
			if summary != "" && regexp.MustCompile(s.pattern).MatchString(dir) {
				sections[i].rows = append(s.rows, []string{"`" + dir + "`", pages.Prose(summary)})
				break
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range sections {
		pages.Section(t, "develop/packages.md", s.name, pages.Table(append([][]string{{"package", "what it does"}}, s.rows...)))
	}
}

// packageSummary returns the first sentence of the package comment in dir, without "Package name".
// It is empty if dir has no package, or only tests.
func packageSummary(t *testing.T, repo fs.FS, dir string) (summary string) {
	t.Helper()
	files, _ := fs.Glob(repo, path.Join(dir, "*.go")) // fails only for a bad pattern
	sources := 0
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		sources++
		f, err := parser.ParseFile(token.NewFileSet(), path.Join(pages.Root(t), file), nil, parser.PackageClauseOnly|parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		if summary == "" {
			summary = new(doc.Package).Synopsis(f.Doc.Text())
		}
	}
	if sources > 0 && summary == "" {
		t.Errorf("%s has no package comment", dir)
	}
	return regexp.MustCompile(`^(Package|Command) \w+ `).ReplaceAllString(summary, "")
}
