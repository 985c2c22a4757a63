// Package mutate lets a test check that another test fails when a guard is taken out of the source.
package mutate

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// A Mutant replaces the only occurrence of Guard in File, whose path is relative to the package.
type Mutant struct{ Name, File, Guard, Replacement string }

// Source returns the mutated file.
func (m Mutant) Source(t *testing.T) []byte {
	t.Helper()
	text, err := os.ReadFile(m.File)
	if n := strings.Count(string(text), m.Guard); n != 1 {
		t.Fatalf("update mutant %q: %s has %q %d times (read error: %v)", m.Name, m.File, m.Guard, n, err)
	}
	return []byte(strings.Replace(string(text), m.Guard, m.Replacement, 1))
}

// Test runs one test of the current package on the mutated source, and returns its output.
func (m Mutant) Test(t *testing.T, name string, env ...string) ([]byte, error) {
	t.Helper()
	dir := t.TempDir()
	mutated, overlay := filepath.Join(dir, filepath.Base(m.File)), filepath.Join(dir, "overlay.json")
	text, err := json.Marshal(map[string]any{"Replace": map[string]string{m.File: mutated}})
	if err = errors.Join(err, os.WriteFile(overlay, text, 0o644), os.WriteFile(mutated, m.Source(t), 0o644)); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-overlay", overlay, "-run", "^"+name+"$")
	cmd.Env = append(os.Environ(), env...)
	return cmd.CombinedOutput()
}
