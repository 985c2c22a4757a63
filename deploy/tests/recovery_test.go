//go:build linux

package deploy

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// afterRecovery requires three brokers, and that the consumer's tokens have not gone back.
const afterRecovery = `
until [ $(./muster brokers list -o json | grep -c '"broker"') -eq 3 ]; do sleep 0.2; done
kill $shop && wait $shop
grep -o 'msg=registered .* rev=[0-9]*' shop.log | sed 's/.*=//' | sort -c -n -u
crash 1 2 3
`

// TestRecoveryPage runs each chapter on a cluster of its own. TestDeploymentGuide runs the one that needs systemd.
func TestRecoveryPage(t *testing.T) {
	chapters := slices.DeleteFunc(onPage(t, recoveryPage), func(c *chapter) bool { return c.title == underSystemd })
	steps := onPage(t, stepsFile)
	chapters = append(chapters, titled(t, steps, "One node has lost its disk"))
	short := titled(t, chapters, "Most nodes have lost their disks")
	for _, c := range chapters {
		t.Run(c.title, func(t *testing.T) {
			if c != short {
				soakOnly(t, "builds a cluster and grows it again")
				need(t, "etcdctl")
			}
			need(t, "ip", "kcat", "curl")
			dir := t.TempDir()
			if err := os.Symlink(filepath.Join(in.Bin, "muster"), filepath.Join(dir, "muster")); err != nil {
				t.Fatal(err)
			}
			whole := chapter{blocks: slices.Concat(titled(t, steps, localCluster).blocks, c.blocks, []*block{{file: "afterRecovery", info: "run", text: afterRecovery}})}
			whole.run(t, dir, in.Bin)
		})
	}
}
