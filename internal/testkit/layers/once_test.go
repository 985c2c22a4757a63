package layers

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestWrittenOnce keeps what every feature needs in its one place.
func TestWrittenOnce(t *testing.T) {
	rules := []struct{ text, place *regexp.Regexp }{
		{regexp.MustCompile(`kgo\.NewClient\(`), regexp.MustCompile(`^(internal/kafka/client|cmd/muster/internal/demo)/`)},
		// A Dialer without the registry has no rights. These files have no Store, or dial Kafka.
		{regexp.MustCompile(`(client|groupapi)\.Dialer\{\}|var \w+ \w*(client|groupapi)\.Dialer|migrate\.NewCoordinator\(`),
			regexp.MustCompile(`^(offsets/migrate/client|cmd/muster/internal/(settings/logins|demo/.*))\.go$`)},
		// The text of another project's error belongs in internal/base/libtext, which names it, so no place compares it directly.
		{regexp.MustCompile(`strings\.\w+\(\w+\.Error\(\), "[^"\\]{4,}"|\.Error\(\) [=!]= "[^"]|Op [=!]= "remote`), nil},
		{regexp.MustCompile(`"__consumer_offsets"`), regexp.MustCompile(`^registry/topics\.go$`)},
		{regexp.MustCompile(`"muster-(daemon|migrate|offsets)"`), regexp.MustCompile(`^internal/kafka/private/`)},
	}
	found := make([]bool, len(rules))
	repo := os.DirFS(root)
	skipped := regexp.MustCompile(`^(\..+|bench|conformance|deploy|internal/testkit|.*test|.*/testdata)$`)
	err := fs.WalkDir(repo, ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err == nil && entry.IsDir() && skipped.MatchString(file):
			return fs.SkipDir
		case err != nil || !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go"):
			return err
		}
		source, err := fs.ReadFile(repo, file)
		for i, r := range rules {
			if text := r.text.Find(source); text != nil && (r.place == nil || !r.place.MatchString(file)) {
				t.Errorf("%s has %s, which is allowed only in %v", file, text, r.place)
			} else if text != nil {
				found[i] = true
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for i, r := range rules {
		if !found[i] && r.place != nil {
			t.Errorf("%s has no %s", r.place, r.text)
		}
	}
}
