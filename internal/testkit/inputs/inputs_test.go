//go:build integration

package inputs

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const miniatureTests = `package mini

import ("os"; "os/exec"; "testing"; "mini/inputs")

func run(t *testing.T, name string, arguments ...string) {
	if out, err := exec.Command(name, arguments...).CombinedOutput(); err != nil {
		t.Fatal(err, string(out))
	}
}

func TestBlind(t *testing.T) { run(t, "grep", "good", "data/file") }

func TestFiles(t *testing.T) {
	inputs.Files(t, "data")
	run(t, "grep", "good", "data/file")
}

func TestPackages(t *testing.T) {
	inputs.Packages(t, "./top")
	run(t, "go", "build", "./top")
}

func TestChild(t *testing.T) { run(t, os.Args[0], "-test.run=TestRead", inputs.ChildFlag(t)) }

func TestRead(t *testing.T) {
	if text, _ := os.ReadFile("data/file"); string(text) != "good" || os.Getenv("MINI") != "good" {
		t.Fail()
	}
}
`

// TestBlind shows that the cache is at work, and that it misses what a child reads.
func TestChangedInputOfAChildIsNotCached(t *testing.T) {
	source, err := os.ReadFile("inputs.go")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	write := func(name, text string) {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		// The cache keeps no result that depends on a very new file.
		if err := os.Chtimes(path, time.Time{}, time.Now().Add(-time.Hour)); err != nil {
			t.Fatal(err)
		}
	}
	want := func(test, verdict string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "go", "test", "-C", dir, "-vet=off", "-run", test, ".")
		cmd.Env = append(os.Environ(), "GOFLAGS=", "GOWORK=off")
		if out, _ := cmd.CombinedOutput(); !strings.Contains(string(out), verdict) {
			t.Errorf("%s does not print %q:\n%s", test, verdict, out)
		}
	}
	write("go.mod", "module mini\ngo 1.27\n")
	write("mini_test.go", miniatureTests)
	write("inputs/inputs.go", string(source))
	write("top/top.go", `package top; import _ "mini/bottom"`)
	write("bottom/bottom.go", "package bottom")
	write("data/file", "good")
	t.Setenv("MINI", "good")
	for _, test := range []string{"TestBlind", "TestFiles", "TestPackages", "TestChild"} {
		want(test, "ok")
		want(test, "(cached)")
	}

	t.Setenv("MINI", "broken")
	want("TestChild", "--- FAIL")
	t.Setenv("MINI", "good")
	write("data/file", "broken")
	write("bottom/bottom.go", "package bottom; broken")
	want("TestBlind", "(cached)")
	for _, test := range []string{"TestFiles", "TestPackages", "TestChild"} {
		want(test, "--- FAIL")
	}
}
