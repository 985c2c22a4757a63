//go:build integration

package tests

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// A relayedDaemon enforces ACLs, and reaches the live etcd through a relay.
type relayedDaemon struct {
	*broker.Daemon
	cfg  broker.Config
	link *relay.Relay
}

func (r *accessRoot) startRelayed(id int32) *relayedDaemon {
	d := &relayedDaemon{cfg: daemonConfig(r.t), link: relay.Start(r.t, relay.Options{To: live.daemon.EtcdEndpoints()[0]})}
	d.cfg.ID, d.cfg.Root, d.cfg.ACLs = id, r.root, access.ModeEnforce
	d.cfg.EtcdListenClient, d.cfg.EtcdListenPeer, d.cfg.Etcd.Endpoints = "", "", []string{d.link.Endpoint}
	d.Daemon = daemontest.Start(r.t, d.cfg)
	return d
}

func (d *relayedDaemon) cutOff(t *testing.T) { d.link.Redirect(daemontest.Address(t)) }

func (d *relayedDaemon) reconnect() { d.link.Redirect(live.daemon.EtcdEndpoints()[0]) }

// endSession does what etcd does to a daemon that stays away.
func (r *accessRoot) endSession(id int32) {
	kv, _, err := registry.GetKey(r.t.Context(), r.store, r.root.Broker(id))
	if err != nil || kv == nil {
		r.t.Fatalf("daemon %d is not registered: %v", id, err)
	}
	if err := r.store.Revoke(r.t.Context(), kv.Lease); err != nil {
		r.t.Fatal(err)
	}
}

func (r *accessRoot) addSuperProfile(name string) {
	r.put("/coordination/access/users/"+name, `{"version":1,"super":true,"profile":{"id":"A","issued":"2020-01-01T00:00:00Z","expires":"2999-01-01T00:00:00Z"}}`)
}

func TestRevocationNamesADaemonThatIsCutOff(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	r.startRelayed(1)
	second := r.startRelayed(2)
	r.stdin = "pencil"
	r.addSuperProfile("ann")
	for _, name := range []string{"ex", "bob"} {
		r.expect(0, "users create "+name+" --super --password-file -", "!daemon")
	}
	r.expect(0, "users alter bob --network 10.1.0.0/16,10.2.0.0/16")
	r.expect(0, "acls create --user bob --operation read -t orders -t ledger")
	key := r.table().Key()

	second.cutOff(t)
	r.expect(1, "users delete ex --wait 4s", "deleted user ex", "daemon 2 has not confirmed", "!daemon 1")
	r.endSession(2)
	revocations := []string{
		"users delete ex", "users alter bob --password-file -", "users alter bob --network 10.1.0.0/16", "users alter bob --no-super",
		"acls create --deny --user bob --operation read -t secret", "acls delete --user bob --operation read -t orders",
		"acls delete --all -t ledger", "profiles revoke ann",
	}
	for _, line := range revocations {
		r.expect(1, line+" --wait 1ms", "daemon 2 has no session with etcd")
		r.expect(0, line+" --wait 0", "!daemon 2")
	}
	r.expect(1, "registry rotate-key --wait 1ms", "daemon 2 has no session", "is not replaced")
	for _, line := range []string{"users create eve", "users alter eve --password-file -", "acls create --user eve --operation read -t orders", "acls delete --all --deny --user bob"} {
		r.expect(0, line, "daemon 2 has no session with etcd")
	}
	if !key.Equal(r.table().Key()) {
		t.Error("the cluster key was replaced while a daemon would show it to the revoked profile")
	}
	r.expect(1, "doctor --settle 1ms", "cluster-key-exposed")

	second.reconnect()
	r.expect(0, "profiles revoke ann --wait 1m", "already revoked", "replaced the cluster key")
	if key.Equal(r.table().Key()) {
		t.Error("the repeat has not replaced the cluster key")
	}
	for _, line := range revocations {
		r.expect(0, line, "!daemon 2", "!cluster key")
	}
	r.expect(1, "users delete xe", `no user "xe"`)
	r.expect(1, "profiles revoke nan", "no profile nan")
	r.expect(1, "acls delete --all -t legder", "no ACL matches")
	r.expect(2, "users delete bob --wait -1s", "want 0 or more")
	r.expect(0, "users describe bob")
}

func TestRevocationPassesOverDaemonsThatDoNotRun(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	stopped, unheard := r.startRelayed(1), r.startRelayed(2)
	r.put("/cluster/daemons/3", `{"version":1,"host":"127.0.0.1","port":1}`)
	r.expect(0, "users create ex", "!daemon 3")
	unheard.cutOff(t)
	r.endSession(2)
	for _, d := range []*relayedDaemon{stopped, unheard} {
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
	}
	r.expect(0, "users delete ex", "!daemon 1", "!daemon 2", "!daemon 3")
}

func TestDeletedUserLeavesOnlyItsDenies(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	for _, name := range []string{"ex", "CN=carol", "broken"} {
		r.expect(0, "users create "+name)
		r.expect(0, "acls create --operation read -t orders --user "+name)
	}
	r.expect(0, "acls create --operation read -t orders --user CN=audit")
	r.expect(0, "acls create --deny --operation read -t secret --user ex")
	r.put("/coordination/access/users/broken", "{")

	r.expect(0, "users delete ex", "deleted: allow User:ex read on topic orders", "kept 1 ACL")
	r.expect(0, "users delete broken", "deleted: allow User:broken")
	r.expect(0, "users delete CN=carol --keep-acls", "kept 1 ACL")
	r.expect(0, "users delete CN=carol", "already deleted")
	r.expect(1, "users delete CN=audit", "but the name has 1 ACL")
	r.expect(0, "acls list", "User:CN=carol", "User:CN=audit", "secret", "!User:broken")

	// Scripts that were written when a user's ACLs stayed delete them next.
	r.expect(0, "acls delete --user broken --all", "already deleted")
	r.expect(0, "acls delete --user ex --operation read -t orders", "already deleted")
	r.expect(0, "users create ex")
	r.expect(1, "acls check --user ex --operation read -t orders")
}

// loseEtcd stops the node, and takes its etcd data away.
func (n *initialized) loseEtcd(t *testing.T) {
	n.stop()
	if err := os.RemoveAll(n.folder + "/data/etcd"); err != nil {
		t.Fatal(err)
	}
}

func (n *initialized) recoverFrom(t *testing.T, backup string, flags ...string) (status int, output string) {
	status, stdout, stderr := call(t, append([]string{"recover", "--wait", "0", "--config", n.folder + "/muster.conf", "--backup", backup}, flags...)...)
	return status, stdout + stderr
}

func TestRecoveryKeepsTheRevocationsSinceItsBackup(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	backup, file := n.dir+"/backup", n.folder+"/data/access.json"
	n.addWorker(t, "crawler", "crawl", "orders")
	for _, line := range []string{
		"users create ex --password-file -", "acls create --user ex --operation read -t orders", "registry backup " + backup,
		"users delete ex", "profiles revoke crawler", "acls create --deny --user crawler --operation read -t secret",
	} {
		mustCall(t, 0, line+n.admin)
	}
	n.loseEtcd(t)
	if info, err := os.Stat(file); err != nil || info.Mode() != 0o600 {
		t.Errorf("the node's copy: %v, %v", info, err)
	}
	_, out := n.recoverFrom(t, backup)
	says(t, out, "are those of "+file, "muster users confirm")
	n.start(t)
	mustCall(t, 1, "users describe ex"+n.admin, `no user "ex"; see`)
	mustCall(t, 1, "topics list"+n.as("crawler"), "has been revoked")
	mustCall(t, 0, "acls list"+n.admin, "secret")
	mustCall(t, 1, "status --settle 1ms"+n.admin, "access-unconfirmed", "muster users confirm")
	mustCall(t, 1, "users confirm"+n.viewer, "a viewer may only read")
	mustCall(t, 0, "users confirm"+n.admin, "confirmed 1 user and 3 ACLs")
	mustCall(t, 0, "users confirm"+n.admin, "no restore waits")
	mustCall(t, 0, "status --settle 1ms --wait 1m"+n.admin)

	n.loseEtcd(t)
	write(t, file, `{"version":1,"clus`)
	if status, out := n.recoverFrom(t, backup); status != 1 || !strings.Contains(out, "--access-from-backup") {
		t.Errorf("with a damaged copy: status %d: %s", status, out)
	}
	_, out = n.recoverFrom(t, backup, "--access-from-backup")
	says(t, out, "recovered", "muster users confirm")
	n.start(t)
	mustCall(t, 0, "acls check --user ex --operation read -t orders"+n.admin)
	mustCall(t, 1, "status --settle 1ms"+n.admin, "access-unconfirmed")
}

func TestRestoreTakesTheCopyThatAnEmptiedRegistryHasLeft(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	d, stale := r.startRelayed(1), r.startRelayed(2)
	r.expect(0, "users create ex")
	r.expect(0, "users create bob")
	backup := filepath.Join(t.TempDir(), "backup")
	r.expect(0, "registry backup "+backup)
	r.expect(0, "users create eve")
	if err := stale.Close(); err != nil {
		t.Fatal(err)
	}
	r.put("/coordination/access/of-a-later-release", "kept")
	r.expect(0, "users delete eve")
	r.expect(0, "users delete ex")

	if _, err := r.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{{Kind: registry.OpDelete, Key: r.root.Prefix(), Prefix: true}}}); err != nil {
		t.Fatal(err)
	}
	wait.Until(t, "the daemon notices the loss", func() bool { return len(d.Failed()) > 0 })
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	r.expect(1, "registry restore --wait 0 --data-dir "+d.cfg.DataDir+"/nosuch "+backup, "no such file")
	r.expect(0, "registry restore --wait 0 --data-dir "+d.cfg.DataDir+" "+backup, "are those of", "muster users confirm")
	daemontest.Start(t, stale.cfg)
	r.expect(0, "users list", "bob", "!ex ", "!eve")
	if got := r.value("/coordination/access/of-a-later-release"); got != "kept" {
		t.Errorf("a record of an unknown kind is %q", got)
	}
	r.expect(1, "status --settle 1ms", "access-unconfirmed")
	if before, err := os.ReadFile(stale.cfg.DataDir + "/access.json.before"); err != nil || !strings.Contains(string(before), "users/eve") {
		t.Errorf("the returning node has not kept its former copy: %s, %v", before, err)
	}
}

func TestRedirectedBackupIsForItsOwnerAlone(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	r.expect(0, "topics create orders --no-log")
	for _, mode := range []os.FileMode{0o644, 0o640, 0o660} {
		file, err := os.Create(t.TempDir() + "/backup")
		if err != nil || file.Chmod(mode) != nil {
			t.Fatal("no file for the backup:", err)
		}
		var stderr locked.Buffer
		app.Run(t.Context(), []string{"muster", "registry", "backup", "--registry-root", string(r.root), "--etcd-endpoints", live.daemon.EtcdEndpoints()[0]}, nil, file, &stderr)
		if info, err := file.Stat(); err != nil || info.Mode() != 0o600 || info.Size() == 0 {
			t.Errorf("from mode %v: %v, %v, %s", mode, info.Mode(), err, &stderr)
		}
		file.Close()
	}
}

func TestRenewalThatEndsAProfileSoonerIsARevocation(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	n.addWorker(t, "crawler", "crawl", "orders")
	// This daemon has no session, and something listens at its address.
	admin := n.open(t, "admin")
	plant(t, admin, "/cluster/daemons/2", `{"version":1,"confirms_access":true,"host":"127.0.0.1","port":`+strings.TrimPrefix(n.kafka, "127.0.0.1:")+"}", 0)
	plant(t, admin, "/coordination/access-progress/daemons/2", `{"version":1}`, 0)
	mustCall(t, 0, "profiles renew crawler --dir "+n.dir, "daemon 2 has no session")
	for range 2 {
		mustCall(t, 1, "profiles renew crawler --valid-for 1h --wait 1ms --dir "+n.dir, "daemon 2 has no session")
	}
	mustCall(t, 0, "brokers forget 2"+n.admin)
	mustCall(t, 0, "profiles renew crawler --valid-for 1h --dir "+n.dir)
}
