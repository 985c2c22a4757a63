package etcd

import (
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"

	"github.com/muster-io/muster/internal/testkit/locked"
)

func TestMemberFileAfterPowerLoss(t *testing.T) {
	t.Parallel()
	o := freePorts(t, t.TempDir())
	restart := func() os.FileInfo {
		t.Helper()
		server, err := StartServer(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		server.Close()
		info, err := os.Stat(memberFile(o.Dir))
		if err != nil {
			t.Fatal(err)
		}
		return info
	}
	if first, second := restart(), restart(); !os.SameFile(first, second) {
		t.Error("a start replaced the unchanged file, which fails on a full disk")
	}
	for _, unsynced := range []string{"", strings.Repeat("\x00", 43)} {
		if err := os.WriteFile(memberFile(o.Dir), []byte(unsynced), 0o600); err != nil {
			t.Fatal(err)
		}
		restart()
		if data, _ := os.ReadFile(memberFile(o.Dir)); !strings.Contains(string(data), `"name":"test"`) {
			t.Errorf("after a start on %q the file holds %q", unsynced, data)
		}
	}
}

func TestLogOfALoneMember(t *testing.T) {
	t.Parallel()
	var log locked.Buffer
	o := freePorts(t, t.TempDir())
	o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	server, err := StartServer(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	ctx := within(t, longEnough)
	second := membership.NewMemberAsLearner("second", types.MustNewURLs([]string{freePorts(t, "").ListenPeer}), "", nil)
	if _, err := server.etcd.Server.AddMember(ctx, *second); err != nil {
		t.Fatal(err)
	}
	for !strings.Contains(log.String(), "restart this daemon with --etcd-initial-cluster") {
		if ctx.Err() != nil {
			t.Fatalf("no advice after the cluster grew; log:\n%s", log.String())
		}
		time.Sleep(10 * time.Millisecond)
	}
	if strings.Contains(log.String(), "ERROR") {
		t.Errorf("the first start logged an error:\n%s", log.String())
	}
}

func TestClusterKeepsEntriesForLaggingMembers(t *testing.T) {
	o := freePorts(t, "")
	o.InitialCluster = "test=" + o.ListenPeer + ",b=" + freePorts(t, "").ListenPeer
	cfg, err := serverConfig(o)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := cfg.SnapshotCatchUpEntries, etcdserver.DefaultSnapshotCatchUpEntries; got < want {
		t.Errorf("%d entries are kept, want at least etcd's %d", got, want)
	}
}
