package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strings"
)

// printVirtual prints each package of the product that has tests in virtual time, with a pattern
// of its other tests. That is for -skip, because -run would also select the cases of soak.Every.
func printVirtual(out io.Writer, tests []test) error {
	names := map[string][]string{}
	for _, t := range tests {
		if t.module == "." {
			names[t.pkg] = append(names[t.pkg], t.name)
		}
	}
	for _, pkg := range slices.Sorted(maps.Keys(names)) {
		virtual, err := findVirtual(pkg)
		if err != nil {
			return err
		}
		others := slices.DeleteFunc(slices.Clone(names[pkg]), func(name string) bool { return virtual[name] })
		if len(others) < len(names[pkg]) {
			fmt.Fprintf(out, "./%s ^(%s)$\n", pkg, strings.Join(others, "|"))
		}
	}
	return nil
}

// findVirtual returns the functions of a directory's tests that lead to a bubble. It goes by names
// alone, so it may return too many.
func findVirtual(dir string) (map[string]bool, error) {
	paths, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		return nil, err
	}
	callers := map[string][]string{}
	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		// A package and its external tests share only exported names.
		qualified := func(id *ast.Ident) string {
			if id.IsExported() {
				return id.Name
			}
			return file.Name.Name + "." + id.Name
		}
		for _, decl := range file.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			for node := range ast.Preorder(f) {
				var name string
				switch node := node.(type) {
				case *ast.Ident:
					name = qualified(node)
				case *ast.SelectorExpr:
					name = types.ExprString(node)
				default:
					continue
				}
				callers[name] = append(callers[name], qualified(f.Name))
			}
		}
	}
	found := map[string]bool{}
	for next := []string{"bubble.Test", "synctest.Test"}; len(next) > 0; next = next[1:] {
		if name := next[0]; !found[name] {
			found[name] = true
			next = append(next, callers[name]...)
		}
	}
	return found, nil
}
