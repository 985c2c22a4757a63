package rig

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// These tests run the go command, so their own results must not be cached either.
func TestMain(m *testing.M) {
	DisableResultCache()
	m.Run()
}

// The miniature has a path below the product's, because no other module may import an internal package.
const miniatureModule = `module github.com/muster-io/muster/miniature

go 1.27.0

require github.com/muster-io/muster/internal/testkit/rig v0.0.0

replace github.com/muster-io/muster/internal/testkit/rig => %q
`

const miniatureTest = `package miniature

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/rig"
)

func TestMain(m *testing.M) {
	if %t {
		rig.DisableResultCache()
	}
	m.Run()
}

func TestNothing(t *testing.T) {}
`

// DisableResultCache relies on undocumented behaviour of the go command, which a new release may change.
func TestSecondRunIsCachedUnlessDisabled(t *testing.T) {
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for _, disabled := range []bool{false, true} {
		dir := t.TempDir()
		files := map[string]string{
			"go.mod":            fmt.Sprintf(miniatureModule, here),
			"miniature_test.go": fmt.Sprintf(miniatureTest, disabled),
		}
		for name, text := range files {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		var out []byte
		for range 2 {
			cmd := exec.CommandContext(t.Context(), "go", "test", "-C", dir, "./...")
			// The caller's own GOFLAGS may have -count=1. An empty value would not override "go env -w".
			cmd.Env = append(os.Environ(), "GOFLAGS=-vet=off", "GOWORK=off")
			if out, err = cmd.CombinedOutput(); err != nil {
				t.Fatalf("%s: %v\n%s", cmd, err, out)
			}
		}
		if cached := strings.Contains(string(out), "(cached)"); cached == disabled {
			t.Errorf("the cache is disabled: %t, but the second run prints %q", disabled, out)
		}
	}
}
