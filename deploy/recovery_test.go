//go:build linux

package deploy

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

const recoveryPage = "docs/guides/recover.md"

// afterRecovery requires three brokers, and that the consumer's tokens have not gone back.
const afterRecovery = `
until [ $(./muster brokers list -o json | grep -c '"broker"') -eq 3 ]; do sleep 0.2; done
kill $shop && wait $shop
grep -o 'msg=registered .* rev=[0-9]*' shop.log | sed 's/.*=//' | sort -c -n -u
crash 1 2 3
`

// TestRecoveryPage runs each chapter on a cluster of its own.
func TestRecoveryPage(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(in.Repo, recoveryPage))
	if err != nil {
		t.Fatal(err)
	}
	chapters, err := readPage(string(text))
	if err != nil {
		t.Fatalf("%s: %v", recoveryPage, err)
	}
	chapters = slices.DeleteFunc(chapters, func(c *chapter) bool { return len(c.blocks) == 0 })
	const short = "Most nodes have lost their disks"
	if !slices.ContainsFunc(chapters, func(c *chapter) bool { return c.title == short }) {
		t.Fatalf("%s has no commands under %q", recoveryPage, short)
	}
	for _, c := range chapters[1:] {
		t.Run(c.title, func(t *testing.T) {
			if c.title != short {
				soakOnly(t, "builds a cluster and grows it again")
				need(t, "etcdctl")
			}
			need(t, "ip", "kcat", "curl")
			dir := t.TempDir()
			if err := os.Symlink(filepath.Join(in.Bin, "muster"), filepath.Join(dir, "muster")); err != nil {
				t.Fatal(err)
			}
			whole := chapter{blocks: slices.Concat(chapters[0].blocks, c.blocks, []*block{{info: "run", text: afterRecovery}})}
			for _, b := range whole.blocks {
				b.file = recoveryPage
			}
			whole.run(t, dir, in.Bin)
		})
	}
}
