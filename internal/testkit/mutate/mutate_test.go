package mutate

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestOnlyChangedCasesAreKept(t *testing.T) {
	edits := []edit{
		{Case: Case{Name: "own", File: "own.go", Test: "Test(One|Two)"}},
		{Case: Case{Name: "far", File: "../far/own.go", Test: "TestThree/^sub$"}},
	}
	for changed, want := range map[string][]string{
		"own.go":         {"own"},
		"../far/own.go":  {"far"},
		"other.go":       nil,
		"TestTwo":        {"own"},
		"TestTwoMore":    nil,
		"TestThree":      {"far"},
		"../far/TestOne": nil,
		t.Name():         {"own", "far"},
	} {
		path, err := filepath.Abs(changed)
		if err != nil {
			t.Fatal(err)
		}
		list := filepath.Join(t.TempDir(), "changes")
		if err := os.WriteFile(list, []byte(path+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, e := range keepChanged(t, slices.Clone(edits), list) {
			got = append(got, e.Name)
		}
		if !slices.Equal(got, want) {
			t.Errorf("after a change of %s: kept %q, want %q", changed, got, want)
		}
	}
}
