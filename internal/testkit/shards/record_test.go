package main

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestRecordBeginsWithTheShardThatHasWaitedLongest(t *testing.T) {
	path := filepath.Join(t.TempDir(), "record")
	want := func(rows string) {
		t.Helper()
		var out strings.Builder
		err := printRecord(&out, path, []string{"a", "b", "c"})
		if got := strings.Join(strings.Fields(out.String()), " "); err != nil || got != recordColumns+" "+rows {
			t.Errorf("got %q and %v, want the rows %q", got, err, rows)
		}
	}
	want("a never - - - - - b never - - - - - c never - - - - -")
	writeFiles(t, map[string]string{path: `a 2027-01-01T10:00Z 1111 7 1 passed 60
gone 2027-01-01T11:00Z 1111 7 1 passed 60
b 2027-01-01T12:00Z 1111 7 1 passed 60
a 2027-01-01T09:00Z 2222 8 4 FAILED 61
c 2027-01-01T13:00Z 22`})
	want("c never - - - - - b 2027-01-01T12:00Z 1111 7 1 passed 60 a 2027-01-01T09:00Z 2222 8 4 FAILED 61")
}

// commit commits the working tree, and returns the commit's short name.
func commit(t *testing.T) string {
	t.Helper()
	var out []byte
	for _, command := range []string{"add .", "-c user.name=test -c user.email=test@example.com commit --allow-empty -m next", "rev-parse --short=8 HEAD"} {
		var err error
		if out, err = git(strings.Fields(command)...); err != nil {
			t.Fatal(err)
		}
	}
	return strings.TrimSpace(string(out))
}

func TestOnlyACleanPassOnADescendantSettlesAShard(t *testing.T) {
	enterRepository(t)
	before, release, after := commit(t), commit(t), commit(t)
	if _, err := git("checkout", before); err != nil {
		t.Fatal(err)
	}
	writeFiles(t, map[string]string{"beside": ""})
	commits := strings.NewReplacer("before", before, "release", release, "after", after, "beside", commit(t))
	path := filepath.Join(t.TempDir(), "record")
	for runs, owed := range map[string]bool{
		"":                                        true,
		"release passed":                          false,
		"after passed":                            false,
		"before passed":                           true,
		"beside passed":                           true,
		"release-dirty passed":                    true,
		"unknown passed":                          true,
		"--help passed":                           true,
		"release not-run":                         true,
		"release FAILED":                          true,
		"release FAILED,after passed":             false,
		"release FAILED,after-dirty passed":       true,
		"release passed,after FAILED":             true,
		"release passed,before-dirty FAILED":      true,
		"release passed,before passed":            false,
		"release passed,after not-run":            false,
		"after passed,after FAILED,before passed": true,
	} {
		record := "other 2027-01-01T10:00Z " + release + " 7 1 passed 60\n"
		for run := range strings.SplitSeq(commits.Replace(runs), ",") {
			on, verdict, _ := strings.Cut(run, " ")
			record += "a 2027-01-01T10:00Z " + on + " 7 1 " + verdict + " 60\n"
		}
		writeFiles(t, map[string]string{path: record})
		var out strings.Builder
		if err := printOwed(&out, path, release, 1, []string{"a"}); err != nil || strings.HasPrefix(out.String(), "a ") != owed {
			t.Errorf("after %q: got %q and %v, want owed to be %t", runs, &out, err, owed)
		}
	}

	writeFiles(t, map[string]string{path: commits.Replace("short - release 7 1 passed 60\nlong - release 7 1 passed 600\nenough - release 7 4 passed 60\n")})
	var out strings.Builder
	err := printOwed(&out, path, release, 4, []string{"short", "enough", "long", "new"})
	if want := regexp.MustCompile(`^new .*\nlong .*HOURS=1\nshort .*\n$`); err != nil || !want.MatchString(out.String()) {
		t.Errorf("with four hours: got %q and %v, want %q", &out, err, want)
	}
	if err := printOwed(&out, path, "nosuch", 1, nil); err == nil {
		t.Error("an unknown commit is owed nothing")
	}
}
