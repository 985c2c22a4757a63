package consumer_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/format"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/muster-io/muster/internal/testkit/inputs"
)

// aroundFragments declares what the guide's single functions leave to the reader.
const aroundFragments = `package fragment
import ("context"; "github.com/muster-io/muster/rebalance/consumer"; "github.com/muster-io/muster/rebalance/membership"; "github.com/muster-io/muster/registry"; "github.com/muster-io/muster/rebalance")
var _ rebalance.Want
var _ registry.Store
var _ membership.Config
var save func(context.Context, int64, []*consumer.Record) error
var write func(context.Context, []*consumer.Record) error
var isBadData func(error) bool
var setAside func(context.Context, *consumer.Record, error) error
`

// The programs of the guide compile as they are printed.
func TestProgramsOfTheGuide(t *testing.T) {
	t.Parallel()
	var page []byte
	for _, file := range []string{"docs/workers.md", "docs/records.md", "README.md"} {
		text, err := os.ReadFile("../../" + file)
		if err != nil {
			t.Fatal(err)
		}
		page = append(page, text...)
	}
	dir := t.TempDir()
	write := func(name string, data []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, data, 0o644); err != nil {
			t.Fatal(err)
		}
		return path
	}
	// An overlay puts each program into this module without a write to the checkout.
	files := map[string]string{}
	var packages []string
	for i, block := range regexp.MustCompile("(?ms)^```go\n(.*?)^```$").FindAllSubmatch(page, -1) {
		name, source := fmt.Sprint("program", i+1), block[1]
		if formatted, err := format.Source(source); err != nil || string(formatted) != string(source) {
			t.Errorf("%s is not as gofmt writes it: %v", name, err)
		}
		if !bytes.HasPrefix(source, []byte("package ")) {
			source = append([]byte(aroundFragments), source...)
		}
		// This module has no database driver. conformance/ runs that program with it.
		source = regexp.MustCompile(`(?m)^\t_ ".*"$`).ReplaceAll(source, nil)
		files[filepath.Join(name, "main.go")] = write(name+".go", source)
		packages = append(packages, "./"+name)
	}
	if len(packages) == 0 {
		t.Fatal("the guide has no programs")
	}
	overlay, err := json.Marshal(map[string]any{"Replace": files})
	if err != nil {
		t.Fatal(err)
	}
	programs := append([]string{"-overlay", write("overlay.json", overlay)}, packages...)
	inputs.Packages(t, programs...)
	// Unlike go build, go list -export compiles without linking.
	args := append([]string{"list", "-export"}, programs...)
	if out, err := exec.CommandContext(t.Context(), "go", args...).CombinedOutput(); err != nil {
		t.Errorf("the guide's programs do not compile: %v\n%s", err, out)
	}
}
