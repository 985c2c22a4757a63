package mutate

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestCombinedProgramRunsOnlyTheChosenEdit(t *testing.T) {
	const source = `package main

const start = 1

type counter struct{ n int }

func (c *counter) add(_ string, list ...int) {
	for _, n := range list {
		c.n += n
	}
}

func double(n int) (twice int) {
	twice, same := 2*n, n
	_ = same
	return
}

func main() {
	c := counter{start}
	c.add("", 2, 3)
	print(double(c.n))
}
`
	var edits []edit
	for _, m := range [][2]string{{"+=", "-="}, {"range list", "range list[1:]"}, {"2*n", "3*n"}, {"start = 1", "start = 0"}} {
		edits = append(edits, edit{Case{File: "main.go", Guard: m[0], Replacement: m[1]}, source, strings.Index(source, m[0])})
	}
	files, combined, err := combine(edits)
	if err != nil || !slices.Equal(combined, []bool{true, true, true, false}) {
		t.Fatalf("combined %v, error %v", combined, err)
	}
	program := filepath.Join(t.TempDir(), "main.go")
	if err := os.WriteFile(program, []byte(files["main.go"]), 0o644); err != nil {
		t.Fatal(err)
	}
	for chosen, want := range map[string]string{"": "12", "0": "-8", "1": "8", "2": "18"} {
		t.Setenv(switchVariable, chosen)
		if out, err := exec.CommandContext(t.Context(), "go", "run", program).CombinedOutput(); string(out) != want {
			t.Errorf("mutant %q prints %s (%v), want %s", chosen, out, err, want)
		}
	}
}
