package tests

import (
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
)

func (n *initialized) reinstall(t *testing.T) {
	n.stop()
	n.install(t)
	n.start(t)
}

func certificatesIn(t *testing.T, file string) []*x509.Certificate {
	t.Helper()
	_, list, err := pemfile.Authorities("", file)
	if err != nil {
		t.Fatal(err)
	}
	return list
}

// removeFiles deletes the files of a directory that match a pattern, and requires some.
func removeFiles(t *testing.T, dir, pattern string) {
	t.Helper()
	names, _ := filepath.Glob(filepath.Join(dir, pattern))
	if len(names) == 0 {
		t.Fatalf("%s has no %s", dir, pattern)
	}
	for _, name := range names {
		if err := os.RemoveAll(name); err != nil {
			t.Fatal(err)
		}
	}
}

// copyOfProfile returns a copy that is in no cluster's directory.
func copyOfProfile(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	name := filepath.Join(t.TempDir(), filepath.Base(file))
	write(t, name, string(text))
	return name
}

func TestRenewalWorksAtEachStageOfARotation(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	rotate, status := "cluster rotate-ca --cut-off --dir "+n.dir, "status --settle 1ms"+n.admin
	mustCall(t, 0, rotate+" --status", "no rotation")
	for stage := 1; stage <= 4; stage++ {
		at := fmt.Sprint("stage ", stage, " of 5")
		mustCall(t, 0, rotate, at)
		mustCall(t, 0, rotate+" --status", at)
		mustCall(t, 0, "cluster renew --dir "+n.dir, "needs no restart", "go on with muster cluster rotate-ca")
		spare := fmt.Sprint("spare", stage)
		n.addSpare(t, spare)
		// The daemon still has the files of the stage before.
		mustCall(t, 1, status, "rotation-unfinished", at)
		mustCall(t, 0, "topics list"+n.viewer)
		for _, host := range []string{"127.0.0.1", spare} {
			if _, err := pemfile.Issuer(certificatesIn(t, n.dir+"/"+host+"/node.pem"), certificatesIn(t, n.folder+"/ca.pem"), x509.ExtKeyUsageServerAuth); err != nil {
				t.Errorf("%s: the running daemon would refuse the certificate of %s: %v", at, host, err)
			}
		}
		n.removeSpare(t, spare)
		n.reinstall(t)
		otherWay := "after its fifth run"
		if stage == 1 {
			otherWay = "rotate-ca --abandon --dir " + n.dir
		}
		mustCall(t, 1, rotate+" --again", at, "go on with muster cluster rotate-ca --dir "+n.dir, otherWay)
	}
	mustCall(t, 1, status, "rotation-unfinished")
	mustCall(t, 0, rotate, "stage 5 of 5")
	mustCall(t, 0, status, " 0 findings")

	// A restore can bring the record back.
	plant(t, n.open(t, "admin"), daemons.RotationKey(""), "{", 0)
	mustCall(t, 1, status, "rotation-unfinished")
	before := filesBelow(t, n.dir)
	mustCall(t, 1, rotate, "nothing is left to do", "--again")
	mustCall(t, 0, status, " 0 findings")
	for name, text := range filesBelow(t, n.dir) {
		if text != before[name] || strings.Contains(name, "former") {
			t.Errorf("%s has changed, or is left over", name)
		}
	}

	mustCall(t, 0, rotate+" --again", "stage 1 of 5", "one at a time")
	n.reinstall(t)
	mustCall(t, 0, rotate+" --abandon", "is abandoned")
	mustCall(t, 1, status, "old-ca-trusted", "if it was abandoned, install each node's folder")
	n.reinstall(t)
	mustCall(t, 0, status, " 0 findings")
	for name, text := range filesBelow(t, n.dir) {
		if text != before[name] && name != "cluster.json" {
			t.Errorf("%s is not what it was before the abandoned rotation", name)
		}
	}
	mustCall(t, 0, rotate, "stage 1 of 5")
}

func TestExpiryWithoutTheKeysLeavesAWay(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	renew := "cluster renew --dir " + n.dir
	mustCall(t, 1, renew+" --new-ca", "leave out --new-ca")
	mustCall(t, 0, renew+" --valid-for 1s")
	awaitCall(t, "topics list"+n.admin, "expired at")
	mustCall(t, 1, "cluster rotate-ca --dir "+n.dir, "renew it with: muster "+renew)
	mustCall(t, 1, "cluster rotate-ca --dir "+n.dir+" --profile "+copyOfProfile(t, n.dir+"/admin.profile"), "renew it with: muster "+renew)

	removeFiles(t, n.dir, "*ca-key.pem")
	keys := func() (list []string) {
		for _, name := range []string{"admin.profile", "viewer.profile", "127.0.0.1/node.pem"} {
			list = append(list, pemfile.Fingerprint(certificatesIn(t, n.dir+"/"+name)[0]))
		}
		return list
	}
	stolen := keys()
	mustCall(t, 1, renew, "muster cluster renew --new-ca --dir "+n.dir)
	mustCall(t, 0, renew+" --new-ca", "restart all daemons", "go on with muster cluster rotate-ca")
	mustCall(t, 0, "cluster rotate-ca --status --dir "+n.dir, "restart all daemons at once")
	if slices.ContainsFunc(keys(), func(key string) bool { return slices.Contains(stolen, key) }) {
		t.Error("the new CA has signed an old key")
	}
	n.reinstall(t)
	mustCall(t, 1, "cluster rotate-ca --abandon --dir "+n.dir, "must be finished")
	mustCall(t, 0, "cluster add spare1 --dir "+n.dir, "start it only after stage 2")
	n.removeSpare(t, "spare1")
	mustCall(t, 0, "cluster rotate-ca --dir "+n.dir, "stage 2 of 5")
	mustCall(t, 0, "cluster add spare2 --dir "+n.dir, "start it only when everybody has")
	n.removeSpare(t, "spare2")

	removeFiles(t, n.dir, "ca-key.pem")
	mustCall(t, 1, "cluster rotate-ca --cut-off --dir "+n.dir, "muster cluster rotate-ca --again --dir "+n.dir)
	mustCall(t, 0, "cluster rotate-ca --cut-off --again --dir "+n.dir, "stage 1 of 5")
}

func TestRemovedNodeGetsItsIDBack(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	dir := " --dir " + n.dir
	n.addSpare(t, "node2")
	plant(t, n.open(t, "admin"), "/brokers/topics/orders", `{"version":1,"partitions":{"0":[2]}}`, 0)
	wait.For(t, func() string {
		out := mustCall(t, 0, "brokers list"+n.admin)
		return unless(strings.Contains(out, "down"), out)
	})
	n.removeSpare(t, "node2", "daemon 2 has 1 partition", "muster cluster add HOST --replace muster-2"+dir)
	mustCall(t, 0, "cluster add other --replace node2"+dir, "for daemon 2")
	mustCall(t, 1, "cluster add third --replace node2"+dir, "has no node")
	n.removeSpare(t, "other")
	mustCall(t, 0, "cluster add other"+dir, "for daemon 3", "that host had daemon 2", "--replace muster-2")
	mustCall(t, 1, "cluster add node9 --replace muster-4"+dir, "has no node")
	mustCall(t, 0, "cluster add node2 --replace muster-2"+dir, "for daemon 2")

	// Neither of two lost folders waits for the other.
	removeFiles(t, n.dir, "[no]*[2r]")
	mustCall(t, 1, "cluster renew"+dir, "muster cluster add other --replace other"+dir)
	mustCall(t, 0, "cluster add other --replace other"+dir, "for daemon 3")
	mustCall(t, 0, "cluster add node2 --replace node2"+dir, "for daemon 2")

	// Nor does the loss of the directory cost the id of a node that is lost too.
	removeFiles(t, n.dir, "other")
	removeFiles(t, n.dir, "*.json")
	mustCall(t, 0, "cluster renew"+dir, "2 nodes")
	mustCall(t, 0, "cluster add other --replace muster-3"+dir, "for daemon 3")
}

// The manual advises to keep a retired node's partitions on such a daemon.
func TestDaemonWithoutAMemberHoldsUpNoRotation(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	keepRunning(t, new(locked.Buffer), "ready broker=", "server", "--broker-id", "2", "--data-dir", t.TempDir(), "--listen", daemontest.Address(t),
		"--session-timeout", "60s", "--acls", "enforce", "--etcd-external", "https://"+n.client,
		"--etcd-cacert", n.folder+"/ca.pem", "--etcd-cert", n.folder+"/node.pem", "--etcd-key", n.folder+"/node-key.pem")
	mustCall(t, 0, "cluster rotate-ca --dir "+n.dir, "stage 1 of 5", "daemon 2 has no member of etcd")
}

// addSpare adds a node that never starts.
func (n *initialized) addSpare(t *testing.T, host string) {
	t.Helper()
	mustCall(t, 0, "cluster add "+host+" --dir "+n.dir)
	n.restorePorts(t)
}

func (n *initialized) removeSpare(t *testing.T, host string, says ...string) {
	t.Helper()
	n.restorePorts(t)
	mustCall(t, 0, "cluster remove "+host+" --dir "+n.dir, says...)
	n.restorePorts(t)
}

// restorePorts follows a command that has listed the nodes with the usual ports. It leaves only this
// node in the profiles, so that no command dials another.
func (n *initialized) restorePorts(t *testing.T) {
	for name, text := range filesBelow(t, n.dir) {
		text = endpointsLine.ReplaceAllString(text, "etcd-endpoints=https://"+n.client)
		write(t, filepath.Join(n.dir, name), strings.ReplaceAll(text, "127.0.0.1:2380", n.peer))
	}
}

var endpointsLine = regexp.MustCompile(`etcd-endpoints=\S+`)
