package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// step is a finished step of the gate, or a suite of the soak run.
type step struct {
	name            string
	status, seconds int
	tests           results
}

func readSteps(dir string) ([]step, error) {
	list, err := os.ReadFile(filepath.Join(dir, "steps"))
	if err != nil {
		return nil, err
	}
	var steps []step
	for line := range strings.Lines(string(list)) {
		var s step
		if _, err := fmt.Sscan(line, &s.name, &s.status, &s.seconds); err != nil {
			return nil, fmt.Errorf("parse step %q: %w", line, err)
		}
		events, err := os.ReadFile(filepath.Join(dir, s.name+".json"))
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
		if s.tests, err = readEvents(bytes.NewReader(events), io.Discard); err != nil {
			return nil, err
		}
		steps = append(steps, s)
	}
	return steps, nil
}

// printSeeds prints a line per seed, since most tests of a soak run share one.
func printSeeds(out io.Writer, steps []step) {
	fmt.Fprintln(out, "== seeds")
	for _, s := range steps {
		tests := map[string][]string{}
		for test, seed := range s.tests.seeds {
			tests[seed] = append(tests[seed], test)
		}
		for _, seed := range slices.Sorted(maps.Keys(tests)) {
			fmt.Fprintf(out, "%20s  %s: %s", seed, s.name, slices.Min(tests[seed]))
			if n := len(tests[seed]); n > 1 {
				fmt.Fprintf(out, " and %d more", n-1)
			}
			fmt.Fprintln(out)
		}
	}
}

// printSlowest lists the tests of conformance apart, since they would hide all others.
func printSlowest(out io.Writer, steps []step) {
	packages, conformance, others := map[string]float64{}, map[string]float64{}, map[string]float64{}
	for _, s := range steps {
		for name, took := range s.tests.packages {
			packages[s.name+": "+name] = took
		}
		for test, took := range s.tests.seconds {
			if strings.HasPrefix(test, "conformance ") {
				conformance[s.name+": "+test] = took
			} else {
				others[s.name+": "+test] = took
			}
		}
	}
	printRanking(out, "slowest packages", packages, 10)
	printRanking(out, "slowest conformance tests", conformance, 10)
	printRanking(out, "slowest tests", others, 15)
}

func printRanking(out io.Writer, title string, seconds map[string]float64, shown int) {
	if len(seconds) == 0 {
		return
	}
	names := slices.SortedFunc(maps.Keys(seconds), func(a, b string) int {
		return cmp.Or(cmp.Compare(seconds[b], seconds[a]), cmp.Compare(a, b))
	})
	fmt.Fprintln(out, "==", title)
	for _, name := range names[:min(len(names), shown)] {
		fmt.Fprintf(out, "%6.1f s  %s\n", seconds[name], name)
	}
}

// printTotals counts a step that failed without a failed test as one failure,
// so that the last line of a failed run never says "0 failed".
func printTotals(out io.Writer, steps []step) error {
	fmt.Fprintln(out, "== results")
	var total counts
	for _, s := range steps {
		verdict := "PASS"
		if s.status != 0 {
			verdict = "FAIL"
			total.failed += max(s.tests.failed, 1)
		}
		total.passed += s.tests.passed
		total.skipped += s.tests.skipped
		fmt.Fprintf(out, "%-24s %s %5d s", s.name, verdict, s.seconds)
		if s.tests.counts != (counts{}) {
			fmt.Fprintf(out, "  (%s)", s.tests.counts)
		}
		fmt.Fprintln(out)
	}
	printFailures(out, steps)
	fmt.Fprintln(out, total)
	if total.failed > 0 {
		return errFailed
	}
	return nil
}

// logLine matches the first line of what a test has logged.
var logLine = regexp.MustCompile(`^\s+\w+\.go:\d+: `)

// printFailures repeats the beginnings of the first failures' messages, because a CI system may show
// only the end of a long output.
func printFailures(out io.Writer, steps []step) {
	const maxTests, maxLines = 3, 12
	var all []failure
	for _, s := range steps {
		all = append(all, s.tests.failures...)
	}
	for _, f := range all[:min(len(all), maxTests)] {
		fmt.Fprintln(out, "== failed:", f.test)
		for i, shown := 0, 0; i < len(f.lines) && shown < maxLines; i++ {
			second := i > 0 && logLine.MatchString(f.lines[i-1]) && strings.HasPrefix(f.lines[i], " ")
			if logLine.MatchString(f.lines[i]) || second {
				fmt.Fprintf(out, "%.300s\n", strings.TrimSuffix(f.lines[i], "\n"))
				shown++
			}
		}
	}
}
