package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func writeFiles(t *testing.T, files map[string]string) {
	t.Helper()
	for path, text := range files {
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

const (
	simulationTests = `package sim
func TestDirect(t T) { bubble.Test(cases) }
func TestHelped(t T) { play() }
func TestMutants(t T) { mutate.Run("../rule/rule.go") }
func play() { bubble.Test(1) }
var cases = 1
`
	outsideTests = "package outside\nfunc TestOne(t T) { 1 }\nfunc TestTwo(t T) { 2 }\n"
)

// enterRepository changes to a small repository with one commit.
func enterRepository(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	writeFiles(t, map[string]string{
		".ci/shards":          "mutants . .* .*Mutants\npackages . .* .*\nclients outside .* .*\nvirtual again .* .*\n",
		"go.mod":              "module m",
		"root_test.go":        "package m\nfunc TestRoot(t T) {}\n",
		"rule/rule.go":        "package rule",
		"rule/rule_test.go":   "package rule\nfunc TestRule(t T) {}\n",
		"sim/sim.go":          "package sim",
		"sim/sim_test.go":     simulationTests,
		"outside/go.mod":      "module outside",
		"outside/all_test.go": outsideTests,
	})
	for _, command := range []string{"init", "add .", "-c user.name=test -c user.email=test@example.com commit -m first"} {
		if _, err := git(strings.Fields(command)...); err != nil {
			t.Fatal(err)
		}
	}
}

func printed(t *testing.T, command string) (out, warnings string) {
	t.Helper()
	var o, w strings.Builder
	if err := run(strings.Fields(command), nil, &o, &w); err != nil {
		t.Fatalf("%s: %v", command, err)
	}
	return o.String(), w.String()
}

func TestSinceChoosesWhatAChangeCanAffect(t *testing.T) {
	const wholeSimulation, mutants = "packages: . ^(TestDirect|TestHelped)$ ./sim", "mutants: . ^(TestMutants)$ ./sim"
	for _, c := range []struct {
		name, file, text string
		want             []string
		warning          string
	}{
		{name: "a page", file: "notes/page.md"},
		{name: "a mutated file", file: "rule/rule.go", text: "package rule // new", want: []string{mutants, "packages: . . ./rule"}},
		{name: "another source file", file: "sim/new.go", text: "package sim", want: []string{wholeSimulation}},
		{name: "test data", file: "rule/testdata/deep/input.go", want: []string{"packages: . . ./rule"}},
		{name: "an embedded file", file: "rule/static/page.js", want: []string{"packages: . . ./rule"}},
		{name: "a comment among tests", file: "sim/sim_test.go", text: simulationTests + "// new\n", want: []string{wholeSimulation}},
		{name: "a helper", file: "sim/sim_test.go", text: strings.Replace(simulationTests, "(1)", "(2)", 1),
			want: []string{mutants, wholeSimulation, "virtual: again ./sim ^(TestDirect|TestMutants)$"}},
		{name: "a table", file: "sim/sim_test.go", text: strings.Replace(simulationTests, "= 1", "= 2", 1),
			want: []string{mutants, wholeSimulation, "virtual: again ./sim ^(TestHelped|TestMutants)$"}},
		{name: "a test of another module", file: "outside/all_test.go", text: strings.Replace(outsideTests, "2", "3", 1),
			want: []string{"clients: outside ^(TestTwo)$ ./."}},
		{name: "a package without tests", file: "rule/plain/plain.go", text: "package plain", warning: "rule/plain has changed"},
	} {
		t.Run(c.name, func(t *testing.T) {
			enterRepository(t)
			writeFiles(t, map[string]string{c.file: c.text})
			var got []string
			names, _ := printed(t, "--since HEAD names")
			for _, shard := range strings.Fields(names) {
				plan, _ := printed(t, "--since HEAD plan "+shard)
				got = append(got, shard+": "+strings.TrimSpace(plan))
			}
			if plan, _ := printed(t, "--since HEAD virtual"); plan != "" {
				got = append(got, "virtual: "+strings.TrimSpace(plan))
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
			list, warnings := printed(t, "--since HEAD changes")
			if !strings.Contains(list, "/"+c.file+"\n") || !strings.HasPrefix(warnings, c.warning) || (warnings == "") != (c.warning == "") {
				t.Errorf("the changes are %q with the warnings %q", list, warnings)
			}
		})
	}
}

func TestSinceRefusesAnUnknownCommit(t *testing.T) {
	enterRepository(t)
	for _, commit := range []string{"nowhere", "rule", "--stat"} {
		if err := run([]string{"--since", commit, "names"}, nil, nil, nil); err == nil || !strings.Contains(err.Error(), commit) {
			t.Errorf("--since %s: %v", commit, err)
		}
	}
}
