package etcdclient

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/inputs"
)

func TestClientsDoNotLinkTheServer(t *testing.T) {
	t.Parallel()
	clients := []string{".", "..", "../../rebalance/consumer", "../../rebalance/membership"}
	inputs.Packages(t, clients...)
	list := exec.CommandContext(t.Context(), "go", append([]string{"list", "-deps"}, clients...)...)
	out, err := list.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "go.etcd.io/etcd/client/v3\n") {
		t.Fatalf("go list: %v\n%s", err, out)
	}
	for path := range strings.Lines(string(out)) {
		for _, server := range []string{"go.etcd.io/etcd/server/", "go.etcd.io/raft", "go.etcd.io/bbolt"} {
			if strings.HasPrefix(path, server) {
				t.Errorf("a client package depends on %s", path)
			}
		}
	}
}
