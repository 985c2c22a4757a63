package registry_test

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/muster-io/muster/registry"
)

// A key that KeyBranch does not know would be missing from the backups.
func TestEachKeyInTheSourceIsOwn(t *testing.T) {
	literal := regexp.MustCompile(`"(/(?:admin|brokers|cluster|config|coordination|producer_ids|zookeeper)/\w+)|(Coordination)\(\) ?\+ ?"(\w+)`)
	withoutKey := map[string]bool{"/config/changes": true, "/zookeeper/quota": true} // the ZooKeeper port only shows them
	module, seen := os.DirFS(".."), 0
	for _, dir := range []string{"broker", "cmd", "internal", "offsets", "rebalance", "registry"} {
		err := fs.WalkDir(module, dir, func(file string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go") {
				return err
			}
			source, err := fs.ReadFile(module, file)
			for _, m := range literal.FindAllStringSubmatch(string(source), -1) {
				path := m[1]
				if m[2] != "" {
					path = "/coordination/" + m[3]
				}
				if _, own := registry.KeyBranch(path); !own && !withoutKey[path] {
					t.Errorf("%s names %s; add it to ownNames", file, path)
				}
				seen++
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if seen == 0 {
		t.Error("the search has found no key")
	}
}
