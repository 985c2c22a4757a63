//go:build linux

package deploy

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
)

const (
	// beforeRetiring gives every daemon partitions of __consumer_offsets, and a group an offset there.
	beforeRetiring = `
kcat -q -m 30 -b 127.0.0.1:9091 -G readers -X auto.offset.reset=earliest -c 1 orders
`
	// afterRetiring requires that clients hear nothing of the node, and that groups still work.
	afterRetiring = `
until kcat -L -m 30 -b 127.0.0.1:9091 >metadata && ! grep -E 'broker 3|leader (3|-1)|replicas: 3' metadata; do sleep 0.2; done
./muster topics create later
echo later | ./muster produce later
kcat -q -m 30 -b 127.0.0.1:9091 -G readers -X auto.offset.reset=earliest -c 1 later | grep later
crash 1 2
`
)

func TestRetirementPage(t *testing.T) {
	soakOnly(t, "builds two clusters and shrinks them")
	need(t, "ip", "kcat", "curl", "etcdctl")
	page := titled(t, onPage(t, operatePage), "Retire a node")
	script := func(text string) []*block { return []*block{{file: "retire_test.go", info: "run", text: text}} }
	follow := func(t *testing.T, settings string, chapters ...*chapter) {
		dir := t.TempDir()
		if err := os.Symlink(filepath.Join(in.Bin, "muster"), filepath.Join(dir, "muster")); err != nil {
			t.Fatal(err)
		}
		whole := chapter{blocks: slices.Concat(script(settings), titled(t, onPage(t, stepsFile), localCluster).blocks, script(beforeRetiring))}
		for _, c := range chapters {
			whole.blocks = append(whole.blocks, c.blocks...)
		}
		whole.blocks = append(whole.blocks, script(afterRetiring)...)
		whole.run(t, dir, in.Bin)
	}
	t.Run("own logs", func(t *testing.T) { follow(t, "", page) })
	t.Run("in front of Kafka", func(t *testing.T) {
		kafka, err := kfake.NewCluster(kfake.Ports(19092))
		if err != nil {
			t.Fatal(err)
		}
		defer kafka.Close()
		// The doctor would have a notice about a group whose offsets Kafka does not see.
		endGroup := &chapter{blocks: script("kill $shop && wait $shop\n./muster groups delete shop\n")}
		follow(t, "export MUSTER_KAFKA=127.0.0.1:19092\n", page.section(t, "Leave etcd"), endGroup, page.section(t, "Forget the broker"))
	})
}
