package groups

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/inspect/problem"
)

func TestEveryProblemOfGroupsHasOneDetector(t *testing.T) {
	for _, s := range symptoms() {
		if s.find == nil {
			t.Errorf("%s has a row, but no detector", s.kind)
		}
	}
	for kind := range detectors() {
		if !slices.Contains(GroupTroubleKinds(), kind) {
			t.Errorf("%s has a detector, but no row", kind)
		}
	}
}

func TestEveryKindOfTroubleHasOneRow(t *testing.T) {
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	var constants, rows []string
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`TroubleKind = "(\w+)"`).FindAllSubmatch(source, -1) {
			constants = append(constants, string(m[1]))
		}
	}
	for _, row := range problem.All() {
		if row.Kind != "" {
			rows = append(rows, row.Kind)
		}
	}
	slices.Sort(constants)
	slices.Sort(rows)
	if !slices.Equal(constants, rows) {
		t.Errorf("the constants are\n%v\nand the rows\n%v", constants, rows)
	}
}

// Describe, Survey and the Observer each complete a Description. A detector that read a field of the
// first alone would pass its own test, and never fire in a daemon.
func TestDetectorsReadOnlyWhatAnObserverSets(t *testing.T) {
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	unset := map[string]bool{}
	var judges []*ast.FuncDecl // all functions of a *Facts
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range file.Decls {
			ofFacts := false
			for node := range ast.Preorder(decl) {
				field, ok := node.(*ast.Field)
				if !ok {
					continue
				}
				if pointer, ok := field.Type.(*ast.StarExpr); ok && fmt.Sprint(pointer.X) == "Facts" {
					ofFacts = true
				}
				if comment := strings.Fields(field.Doc.Text() + field.Comment.Text()); strings.Contains(strings.Join(comment, " "), "An Observer does not set it") {
					unset[field.Names[0].Name] = true
				}
			}
			if f, ok := decl.(*ast.FuncDecl); ok && ofFacts {
				judges = append(judges, f)
			}
		}
	}
	if !unset["IdleButForSticky"] || len(judges) == 0 {
		t.Fatalf("the search has found the fields %v and %d functions", unset, len(judges))
	}
	for _, f := range judges {
		for node := range ast.Preorder(f) {
			if s, ok := node.(*ast.SelectorExpr); ok && unset[s.Sel.Name] {
				t.Errorf("%s reads %s, which an Observer does not set; set it in Painter.read or Layout.describe", f.Name, s.Sel)
			}
		}
	}
}
