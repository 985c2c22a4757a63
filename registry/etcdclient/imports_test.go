package etcdclient

import (
	"os/exec"
	"strings"
	"testing"
)

func TestClientsDoNotLinkTheServer(t *testing.T) {
	t.Parallel()
	list := exec.CommandContext(t.Context(), "go", "list", "-deps", ".", "..", "../../rebalance/consumer", "../../rebalance/membership")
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
