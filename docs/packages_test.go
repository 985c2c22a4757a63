package docs

import (
	"go/doc"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/pages"
)

// The package comments are the list of packages.
func TestEveryPackageHasAComment(t *testing.T) {
	repo := os.DirFS(pages.Root(t))
	err := fs.WalkDir(repo, ".", func(dir string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() || dir == "." {
			return err
		}
		if _, err := fs.Stat(repo, dir+"/go.mod"); err == nil || entry.Name() == "testdata" || entry.Name()[0] == '.' {
			return fs.SkipDir
		}
		checkPackageComment(t, repo, dir)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// checkPackageComment passes if dir has no package, or only tests.
func checkPackageComment(t *testing.T, repo fs.FS, dir string) {
	t.Helper()
	var summary string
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
}
