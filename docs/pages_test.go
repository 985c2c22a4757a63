// Package docs holds the pages for users, and tests that hold the pages to the truth.
// What a page says of one package is tested there.
package docs

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const fieldCases = "testdata/field-cases.txt"

// ignored names the directories whose files are not part of the repository.
var ignored = []string{".git", "bin", "muster-data", "node_modules"}

// files lists the files below a directory.
func files(t *testing.T, dir string) (found []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains(ignored, entry.Name()):
			return fs.SkipDir
		case entry.Type().IsRegular():
			found = append(found, filepath.ToSlash(file))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// pagesIn lists the pages in a directory and all its folders.
func pagesIn(t *testing.T, dir string) []string {
	t.Helper()
	return slices.DeleteFunc(files(t, dir), func(file string) bool { return path.Ext(file) != ".md" })
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// outside lists the pages of the repository that are not part of the manual.
var outside = []string{"../README.md", "../CHANGELOG.md", "../CONTRIBUTING.md", fieldCases, "../broker/testdata/wire-0.8.2.md"}

// rows returns the cells of a page's tables whose first cell matches, by that cell.
func rows(t *testing.T, page, first string) map[string][]string {
	t.Helper()
	found := map[string][]string{}
	for line := range strings.Lines(read(t, page)) {
		cells := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), " | ")
		name := strings.TrimSpace(cells[0])
		if !strings.HasPrefix(line, "|") || !regexp.MustCompile(`^(?:`+first+`)$`).MatchString(name) {
			continue
		}
		if found[name] != nil {
			t.Errorf("%s: %s is there twice", page, name)
		}
		found[name] = cells
	}
	return found
}

var quoted = regexp.MustCompile("`([^`]+)`")

// named lists what a cell says about tests: each test with the packages named before it,
// which several tests may share. A package with something in parentheses after it is
// named for that.
func named(cell string) (tests map[string][]string, packages []string) {
	tests = map[string][]string{}
	var of []string
	begun := true // the packages of the next test
	for _, m := range quoted.FindAllStringSubmatchIndex(cell, -1) {
		name := cell[m[2]:m[3]]
		if strings.HasPrefix(name, "Test") {
			tests[name] = append(tests[name], of...)
			begun = true
			continue
		}
		if begun {
			of, begun = nil, false
		}
		of, packages = append(of, name), append(packages, name)
		if strings.HasPrefix(cell[m[1]:], " (") {
			of = nil
		}
	}
	return tests, packages
}

// testsOf lists the tests of a package, or fails if there is no such package.
func testsOf(t *testing.T, dir string) map[string]bool {
	t.Helper()
	sources, err := filepath.Glob(filepath.Join("..", filepath.FromSlash(dir), "*.go"))
	if err != nil || len(sources) == 0 {
		t.Errorf("there is no package %s", dir)
		return nil
	}
	found := map[string]bool{}
	for _, file := range sources {
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range f.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok && fn.Recv == nil && strings.HasPrefix(fn.Name.Name, "Test") && strings.HasSuffix(file, "_test.go") {
				found[fn.Name.Name] = true
			}
		}
	}
	return found
}

// Every test that the pages on failures name is there, and every row names one.
func TestTestsThatPagesName(t *testing.T) {
	known := map[string]map[string]bool{}
	const page = fieldCases
	for _, first := range []string{`F-\d\d`, `\d\d`} {
		list := rows(t, page, first)
		if len(list) < 10 {
			t.Errorf("%s: %d rows", page, len(list))
		}
		for name, cells := range list {
			if len(cells) != 4 {
				t.Errorf("%s: %s has %d cells", page, name, len(cells))
				continue
			}
			tests, packages := named(cells[3])
			if len(packages) == 0 {
				t.Errorf("%s: %s names no test", page, name)
			}
			for _, dir := range packages {
				if known[dir] == nil {
					known[dir] = testsOf(t, dir)
				}
			}
			for test, dirs := range tests {
				if len(dirs) == 0 {
					t.Errorf("%s: %s names %s of no package", page, name, test)
				}
				for _, dir := range dirs {
					if !known[dir][test] {
						t.Errorf("%s: %s names %s, which package %s has not", page, name, test, dir)
					}
				}
			}
		}
	}
}

// The flaws that consumers of 0.8.2 had are all there, each with a test.
func TestFlawsOf082(t *testing.T) {
	list := rows(t, fieldCases, `F-\d\d`)
	for _, name := range strings.Fields("F-01 F-02 F-03 F-04 F-05 F-06 F-07 F-08 F-09 F-10 F-11 F-12 F-13 F-14 F-15 F-16 F-17 F-18 F-19 F-20 F-21 F-22 F-23 F-24 F-25 F-26 F-27 F-28 F-29 F-30 F-31 F-32 F-33 F-34 F-35 F-36 F-37 F-38 F-39 F-40") {
		cells := list[name]
		if cells == nil {
			t.Errorf("%s is missing", name)
			continue
		}
		if tests, _ := named(cells[3]); len(tests) == 0 {
			t.Errorf("%s names no test", name)
		}
	}
}

var (
	link    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading = regexp.MustCompile(`(?m)^#+ +(.+)$`)
	fence   = regexp.MustCompile("(?ms)^```.*?^```$")
	dropped = regexp.MustCompile(`[^\p{L}\p{N} _-]`) // from a heading, in its anchor
)

// anchors are the names under which a page's headings can be linked to.
func anchors(text string) map[string]bool {
	found := map[string]bool{}
	for _, m := range heading.FindAllStringSubmatch(fence.ReplaceAllString(text, ""), -1) {
		name := dropped.ReplaceAllString(strings.ToLower(m[1]), "")
		found[strings.ReplaceAll(name, " ", "-")] = true
	}
	return found
}

// targets holds the anchors of the files that have been referred to.
type targets map[string]map[string]bool

// check reports a reference to a file or heading that does not exist.
func (known targets) check(t *testing.T, from, file, anchor string) {
	t.Helper()
	there, err := os.Stat(file)
	if err != nil {
		t.Errorf("%s refers to %s, which does not exist", from, file)
		return
	}
	if anchor == "" || there.IsDir() {
		return
	}
	if known[file] == nil {
		known[file] = anchors(read(t, file))
	}
	if !known[file][anchor] {
		t.Errorf("%s refers to %s#%s, and there is no such heading", from, file, anchor)
	}
}

// Every link on a page of the repository leads somewhere, the README leads to the contents, and the
// contents lead to every page of the manual.
func TestLinks(t *testing.T) {
	const readme, contents = "../README.md", "../docs/README.md"
	known := targets{}
	linked := map[string]map[string]bool{readme: {}, contents: {}}
	for _, page := range pagesIn(t, "..") {
		for _, m := range link.FindAllStringSubmatch(fence.ReplaceAllString(read(t, page), ""), -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			file, anchor, _ := strings.Cut(m[1], "#")
			target := page
			if file != "" {
				target = path.Join(path.Dir(page), file)
			}
			known.check(t, page, target, anchor)
			if linked[page] != nil {
				linked[page][target] = true
			}
		}
	}
	for _, page := range pagesIn(t, "../docs") {
		index := contents
		if page == contents {
			index = readme
		}
		if forwards := strings.HasPrefix(read(t, page), "# Moved\n"); !linked[index][page] && !forwards {
			t.Errorf("%s does not link to %s", index, page)
		}
	}
}

var pagePath = regexp.MustCompile(`docs/[\w./-]+\.md(?:#[\w-]+)?`)

// Every page that a source, script or deployment file names exists.
func TestPagesThatSourcesName(t *testing.T) {
	const largestSource = 1 << 20 // larger files are binaries or data
	known := targets{}
	for _, file := range files(t, "..") {
		info, err := os.Stat(file)
		if err != nil || info.Size() > largestSource || path.Ext(file) == ".md" {
			continue
		}
		for _, name := range pagePath.FindAllString(read(t, file), -1) {
			page, anchor, _ := strings.Cut(name, "#")
			known.check(t, file, path.Join("..", page), anchor)
		}
	}
}

var (
	sourcePath = regexp.MustCompile("`((?:\\.ci|bench|broker|cmd|conformance|deploy|internal|offsets|rebalance|registry)/[\\w./-]*)`")
	testName   = regexp.MustCompile(`\bTest[A-Z]\w*…?`)
)

// Every source path and test that a page names exists.
func TestNamesOnPages(t *testing.T) {
	dirs := map[string]bool{}
	for _, file := range files(t, "..") {
		if strings.HasSuffix(file, "_test.go") {
			dirs[path.Dir(strings.TrimPrefix(file, "../"))] = true
		}
	}
	tests := map[string]bool{}
	for dir := range dirs {
		maps.Copy(tests, testsOf(t, dir))
	}
	for _, page := range slices.Concat(outside, pagesIn(t, ".")) {
		text := read(t, page)
		for _, m := range sourcePath.FindAllStringSubmatch(text, -1) {
			if _, err := os.Stat(path.Join("..", m[1])); err != nil {
				t.Errorf("%s: %v", page, err)
			}
		}
		for _, name := range testName.FindAllString(text, -1) {
			if !tests[name] && !strings.HasSuffix(name, "…") {
				t.Errorf("%s: there is no test %s", page, name)
			}
		}
	}
}

var (
	// notProse matches what a page quotes from the product, and its comments.
	notProse   = regexp.MustCompile("`[^`\n]*`|<!--.*?-->")
	otherWords = regexp.MustCompile(`(?i)\b(findings?|troubles?|dangers?)\b`)
)

// The glossary has three words for "something is wrong": problem, obstacle and notice.
func TestWordsForWhatIsWrong(t *testing.T) {
	for _, page := range append(pagesIn(t, "."), "../README.md", "../CHANGELOG.md") {
		for line := range strings.Lines(fence.ReplaceAllString(read(t, page), "")) {
			if word := otherWords.FindString(notProse.ReplaceAllString(line, "")); word != "" {
				t.Errorf("%s says %q, which the glossary does not have: %s", page, word, line)
			}
		}
	}
}
