package rebalance_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// addFunctions adds the functions of a directory to a set, without those of its tests, as "name" or "Type.name".
func addFunctions(t *testing.T, dir, prefix string, found map[string]bool) {
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok {
				found[prefix+receiverOf(f)+f.Name.Name] = true
			}
		}
	}
}

func receiverOf(f *ast.FuncDecl) string {
	if f.Recv == nil {
		return ""
	}
	typ := f.Recv.List[0].Type
	if pointer, ok := typ.(*ast.StarExpr); ok {
		typ = pointer.X
	}
	if name, ok := typ.(*ast.Ident); ok {
		return name.Name + "."
	}
	return ""
}

// The package comment is the map of the core. It names the function of each step in parentheses.
func TestMapNamesFunctionsThatExist(t *testing.T) {
	functions := map[string]bool{}
	addFunctions(t, ".", "", functions)
	addFunctions(t, "membership", "membership.", functions)
	addFunctions(t, "internal/registration", "registration.", functions)

	file, err := parser.ParseFile(token.NewFileSet(), "doc.go", nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	named := regexp.MustCompile(`\(([\w.]+)[),]`).FindAllStringSubmatch(file.Doc.Text(), -1)
	const steps = 5 + 9
	if len(named) < steps {
		t.Errorf("the map names %d functions for %d steps", len(named), steps)
	}
	for _, match := range named {
		if !functions[match[1]] {
			t.Errorf("the map names %s, which does not exist", match[1])
		}
	}
}
