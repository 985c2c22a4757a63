package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

func printed(test, text string) string {
	return fmt.Sprintf(`{"Action":"output","Package":"p","Test":%q,"Output":%q}`+"\n", test, text+"\n")
}

func ended(test, action string, seconds int) string {
	return fmt.Sprintf(`{"Action":%q,"Package":"p","Test":%q,"Elapsed":%d}`+"\n", action, test, seconds)
}

func TestFollow(t *testing.T) {
	t.Setenv("CI", "true")
	passed, failed := printed("TestA", "noise")+ended("TestA", "pass", 1), ended("", "fail", 2)
	for _, c := range []struct {
		name, events, want string
		ok                 bool
	}{
		{"pass", passed + ended("", "pass", 2), "ok  \tp\t2.0s\n", true},
		{"cached", passed + printed("", "ok  \tp\t(cached)") + ended("", "pass", 0), "ok  \tp\t(cached)\n", true},
		{"plain text", "warning\n" + passed, "warning\n", true},
		{"failure", printed("TestB", "wrong") + passed + ended("TestB", "fail", 1) + failed, "failed: TestB (output follows when p ends)\nwrong\n", false},
		{"failure, then a pass", printed("TestA", "wrong") + ended("TestA", "fail", 1) + passed + failed, "failed: TestA (output follows when p ends)\nwrong\n", false},
		{"timeout", passed + printed("TestB", "panic: test timed out") + failed, "panic: test timed out\n", false},
		{"race in a passed test", printed("TestA", "WARNING: DATA RACE") + passed + failed, "WARNING: DATA RACE\nnoise\n", false},
		{"build error", passed + `{"Action":"build-output","Output":"undefined: x\n"}` + "\n" + failed, "undefined: x\n", false},
		{"no test", ended("TestA", "skip", 0), "", false},
	} {
		var out strings.Builder
		if err := report([]string{"follow"}, strings.NewReader(c.events), &out); (err == nil) != c.ok || out.String() != c.want {
			t.Errorf("%s: error %v, printed %q, want %q", c.name, err, out.String(), c.want)
		}
	}
}

// reportOn runs a command on a list of steps and the events of step "test".
func reportOn(t *testing.T, command, steps, events string) (string, error) {
	t.Helper()
	dir := t.TempDir()
	for name, text := range map[string]string{"steps": steps, "test.json": events} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var out strings.Builder
	err := report([]string{command, dir}, nil, &out)
	return out.String(), err
}

func TestSummaryCountsAFailedStep(t *testing.T) {
	got, err := reportOn(t, "summary", "vet 1 3\ntest 0 9\n", ended("TestA", "skip", 0)+ended("TestB/x", "pass", 7)+ended("TestB", "pass", 0))
	const want = `== slowest tests
   7.0 s  test: p TestB
   0.0 s  test: p TestA
== results
vet                      FAIL     3 s
test                     PASS     9 s  (2 passed, 0 failed, 1 skipped)
2 passed, 1 failed, 1 skipped
`
	if got != want || !errors.Is(err, errFailed) {
		t.Errorf("error %v, printed\n%s", err, got)
	}
}

func TestSummaryRepeatsFailures(t *testing.T) {
	var events string
	for _, line := range []string{"=== RUN   TestA", "    a_test.go:7: wrong:", "        first", "        second", "    a_test.go:9: worse", "--- FAIL: TestA"} {
		events += printed("TestA", line)
	}
	got, _ := reportOn(t, "summary", "test 1 9\n", events+ended("TestA", "fail", 1))
	if want := "== failed: p TestA\n    a_test.go:7: wrong:\n        first\n    a_test.go:9: worse\n0 passed, 1 failed, 0 skipped\n"; !strings.HasSuffix(got, want) {
		t.Errorf("printed\n%s", got)
	}
}

func TestSummaryShowsTheFifteenSlowest(t *testing.T) {
	var events string
	for i := range 20 {
		events += ended(fmt.Sprint("Test", i), "pass", i)
	}
	if got, err := reportOn(t, "summary", "test 0 9\n", events); err != nil || !strings.Contains(got, "Test5\n== results") {
		t.Errorf("error %v, printed\n%s", err, got)
	}
}

func TestSummaryShowsTheTenSlowestPackagesAndConformanceTests(t *testing.T) {
	in := func(pkg, events string) string {
		return strings.ReplaceAll(events, `"p"`, strconv.Quote(modulePrefix+pkg))
	}
	events := in("kept", ended("TestOld", "pass", 99)+printed("", "ok  \tkept\t(cached)")+ended("", "pass", 99))
	for i := range 12 {
		events += in(fmt.Sprint("p", i), ended("", "pass", i)) + in("conformance", ended(fmt.Sprint("Test", i), "pass", i))
	}
	got, err := reportOn(t, "summary", "test 0 9\n", events)
	for _, want := range []string{"packages\n  11.0 s  test: p11\n", "p2\n== slowest conformance tests\n  11.0 s  test: conformance Test11\n", "Test2\n== results"} {
		if err != nil || !strings.Contains(got, want) {
			t.Errorf("error %v, and no %q in\n%s", err, want, got)
		}
	}
}

func TestSeeds(t *testing.T) {
	got, err := reportOn(t, "seeds", "test 0 9\n", printed("TestA", "seed 5")+printed("TestA", "seed 6")+printed("TestB/x", "-seed 5")+printed("TestC", "seed 7: fine"))
	if want := "== seeds 5 test: p TestA and 1 more 7 test: p TestC"; err != nil || strings.Join(strings.Fields(got), " ") != want {
		t.Errorf("error %v, printed\n%s", err, got)
	}
}
