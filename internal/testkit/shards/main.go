// Command shards divides the tests among the shards of the soak run, as .ci/shards says. It runs in
// the root of the repository.
//
//	shards names [MODULE]   print the shards, or those of one module
//	shards plan SHARD       print a line "MODULE PATTERN PACKAGE..." for each run of go test
//	shards fuzz             print a line "MODULE PACKAGE TARGET" for each fuzz target
//	shards virtual          print lines "SHARD PACKAGE PATTERN" for go test -skip, which leaves that shard's tests in virtual time
//	shards skips            read "go test -json" from stdin, and fail at a skip without a listed reason
//	shards record FILE SHARD...   print the last run of each shard, beginning with the oldest
//	shards owed FILE COMMIT HOURS SHARD...   print the shards that have no pass that counts for the commit, and why
//	shards alone            print the shards that no other may run beside
//
// With "--since COMMIT" before them, names, plan and virtual have only the tests that the changes since
// that commit can affect, and "changes" lists those changes for package mutate.
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

func main() {
	if err := run(os.Args[1:], os.Stdin, os.Stdout, os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "shards:", err)
		os.Exit(1)
	}
}

func run(args []string, in io.Reader, out, warnings io.Writer) error {
	table, err := readTable(".ci/shards")
	if err != nil {
		return err
	}
	tests, err := findTests()
	if err != nil {
		return err
	}
	chosen, repeated := everyTest, everyTest
	var since *change
	if len(args) >= 2 && args[0] == "--since" {
		if since, err = readChange(args[1], tests); err != nil {
			return err
		}
		args = args[2:]
		chosen = since.chooses
		repeated = func(t test) bool { return since.tests[t] }
	}
	switch words := slices.Concat(args, []string{"", ""}); {
	case words[0] == "names":
		table.printNames(out, words[1], tests, chosen)
	case words[0] == "plan":
		table.printPlan(out, words[1], tests, chosen)
	case words[0] == "fuzz":
		for _, t := range tests {
			if strings.HasPrefix(t.name, "Fuzz") {
				fmt.Fprintln(out, t.module, "./"+t.pkg, t.name)
			}
		}
	case words[0] == "virtual":
		return table.printVirtual(out, tests, repeated)
	case words[0] == "skips":
		return table.checkSkips(in)
	case words[0] == "changes" && since != nil:
		return since.print(out, warnings)
	case words[0] == "record" && len(args) >= 2:
		return printRecord(out, args[1], args[2:])
	case words[0] == "owed" && len(args) >= 4:
		hours, err := strconv.Atoi(args[3])
		if err != nil {
			return fmt.Errorf("read the hours: %w", err)
		}
		return printOwed(out, args[1], args[2], hours, args[4:])
	case words[0] == "alone":
		fmt.Fprintln(out, strings.Join(table.alone, " "))
	default:
		return errors.New("usage: shards [--since COMMIT] names [MODULE] | plan SHARD | virtual | changes | record FILE SHARD... | owed FILE COMMIT HOURS SHARD... | alone | fuzz | skips")
	}
	return nil
}

type rule struct {
	shard, module string
	pkg, name     *regexp.Regexp
}

type table struct {
	rules   []rule
	virtual []rule // the shards that repeat the tests in virtual time
	skips   []*regexp.Regexp
	alone   []string
}

func readTable(path string) (t table, err error) {
	text, err := os.ReadFile(path)
	compile := func(pattern string) *regexp.Regexp {
		re, invalid := regexp.Compile(pattern)
		err = errors.Join(err, invalid)
		return re
	}
	for line := range strings.Lines(string(text)) {
		line, reason, _ := strings.Cut(line, "#")
		switch f := strings.Fields(line); {
		case len(f) == 0:
		case f[0] == "skip" && len(f) > 1 && strings.TrimSpace(reason) != "":
			t.skips = append(t.skips, compile(strings.Join(f[1:], " ")))
		case f[0] == "alone" && len(f) == 2 && strings.TrimSpace(reason) != "":
			t.alone = append(t.alone, f[1])
		case f[0] == "virtual" && len(f) == 4:
			t.virtual = append(t.virtual, rule{f[1], ".", compile("^(" + f[2] + ")"), compile("^(" + f[3] + ")")})
		case f[0] != "skip" && f[0] != "alone" && len(f) == 4:
			t.rules = append(t.rules, rule{f[0], f[1], compile("^(" + f[2] + ")"), compile("^(" + f[3] + ")")})
		default:
			return t, fmt.Errorf("%s: %q is no shard, and no skip or alone with its reason", path, line)
		}
	}
	return t, err
}

// A test is a test, an example or a fuzz target. pkg is relative to the module's directory.
type test struct{ module, pkg, name string }

func (t test) folder() string { return filepath.Join(t.module, t.pkg) }

func everyTest(test) bool { return true }

var testName = regexp.MustCompile(`^(Test|Example|Fuzz)`)

// findTests reads the sources, because "go test -list" would link every package.
func findTests() (tests []test, err error) {
	modules := map[string]string{} // by directory
	tagged := build.Default
	tagged.BuildTags = []string{"integration"}
	err = filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		dir := filepath.Dir(path)
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != "." && (d.Name()[0] == '.' || d.Name() == "testdata" || d.Name() == "muster-data"):
			return fs.SkipDir
		case d.IsDir():
			modules[path] = modules[dir]
			if _, err := os.Stat(filepath.Join(path, "go.mod")); err == nil {
				modules[path] = path
			}
			return nil
		case !strings.HasSuffix(path, "_test.go"):
			return nil
		}
		if built, err := tagged.MatchFile(dir, d.Name()); !built {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		pkg, _ := filepath.Rel(modules[dir], dir) // both are relative to the root
		for _, decl := range file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok && f.Recv == nil && testName.MatchString(f.Name.Name) && f.Name.Name != "TestMain" {
				tests = append(tests, test{modules[dir], pkg, f.Name.Name})
			}
		}
		return nil
	})
	return tests, err
}

func shardOf(rules []rule, of test) string {
	for _, r := range rules {
		if r.module == of.module && r.pkg.MatchString(of.pkg) && r.name.MatchString(of.name) {
			return r.shard
		}
	}
	return ""
}

// printNames prints the shards that have a chosen test. An empty module stands for all modules.
func (t table) printNames(out io.Writer, module string, tests []test, chosen func(test) bool) {
	used := map[string]bool{}
	for _, one := range tests {
		if chosen(one) && cmp.Or(module, one.module) == one.module {
			used[shardOf(t.rules, one)] = true
		}
	}
	for _, r := range t.rules {
		if used[r.shard] {
			fmt.Fprintln(out, r.shard)
			delete(used, r.shard) // A shard may have several lines.
		}
	}
}

// printPlan puts the packages that a shard has whole into one run, in which they run side by side.
func (t table) printPlan(out io.Writer, shard string, tests []test, chosen func(test) bool) {
	names, divided := map[test][]string{}, map[test]bool{}
	for _, one := range tests {
		if pkg := (test{module: one.module, pkg: one.pkg}); shardOf(t.rules, one) == shard && chosen(one) {
			names[pkg] = append(names[pkg], one.name)
		} else {
			divided[pkg] = true
		}
	}
	runs := map[string][]string{}
	for pkg := range names {
		key := pkg.module + " ."
		if divided[pkg] {
			key = pkg.module + " ^(" + strings.Join(names[pkg], "|") + ")$"
		}
		runs[key] = append(runs[key], "./"+pkg.pkg)
	}
	for _, key := range slices.Sorted(maps.Keys(runs)) {
		slices.Sort(runs[key])
		fmt.Fprintln(out, key, strings.Join(runs[key], " "))
	}
}

func (t table) checkSkips(in io.Reader) error {
	var errs []error
	said := map[string]string{} // each test's last line
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var e struct{ Action, Package, Test, Output string }
		if json.Unmarshal(lines.Bytes(), &e) != nil || e.Test == "" {
			continue
		}
		name, text := e.Package+" "+e.Test, strings.TrimSpace(e.Output)
		if text != "" && !strings.HasPrefix(text, "--- ") && !strings.HasPrefix(text, "=== ") {
			said[name] = text
		}
		if e.Action == "skip" && !slices.ContainsFunc(t.skips, func(listed *regexp.Regexp) bool { return listed.MatchString(said[name]) }) {
			errs = append(errs, fmt.Errorf("%s was skipped: %s", name, said[name]))
		}
	}
	return errors.Join(append(errs, lines.Err())...)
}
