// Package isolate runs a test in a process of its own, so that it can be parallel although it
// changes or measures the whole process.
package isolate

import (
	"flag"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/testkit/inputs"
)

const variable = "TEST_IN_CHILD"

// Run repeats a top-level test in a child process, and reports whether this is that process. In the
// parent, the test is parallel and has the child's result. attr may be nil.
func Run(t *testing.T, attr *syscall.SysProcAttr) bool {
	t.Helper()
	if os.Getenv(variable) == t.Name() {
		return true
	}
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.timeout=3m", "-test.run=^"+t.Name()+"$", inputs.ChildFlag(t))
	for _, name := range []string{"test.short", "test.gocoverdir"} {
		cmd.Args = append(cmd.Args, "-"+name+"="+flag.Lookup(name).Value.String())
	}
	cmd.Env = append(os.Environ(), variable+"="+t.Name(), "TMPDIR="+t.TempDir())
	cmd.SysProcAttr = attr
	switch out, err := cmd.CombinedOutput(); {
	case cmd.Process == nil || strings.Contains(string(out), "--- SKIP"):
		if os.Getenv("CI") == "true" {
			t.Fatalf("the child cannot run the test: %v\n%s", err, out)
		}
		t.Skipf("the child cannot run the test: %v\n%s", err, out)
	case err != nil:
		t.Errorf("%v\n%s", err, out)
	}
	return false
}
