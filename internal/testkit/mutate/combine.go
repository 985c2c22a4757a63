package mutate

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"slices"
	"strings"
)

// switchVariable is the environment variable that chooses a mutant by its index.
const switchVariable = "MUTANT"

// combine puts many mutants into one program, because a build takes longer than most tests. Each gets
// a mutated copy of its function, which the original calls if the mutant is chosen. The mutants that
// are not combined, such as those of constants, need a build of their own.
func combine(edits []edit) (files map[string]string, combined []bool, err error) {
	files, combined = map[string]string{}, make([]bool, len(edits))
	insertions := map[string]map[int]string{} // by file and offset
	for i, e := range edits {
		file, err := parser.ParseFile(token.NewFileSet(), e.File, e.source, parser.SkipObjectResolution)
		if err != nil {
			return nil, nil, err
		}
		fn := e.function(file)
		if fn == nil {
			continue
		}
		if insertions[e.File] == nil {
			files[e.File] = e.source
			insertions[e.File] = map[int]string{offset(file.Name.End()): `; import mutantOS "os"`}
		}
		declaration, call := e.copyFunction(fn, fmt.Sprint("mutant", i))
		insert := insertions[e.File]
		insert[offset(fn.Body.Lbrace)+1] += fmt.Sprintf("if isMutant%d { %s };", i, call)
		insert[len(e.source)] += fmt.Sprintf("\nvar isMutant%d = mutantOS.Getenv(%q) == \"%[1]d\"\n%[3]s\n", i, switchVariable, declaration)
		combined[i] = true
	}
	for name, insert := range insertions {
		for _, at := range slices.Backward(slices.Sorted(maps.Keys(insert))) {
			files[name] = files[name][:at] + insert[at] + files[name][at:]
		}
	}
	return files, combined, nil
}

// offset converts a position in the only file of a token.FileSet.
func offset(p token.Pos) int { return int(p) - 1 }

func (e edit) text(n ast.Node) string { return e.source[offset(n.Pos()):offset(n.End())] }

// function returns the function whose body has the guard, if a call of a copy can take its place.
func (e edit) function(file *ast.File) *ast.FuncDecl {
	for _, decl := range file.Decls {
		fn, ok := decl.(*ast.FuncDecl)
		if !ok || fn.Body == nil || e.at <= offset(fn.Body.Lbrace) || e.at+len(e.Guard) > offset(fn.Body.End()) {
			continue
		}
		unnamedReceiver := fn.Recv != nil && len(fn.Recv.List[0].Names) == 0
		if !unnamedReceiver && fn.Type.TypeParams == nil && !strings.Contains(e.text(fn), "recover()") {
			return fn
		}
	}
	return nil
}

// copyFunction returns the mutated function under a new name, and the statements that return its results.
func (e edit) copyFunction(fn *ast.FuncDecl, name string) (declaration, call string) {
	var params, args []string
	for _, field := range fn.Type.Params.List {
		dots := ""
		if _, variadic := field.Type.(*ast.Ellipsis); variadic {
			dots = "..."
		}
		for _, id := range field.Names {
			if id.Name != "_" {
				params = append(params, id.Name+" "+e.text(field.Type))
				args = append(args, id.Name+dots)
			}
		}
	}
	declaration = e.source[offset(fn.Pos()):offset(fn.Name.Pos())] + name + "(" + strings.Join(params, ", ") + ")" +
		e.apply(offset(fn.Type.Params.End()), offset(fn.End()))
	call = name + "(" + strings.Join(args, ", ") + ")"
	if fn.Recv != nil {
		call = fn.Recv.List[0].Names[0].Name + "." + call
	}
	if fn.Type.Results == nil {
		return declaration, call + "; return"
	}
	return declaration, "return " + call
}
