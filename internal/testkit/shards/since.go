package main

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// A change is what differs between a commit and the working tree.
type change struct {
	files []string
	// tests has the tests that are new or differ, or that use a declaration of a test file that does.
	tests map[test]bool
	// packages has the folders of the product's module that have tests, and in which a file differs.
	packages map[string]bool
	// mutated has the folders whose tests name a file that differs, as a table of mutants does.
	mutated map[string]bool
	// untested has the folders in which a source file differs, and that have no tests.
	untested map[string]bool
}

func readChange(commit string, tests []test) (*change, error) {
	// Without renames, a moved file counts at its old place too.
	tracked, err := git("diff", "--name-only", "--no-renames", "-z", "--end-of-options", commit+"^{commit}", "--")
	if err != nil {
		return nil, fmt.Errorf("compare the working tree with %s: %w", commit, err)
	}
	untracked, err := git("ls-files", "--others", "--exclude-standard", "-z")
	if err != nil {
		return nil, fmt.Errorf("list new files: %w", err)
	}
	c := &change{
		files:    strings.FieldsFunc(string(tracked)+string(untracked), func(r rune) bool { return r == 0 }),
		tests:    map[test]bool{},
		packages: map[string]bool{},
		mutated:  map[string]bool{},
		untested: map[string]bool{},
	}
	byFolder := map[string][]test{}
	for _, t := range tests {
		byFolder[t.folder()] = append(byFolder[t.folder()], t)
	}
	for _, file := range c.files {
		switch folder := packageOf(file); {
		case len(byFolder[folder]) > 0 && byFolder[folder][0].module == ".":
			c.packages[folder] = true
		case len(byFolder[folder]) == 0 && strings.HasSuffix(file, ".go") && hasGoFiles(folder):
			c.untested[folder] = true
		}
	}
	for folder, tests := range byFolder {
		if err := c.compareTests(commit, folder, tests); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// packageOf returns the folder of the package that has the file, or that embeds it or has it in its
// testdata. The root package has only its own source files, and none of the manual or the scripts.
func packageOf(file string) string {
	folder, _, inTestdata := strings.Cut(filepath.Dir(file)+"/", "/testdata/")
	if strings.HasSuffix(file, ".go") && !inTestdata {
		return filepath.Dir(file)
	}
	for folder = filepath.Clean(folder); folder != "."; folder = filepath.Dir(folder) {
		if hasGoFiles(folder) {
			return folder
		}
	}
	return ""
}

func hasGoFiles(folder string) bool {
	entries, _ := os.ReadDir(folder) // The change may have removed the folder.
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return strings.HasSuffix(e.Name(), ".go") })
}

// compareTests notes the changed tests of one folder, and whether its tests name a changed file.
func (c *change) compareTests(commit, folder string, tests []test) error {
	declared, err := readDeclarations(folder)
	if err != nil {
		return err
	}
	before := map[string]bool{} // the source of each declaration that the changed files had
	var after []declaration
	for _, file := range c.files {
		if !strings.HasSuffix(file, "_test.go") {
			quoted := filepath.Base(file) + `"`
			if slices.ContainsFunc(declared, func(d declaration) bool { return strings.Contains(d.source, quoted) }) {
				c.mutated[folder] = true
			}
		} else if filepath.Dir(file) == folder {
			// A file that is missing or broken on one side has no declarations there.
			source, _ := git("show", "--end-of-options", commit+":"+file)
			old, _ := parseDeclarations(file, source)
			for _, d := range old {
				before[d.source] = true
			}
			source, _ = os.ReadFile(file)
			now, _ := parseDeclarations(file, source)
			after = append(after, now...)
		}
	}
	var differing []string
	for _, d := range after {
		if !before[d.source] {
			differing = append(differing, d.name)
		}
	}
	changed := findUsers(declared, differing...)
	for _, t := range tests {
		if changed[t.name] {
			c.tests[t] = true
		}
	}
	return nil
}

// chooses reports whether the test runs. A package of another module takes hours, so only its changed
// tests do. A test of mutants that runs chooses among its mutants; see mutate.Run.
func (c *change) chooses(t test) bool {
	if strings.Contains(t.name, "Mutants") {
		return c.mutated[t.folder()] || c.hasChangedTest(t.folder())
	}
	return c.packages[t.folder()] || c.tests[t]
}

func (c *change) hasChangedTest(folder string) bool {
	for t := range c.tests {
		if t.folder() == folder {
			return true
		}
	}
	return false
}

// print writes the list that mutate.Run reads: a line with the path of each changed file, and a line
// "FOLDER/NAME" for each changed test. It warns of packages that no chosen test is sure to reach.
func (c *change) print(out, warnings io.Writer) error {
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	for _, file := range c.files {
		fmt.Fprintln(out, filepath.Join(root, file))
	}
	for t := range c.tests {
		fmt.Fprintln(out, filepath.Join(root, t.folder(), t.name))
	}
	for _, folder := range slices.Sorted(maps.Keys(c.untested)) {
		fmt.Fprintf(warnings, "%s has changed, and has no tests of its own; CONTRIBUTING.md names its shard\n", folder)
	}
	return nil
}

func git(arguments ...string) ([]byte, error) {
	var said bytes.Buffer
	cmd := exec.Command("git", arguments...)
	cmd.Stderr = &said
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%w: %s", err, bytes.TrimSpace(said.Bytes()))
	}
	return out, nil
}
