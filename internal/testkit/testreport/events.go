package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
)

const modulePrefix = "github.com/muster-io/muster/"

var seedPattern = regexp.MustCompile(`\bseed (\d+)`)

// event is a line of "go test -json"; see "go doc test2json".
type event struct {
	Action, Package, Test, Output string
	Elapsed                       float64
}

// topLevel names the event's package and top-level test.
func (e event) topLevel() string {
	test, _, _ := strings.Cut(e.Test, "/")
	return strings.TrimPrefix(e.Package, modulePrefix) + " " + test
}

// counts includes subtests.
type counts struct{ passed, failed, skipped int }

func (c counts) String() string {
	return fmt.Sprintf("%d passed, %d failed, %d skipped", c.passed, c.failed, c.skipped)
}

// results is the outcome of one run of "go test".
type results struct {
	counts
	broken   bool               // a package failed, perhaps outside any test
	seconds  map[string]float64 // by top-level test
	packages map[string]float64 // the seconds of each package that has run, and was not cached
	seeds    map[string]string  // the first one logged, by top-level test
	output   map[string][]event // by package, without that of passed and skipped tests
	failures []failure
}

// A failure is a failed test with its output.
type failure struct {
	test  string
	lines []string
}

// readEvents reads a run to its end and prints each package as it finishes.
func readEvents(in io.Reader, out io.Writer) (results, error) {
	r := results{seconds: map[string]float64{}, packages: map[string]float64{}, seeds: map[string]string{}, output: map[string][]event{}}
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil {
			fmt.Fprintln(out, lines.Text())
			continue
		}
		switch e.Action {
		case "build-output":
			fmt.Fprint(out, e.Output)
		case "output":
			r.output[e.Package] = append(r.output[e.Package], e)
			if m := seedPattern.FindStringSubmatch(e.Output); m != nil && r.seeds[e.topLevel()] == "" {
				r.seeds[e.topLevel()] = m[1]
			}
		case "pass", "fail", "skip":
			if e.Test == "" {
				r.endPackage(e, out)
			} else {
				r.endTest(e, out)
			}
		}
	}
	if err := lines.Err(); err != nil {
		return r, fmt.Errorf("read test events: %w", err)
	}
	return r, nil
}

func (r *results) endTest(e event, out io.Writer) {
	// The time of a test leaves out its parallel subtests.
	r.seconds[e.topLevel()] = max(r.seconds[e.topLevel()], e.Elapsed)
	switch e.Action {
	case "fail":
		r.failed++
		f := failure{test: strings.TrimPrefix(e.Package, modulePrefix) + " " + e.Test}
		for i, o := range r.output[e.Package] { // with -count, a later pass would delete it
			if o.Test == e.Test {
				r.output[e.Package][i].Test = ""
				f.lines = append(f.lines, o.Output)
			}
		}
		r.failures = append(r.failures, f)
		fmt.Fprintf(out, "failed: %s (output follows when %s ends)\n", e.Test, e.Package)
		return
	case "pass":
		r.passed++
	case "skip":
		r.skipped++
	}
	// Output that bypasses t.Log is attributed to whichever test spoke last, so
	// the report of a data race can come with a test that passes.
	if !slices.ContainsFunc(r.output[e.Package], func(o event) bool { return o.Test == e.Test && strings.Contains(o.Output, "DATA RACE") }) {
		r.output[e.Package] = slices.DeleteFunc(r.output[e.Package], func(o event) bool { return o.Test == e.Test })
	}
}

// endPackage prints, for a failed package, also the output of tests that never
// ended, which is where a timeout or a crash shows.
func (r *results) endPackage(e event, out io.Writer) {
	name := strings.TrimPrefix(e.Package, modulePrefix)
	cached := slices.ContainsFunc(r.output[e.Package], func(o event) bool { return o.Test == "" && strings.Contains(o.Output, "\t(cached)") })
	switch {
	case e.Action == "pass" && cached:
		// The cache repeats the times of an earlier run.
		maps.DeleteFunc(r.seconds, func(test string, _ float64) bool { return strings.HasPrefix(test, name+" ") })
		fmt.Fprintf(out, "ok  \t%s\t(cached)\n", e.Package)
	case e.Action == "pass":
		r.packages[name] += e.Elapsed
		fmt.Fprintf(out, "ok  \t%s\t%.1fs\n", e.Package, e.Elapsed)
	case e.Action == "fail":
		r.packages[name] += e.Elapsed
		r.broken = true
		for _, o := range r.output[e.Package] {
			fmt.Fprint(out, o.Output)
		}
	}
	delete(r.output, e.Package)
}
