// Package layers has the tests that keep imports pointing down.
package layers

import (
	"os"
	"os/exec"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/inputs"
)

const (
	module = "github.com/muster-io/muster/"
	root   = "../../.."
)

// floors has the folders of each floor. A package stands on the floor of the nearest folder above it, and
// imports only from that floor and from lower ones. docs/architecture.md shows the same floors.
var floors = [][]string{
	0: {"internal/base"},
	1: {"registry"},
	2: {"rebalance", "offsets", "registry/etcd", "registry/registrytest", "internal/access", "internal/agent", "internal/group", "internal/kafka", "internal/zkport"},
	3: {"offsets/transfer", "internal/daemons", "internal/inspect", "internal/login", "internal/oldzk"},
	4: {"broker"},
	5: {"cmd"},
}

// forTests are the folders that may import anything, and that no floor imports.
var forTests = []string{"internal/testkit", "broker/internal/reqtest", "docs", "deploy"}

// floorOf returns len(floors) for a package for tests, and -1 for a package without a place.
func floorOf(name string) int {
	for ; name != "."; name = path.Dir(name) {
		if slices.Contains(forTests, name) {
			return len(floors)
		}
		if floor := slices.IndexFunc(floors, func(folders []string) bool { return slices.Contains(folders, name) }); floor >= 0 {
			return floor
		}
	}
	return -1
}

// list maps each package to the field of go list, which is a list of packages. Those of this module are
// named without its path.
func list(t *testing.T, field string) map[string][]string {
	t.Helper()
	inputs.Files(t, root)
	out, err := exec.Command("go", "list", "-C", root, "-f", `{{.ImportPath}} {{join .`+field+` " "}}`, "./...").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	packages := map[string][]string{}
	for line := range strings.Lines(strings.ReplaceAll(string(out), module, "")) {
		names := strings.Fields(line)
		packages[names[0]] = names[1:]
	}
	delete(packages, strings.TrimSuffix(module, "/")) // It has only a comment and examples.
	return packages
}

func TestImportsPointDown(t *testing.T) {
	imports := list(t, "Imports")
	for name, imported := range imports {
		if floorOf(name) < 0 {
			t.Errorf("%s is on no floor", name)
		}
		for _, other := range imported {
			if _, ours := imports[other]; ours && floorOf(other) > floorOf(name) {
				t.Errorf("%s on floor %d imports %s on floor %d", name, floorOf(name), other, floorOf(other))
			}
		}
	}
}

func TestArchitectureShowsTheFloors(t *testing.T) {
	page, err := os.ReadFile(root + "/docs/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	_, picture, _ := strings.Cut(string(page), "```text\n")
	picture, _, _ = strings.Cut(picture, "```")
	shown, floor := make([][]string, len(floors)), 0
	for line := range strings.Lines(picture) {
		for i, word := range strings.Fields(line) {
			if n, err := strconv.Atoi(word); err == nil && i == 0 {
				floor = n
			} else if folder, ok := strings.CutSuffix(word, "/"); ok {
				shown[floor] = append(shown[floor], folder)
			}
		}
	}
	for floor, folders := range floors {
		if !slices.Equal(shown[floor], folders) {
			t.Errorf("floor %d has %q, but the page shows %q", floor, folders, shown[floor])
		}
	}
}

func TestFewPackagesArePublic(t *testing.T) {
	var public []string
	for name, files := range list(t, "GoFiles") {
		hasCode := slices.ContainsFunc(files, func(file string) bool { return file != "doc.go" })
		if hasCode && !slices.Contains(strings.Split(name, "/"), "internal") && floorOf(name) < floorOf("cmd") {
			public = append(public, name)
		}
	}
	if len(public) > 15 {
		t.Errorf("%d packages can be imported, want at most 15: %q", len(public), public)
	}
}

// Floors say nothing of other modules and of the standard library.
func TestWhatPackagesLeaveOut(t *testing.T) {
	libraries := []string{"registry", "offsets", "rebalance", "rebalance/consumer", "rebalance/membership"}
	for _, c := range []struct {
		why, field      string
		packages, never []string
	}{
		{"a program chooses whether it links etcd", "Deps", libraries, []string{"go.etcd.io/"}},
		{"only tests link package testing", "Deps", append([]string{"cmd/muster"}, libraries...), []string{"testing/"}},
		{"state machines do no I/O", "Imports", []string{"rebalance", "rebalance/internal/turns", "internal/inspect/lag", "internal/group/authority",
			"internal/group/position", "internal/kafka/assignor", "broker/internal/coord/group", "broker/internal/coord/txn"},
			[]string{"net/", "os/", "go.etcd.io/", "github.com/twmb/franz-go/pkg/kgo/"}},
	} {
		all := list(t, c.field)
		for _, name := range c.packages {
			if len(all[name]) == 0 {
				t.Errorf("there is no package %s", name)
			}
			for _, used := range all[name] {
				if slices.ContainsFunc(c.never, func(prefix string) bool { return strings.HasPrefix(used+"/", prefix) }) {
					t.Errorf("%s uses %s, but %s", name, used, c.why)
				}
			}
		}
	}
}

// A package with tests of its own is compiled again for them, and so is each package between its external tests
// and itself. For a package that most others import, that doubles much of the build. Such a test belongs to the
// package that it imports.
func TestTestsOfLowPackagesImportNoDependents(t *testing.T) {
	inputs.Files(t, root)
	for name, allowed := range map[string][]string{
		"registry":                {"registry/memory", "internal/testkit/historytest"}, // both are small, and nearly every test needs a Store
		"internal/inspect/groups": nil,
	} {
		list := exec.Command("go", "list", "-C", root, "-tags=integration", "-test", "-deps", "-f", "{{if .ForTest}}{{.ImportPath}}{{end}}", "./"+name)
		out, err := list.Output()
		if err != nil || len(out) == 0 {
			t.Fatalf("go list has printed %q: %v", out, err)
		}
		allowed = append(allowed, name, name+"_test")
		for line := range strings.Lines(strings.ReplaceAll(string(out), module, "")) {
			if again := strings.Fields(line)[0]; !slices.Contains(allowed, again) {
				t.Errorf("the tests of %s make Go compile %s a second time", name, again)
			}
		}
	}
}
