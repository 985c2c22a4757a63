// Package mutate checks that a test fails when a guard is taken out of the source.
package mutate

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/inputs"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// A Mutant replaces the only occurrence of Guard in File, whose path is relative to the package.
type Mutant = struct{ Name, File, Guard, Replacement string }

// A Case is a mutant, and the pattern of the package's tests that must catch it.
type Case = struct{ Name, File, Guard, Replacement, Test string }

// CaughtBy returns a case for each mutant.
func CaughtBy[M ~Mutant](test string, mutants []M) []Case {
	cases := make([]Case, len(mutants))
	for i := range mutants {
		m := Mutant(mutants[i])
		cases[i] = Case{m.Name, m.File, m.Guard, m.Replacement, test}
	}
	return cases
}

// Run requires that the tests of each case fail, with output that matches the pattern failure.
// They have the sizes and seeds of the short run, unless env says otherwise.
//
// Outside the soak run, Run checks that each guard exists, and then skips. Under ".ci/soak --since",
// it runs only the cases whose file or test has changed.
func Run[C ~Case](t *testing.T, cases []C, failure string, env ...string) {
	sign := regexp.MustCompile(failure)
	edits := make([]edit, len(cases))
	for i, c := range cases {
		edits[i] = locate(t, Case(c))
	}
	soak.Only(t, "it builds the package again")
	if len(edits) == 0 {
		t.Skip("there are no mutants")
	}
	if list := os.Getenv("SOAK_CHANGES"); list != "" {
		if edits = keepChanged(t, edits, list); len(edits) == 0 {
			t.Log("no mutant's file or test has changed")
			return
		}
	}
	files, combined, err := combine(edits)
	if err != nil {
		t.Fatal(err)
	}
	shared := build(t, files)
	for i, e := range edits {
		t.Run(e.Name, func(t *testing.T) {
			binary := shared
			if !combined[i] {
				binary = build(t, map[string]string{e.File: e.apply(0, len(e.source))})
			}
			run := func(failFast bool) ([]byte, error) {
				cmd := exec.CommandContext(t.Context(), binary, fmt.Sprint("-test.failfast=", failFast), "-test.timeout=10m", "-test.run=^"+e.Test+"$", inputs.ChildFlag(t))
				cmd.Env = append(os.Environ(), "SOAK=", "SEED=", "LOG=", fmt.Sprint(switchVariable, "=", i))
				cmd.Env = append(cmd.Env, env...)
				return cmd.CombinedOutput()
			}
			out, err := run(true)
			if err != nil && !sign.Match(out) { // another failure came first
				out, err = run(false)
			}
			if err == nil || !sign.Match(out) {
				t.Fatalf("%s does not fail with %q (%v):\n%s", e.Test, failure, err, out)
			}
			t.Logf("%s", sign.Find(out))
		})
	}
}

// keepChanged returns the edits whose file or test is in the list, which has one absolute path on
// each line. A test stands there as if it were a file of its package. If the running test is listed,
// its table may have changed, so all edits stay.
func keepChanged(t *testing.T, edits []edit, list string) []edit {
	text, err := os.ReadFile(list)
	if err != nil {
		t.Fatalf("read the list of changes: %v", err)
	}
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	changed := strings.Split(string(text), "\n")
	own, _, _ := strings.Cut(t.Name(), "/")
	return slices.DeleteFunc(edits, func(e edit) bool {
		topLevel, _, _ := strings.Cut(e.Test, "/")
		tests := regexp.MustCompile("^" + regexp.QuoteMeta(dir+"/") + "(" + topLevel + "|" + own + ")$")
		return !slices.Contains(changed, filepath.Join(dir, e.File)) && !slices.ContainsFunc(changed, tests.MatchString)
	})
}

// An edit is a case with the text of its file, and the guard's offset in it.
type edit struct {
	Case
	source string
	at     int
}

func locate(t *testing.T, c Case) edit {
	c.File = filepath.Clean(c.File)
	text, err := os.ReadFile(c.File)
	source := string(text)
	if n := strings.Count(source, c.Guard); n != 1 {
		t.Fatalf("update mutant %q: %s has %q %d times (read error: %v)", c.Name, c.File, c.Guard, n, err)
	}
	return edit{c, source, strings.Index(source, c.Guard)}
}

// apply returns a part of the source that contains the guard, with the guard replaced.
func (e edit) apply(from, to int) string {
	return e.source[from:e.at] + e.Replacement + e.source[e.at+len(e.Guard):to]
}

// build compiles the current package's tests with other texts for some files, and returns the binary.
func build(t *testing.T, files map[string]string) string {
	dir := t.TempDir()
	write := func(name string, text []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, text, 0o644); err != nil {
			t.Fatal(err)
		}
		return path
	}
	replace := map[string]string{}
	for file, text := range files {
		replace[file] = write(fmt.Sprint(len(replace), "_", filepath.Base(file)), []byte(text))
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	binary := filepath.Join(dir, "mutants.test")
	cmd := exec.CommandContext(t.Context(), "go", "test", "-c", "-tags=integration", "-vet=off", "-ldflags=-s", "-overlay", write("overlay.json", overlay), "-o", binary)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build the mutants: %v\n%s", err, out)
	}
	return binary
}
