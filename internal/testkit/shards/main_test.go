package main

import (
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestEachTestRunsInOneShard(t *testing.T) {
	t.Chdir("../../..")
	table, err := readTable(".ci/shards")
	tests, findErr := findTests()
	if err := errors.Join(err, findErr); err != nil {
		t.Fatal(err)
	}
	for _, known := range []test{
		{".", "internal/testkit/shards", t.Name()},
		{".", "broker", "TestCutoverCases"}, // It has the tag integration.
		{"conformance", ".", "TestEndToEnd"},
		{"deploy/tests", ".", "TestTour"},
	} {
		if !slices.Contains(tests, known) {
			t.Fatalf("%v is not found", known)
		}
	}
	// The file since_test.go has this name in a string.
	if quoted := (test{".", "internal/testkit/shards", "TestMutants"}); slices.Contains(tests, quoted) {
		t.Errorf("%v is found, but is no test", quoted)
	}
	runs := map[test][]string{}
	for _, r := range table.rules {
		var plan strings.Builder
		table.printPlan(&plan, r.shard, tests, everyTest)
		if plan.Len() == 0 {
			t.Errorf("shard %s is empty", r.shard)
		}
		for line := range strings.Lines(plan.String()) {
			words := strings.Fields(line)
			pattern := regexp.MustCompile(words[1])
			for _, one := range tests {
				if one.module == words[0] && slices.Contains(words[2:], "./"+one.pkg) && pattern.MatchString(one.name) {
					runs[one] = append(runs[one], r.shard)
				}
			}
		}
	}
	for _, one := range tests {
		// A package and its external tests may each have a test of one name.
		if shards := slices.Compact(slices.Clone(runs[one])); len(shards) != 1 {
			t.Errorf("%v runs in the shards %v, want one", one, shards)
		}
	}
}

func TestOnlyListedSkipsPass(t *testing.T) {
	listed := table{skips: []*regexp.Regexp{regexp.MustCompile("no -seed$")}}
	for reason, passes := range map[string]bool{"no -seed": true, "kcat is not installed": false, "": false} {
		events := `{"Action":"output","Test":"TestA","Output":"    a_test.go:1: ` + reason + `\n"}
			{"Action":"output","Test":"TestA","Output":"--- SKIP: TestA (0.00s)\n"}
			{"Action":"skip","Test":"TestA"}`
		if err := listed.checkSkips(strings.NewReader(events)); (err == nil) != passes {
			t.Errorf("skip with %q: %v", reason, err)
		}
	}
}

func TestVirtualTimeIsFoundThroughHelpers(t *testing.T) {
	t.Chdir(t.TempDir())
	const source = `package p; func TestDirect() { bubble.Test() }; func TestHelped() { r.play() }; func (rig) play() { bubble.Test() }
		func TestReal() { d.stop() }; func (virtual) stop() { synctest.Wait() }`
	if err := os.WriteFile("p_test.go", []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	tests := []test{{".", ".", "TestDirect"}, {".", ".", "TestHelped"}, {".", ".", "TestReal"}, {".", "other", "TestReal"}}
	for rows, want := range map[string]string{
		"virtual all .* .*":                             "all ./. ^(TestReal)$\n",
		"virtual one .* TestHelped\nvirtual rest .* .*": "one ./. ^(TestDirect|TestReal)$\nrest ./. ^(TestHelped|TestReal)$\n",
		"virtual one .* TestHelped":                     "no virtual shard has TestDirect of .",
	} {
		writeFiles(t, map[string]string{"shards": rows})
		table, err := readTable("shards")
		if err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		if err := table.printVirtual(&out, tests, everyTest); err != nil {
			out.WriteString(err.Error())
		}
		if out.String() != want {
			t.Errorf("%q gives %q, want %q", rows, &out, want)
		}
	}
}
