package layers

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

// The tag hides a file from the README's go test ./..., so neither the core's tests nor the product may have it.
func TestOnlySlowTestsHaveTheTagIntegration(t *testing.T) {
	tag := regexp.MustCompile(`(?m)^//go:build .*\bintegration\b`)
	slow := regexp.MustCompile(`^(broker(/internal/api|/tests|/tests/upstream)?|cmd/muster/tests|internal/testkit/(inputs|shards))/[^/]*_test\.go$`)
	repo, tagged := os.DirFS(root), 0
	err := fs.WalkDir(repo, ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err == nil && entry.IsDir() && file != "." && strings.HasPrefix(entry.Name(), "."):
			return fs.SkipDir
		case err != nil || !strings.HasSuffix(file, ".go"):
			return err
		}
		source, err := fs.ReadFile(repo, file)
		if tag.Match(source) {
			tagged++
			if !slow.MatchString(file) {
				t.Errorf("%s has the tag integration, which is only for %s", file, slow)
			}
		}
		return err
	})
	if err != nil || tagged == 0 {
		t.Fatalf("the search has found %d files with the tag: %v", tagged, err)
	}
}
