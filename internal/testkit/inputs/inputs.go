// Package inputs tells the result cache of go test what a test reads through a child process.
//
// The cache repeats a test if a file of the module or a variable that the test binary has read has
// changed. It does not see what a child reads, and would print "ok (cached)" for a broken input. So
// these functions read the same things in the test's own process.
package inputs

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Files makes the result depend on the files, and on all that is in those that are folders. Like
// the go command, it leaves out folders whose names begin with a dot.
func Files(t testing.TB, paths ...string) {
	t.Helper()
	for _, root := range paths {
		err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.IsDir() && path != root && strings.HasPrefix(entry.Name(), ".") {
				return fs.SkipDir
			}
			return err // The cache notes the size and time of each entry of a folder that is read.
		})
		if err != nil {
			t.Fatalf("read the test's inputs: %v", err)
		}
	}
}

// Packages makes the result depend on go.mod, and on the packages of this module that
// "go list -deps" finds with these arguments. A pattern with "..." needs [Files] instead, because a
// new package may come to match it.
func Packages(t testing.TB, arguments ...string) {
	t.Helper()
	const format = "{{if and .Module .Module.Main}}{{.Module.GoMod}}\n{{.Dir}}{{end}}"
	list := exec.CommandContext(t.Context(), "go", append([]string{"list", "-e", "-deps", "-f", format}, arguments...)...)
	out, err := list.Output()
	if err != nil {
		t.Fatalf("list the test's inputs: %v", err)
	}
	for line := range strings.Lines(string(out)) {
		// Opening is enough. A package of an overlay has no folder, and the cache notes that too.
		if file, err := os.Open(strings.TrimSuffix(line, "\n")); err == nil {
			file.Close()
		}
	}
}

// ChildFlag returns a flag for a test binary that runs as a child in the test's working directory.
// With it, the result depends on the files and variables that the child's tests read.
func ChildFlag(t testing.TB) string {
	log := filepath.Join(t.TempDir(), "inputs")
	t.Cleanup(func() {
		text, err := os.ReadFile(log)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("read the child's inputs: %v", err)
		}
		for line := range strings.Lines(string(text)) {
			switch action, name, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " "); action {
			case "getenv":
				os.Getenv(name)
			case "open", "stat":
				os.Stat(name) // Opening a pipe would block.
			}
		}
	})
	return "-test.testlogfile=" + log
}
