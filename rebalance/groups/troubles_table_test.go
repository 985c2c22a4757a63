package groups

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/muster-io/muster/internal/problem"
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
