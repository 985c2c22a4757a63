//go:build integration

package tests

import (
	"fmt"
	"io"
	"net"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sys/unix"

	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// abandon delivers requests together with the end of their connection, as a daemon finds them after
// a pause. It returns when the daemon has closed its side.
func abandon(t *testing.T, address string, frames ...[]byte) {
	t.Helper()
	nc, err := net.Dial("tcp", address)
	must(t, err)
	defer nc.Close()
	raw, err := nc.(*net.TCPConn).SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) {
		must(t, unix.Sendto(int(fd), slices.Concat(frames...), unix.MSG_MORE, nil))
		must(t, unix.Shutdown(int(fd), unix.SHUT_WR))
	}))
	_, _ = io.Copy(io.Discard, nc) // a reset is an end too
}

func TestAbandonedCommitMovesNoOffset(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 1)
	createOrders(t, g.st)
	coordinator, other := g.live[g.coordinator], g.live[g.other]
	phases := []string{registry.StorageDual, registry.StorageTopic}
	for steps := range 3 {
		for _, c := range []struct {
			version int16
			paused  int32
		}{{0, g.other}, {0, g.coordinator}, {2, g.coordinator}} {
			group := fmt.Sprintf("phase%d-version%d-daemon%d", steps, c.version, c.paused)
			t.Run(group, func(t *testing.T) {
				client, current, behind := committer{version: c.version, group: group}, opened(t, coordinator), opened(t, g.live[c.paused])
				client.stores(current, 20)
				for _, phase := range phases[:steps] {
					move(t, g.migrator, group, migrate.Advance, phase)
				}
				late := func(offset int64) {
					abandon(t, g.live[c.paused].Address(), kmsg.NewRequestFormatter(kmsg.FormatterClientID("test")).AppendRequest(nil, client.request(offset), 1))
					committer{version: c.version, group: "opened"}.stores(behind, 0) // it queues behind the late one
				}
				late(10)
				client.stands(current, 20)
				client.stores(opened(t, coordinator), 5)
				late(30)
				client.stands(current, 5)
			})
		}
	}

	owner := zk.Dial(t, coordinator.ZooKeeperAddress())
	owner.MkdirAll("/consumers/g/offsets/t")
	owner.MkdirAll("/consumers/g/owners/t")
	owner.Must(zk.Create(offsetNode(0), "20", zk.Persistent))
	commit := zk.SetData(offsetNode(0), "10", -1).Frame(1)
	abandon(t, other.ZooKeeperAddress(), zk.Session{}.Frame(), commit)
	g.wantOffsets("after a commit in another session", -1, 20)
	owner.Must(zk.Create(ownerNode(0), "a-0", zk.Ephemeral))
	abandon(t, other.ZooKeeperAddress(), owner.Session.Frame(), commit)
	g.wantOffsets("after a commit in the owner's session", -1, 20)
	owner.Must(zk.SetData(offsetNode(0), "21", -1))
}
