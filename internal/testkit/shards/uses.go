package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// printVirtual prints a line for each package of the product in which a virtual shard has chosen tests. The
// line's pattern has the other tests. That is for -skip, because -run would also select the cases of soak.Every.
func (t table) printVirtual(out io.Writer, tests []test, chosen func(test) bool) error {
	names := map[string][]string{}
	for _, one := range tests {
		if one.module == "." {
			names[one.pkg] = append(names[one.pkg], one.name)
		}
	}
	for _, pkg := range slices.Sorted(maps.Keys(names)) {
		declared, err := readDeclarations(pkg)
		if err != nil {
			return err
		}
		virtual := findUsers(declared, "bubble.Test", "synctest.Test")
		shards := map[string]string{} // by test
		for _, name := range names[pkg] {
			if one := (test{".", pkg, name}); virtual[name] && chosen(one) {
				shards[name] = shardOf(t.virtual, one)
				if shards[name] == "" {
					return fmt.Errorf("no virtual shard has %s of %s", name, pkg)
				}
			}
		}
		for _, shard := range slices.Compact(slices.Sorted(maps.Values(shards))) {
			others := slices.DeleteFunc(slices.Clone(names[pkg]), func(name string) bool { return shards[name] == shard })
			fmt.Fprintf(out, "%s ./%s ^(%s)$\n", shard, pkg, strings.Join(others, "|"))
		}
	}
	return nil
}

// A declaration is a function, a method, or one name of a type, variable or constant in a test file.
type declaration struct {
	name, source string
	uses         []string
}

// readDeclarations returns the declarations of a directory's test files.
func readDeclarations(dir string) (all []declaration, err error) {
	paths, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		return nil, err
	}
	for _, path := range paths {
		source, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		declared, err := parseDeclarations(path, source)
		if err != nil {
			return nil, err
		}
		all = append(all, declared...)
	}
	return all, nil
}

func parseDeclarations(path string, source []byte) (declared []declaration, err error) {
	file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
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
	declare := func(name *ast.Ident, whole ast.Node) {
		d := declaration{name: qualified(name), source: string(source[whole.Pos()-file.FileStart : whole.End()-file.FileStart])}
		for node := range ast.Preorder(whole) {
			switch node := node.(type) {
			case *ast.Ident:
				d.uses = append(d.uses, qualified(node))
			case *ast.SelectorExpr:
				if pkg, ok := node.X.(*ast.Ident); ok {
					d.uses = append(d.uses, pkg.Name+"."+node.Sel.Name)
				}
			}
		}
		declared = append(declared, d)
	}
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.File, *ast.GenDecl:
			return true
		case *ast.FuncDecl:
			declare(node.Name, node)
		case *ast.TypeSpec:
			declare(node.Name, node)
		case *ast.ValueSpec:
			for _, name := range node.Names {
				declare(name, node)
			}
		}
		return false
	})
	return declared, nil
}

// findUsers returns the names, and all declarations that lead to one of them. It goes by names
// alone, so it may return too many.
func findUsers(declared []declaration, names ...string) map[string]bool {
	users := map[string][]string{}
	for _, d := range declared {
		for _, used := range d.uses {
			users[used] = append(users[used], d.name)
		}
	}
	found := map[string]bool{}
	for next := slices.Clone(names); len(next) > 0; next = next[1:] {
		if name := next[0]; !found[name] {
			found[name] = true
			next = append(next, users[name]...)
		}
	}
	return found
}
