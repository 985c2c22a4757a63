//go:build linux

package deploy

import (
	"net/netip"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// A remoteNode runs one daemon at a time in a network namespace, so that the tests' host is a stranger to it.
type remoteNode struct {
	t                 *testing.T
	ns, address, data string
}

func newRemoteNode(t *testing.T, network string) *remoteNode {
	n := newNetwork(t, netip.MustParsePrefix(network))
	return &remoteNode{t: t, ns: n.attach(n.address(11)), address: n.address(11), data: t.TempDir()}
}

// muster returns a command line on the node. HOST stands for the node's address.
func (n *remoteNode) muster(words string) []string {
	return append([]string{"ip", "netns", "exec", n.ns, filepath.Join(in.Bin, "muster")}, strings.Fields(strings.ReplaceAll(words, "HOST", n.address))...)
}

// launch returns when the daemon is ready, has ended, or has logged that its start waits.
func (n *remoteNode) launch(flags string) *process {
	n.t.Helper()
	argv := n.muster("server --data-dir " + n.data + " " + flags)
	p := start(n.t, "daemon", exec.Command(argv[0], argv[1:]...))
	until(n.t, patience, "the start has an outcome", func() bool {
		return p.ended() || isReady(p) || strings.Contains(p.stderr.String(), "serves no client")
	})
	return p
}

func (n *remoteNode) serve(flags string) *process {
	n.t.Helper()
	p := n.launch(flags)
	if !isReady(p) {
		n.t.Fatalf("the daemon does not serve with %q:\n%s", flags, p.stderr.String())
	}
	return p
}

func isReady(daemon *process) bool { return strings.HasPrefix(daemon.stdout.String(), "ready") }

func TestNoListenerOpensByOmission(t *testing.T) {
	n := newRemoteNode(t, "10.90.21.0/24")
	dir := makeCertificate(t, []string{"node1"})
	certificate := " --tls-cert " + dir + "/tls.crt --tls-key " + dir + "/tls.key"
	refuses := func(flags, port string) {
		t.Helper()
		p := n.launch(flags)
		if !p.ended() {
			t.Errorf("the daemon starts with %q", flags)
			p.stop(patience)
			return
		}
		for _, part := range []string{port, "--listen-allow", "--acls enforce", "--acls off"} {
			wantSaid(t, p.stderr.String(), part)
		}
	}
	refuses("--listen HOST:9092", ":9092")
	refuses("--listen 0.0.0.0:9092 --advertise localhost:9092", ":9092")
	refuses("--listener old=PLAINTEXT://HOST:9094", "--listener OLD")
	refuses("--listener tls=SSL://HOST:9094"+certificate, "--listener TLS")
	refuses("--listen HOST:9092 --acls= --insecure --etcd-listen-client http://HOST:2379", ":9092")

	n.serve("").stop(patience)
	for _, way := range []struct {
		flags string
		open  bool
	}{{"--listen-allow 10.90.21.0/24", true}, {"--listen-allow 10.1.0.0/16", false}, {"--acls log", true}, {"--acls off", true}} {
		p := n.serve("--listen HOST:9092 " + way.flags)
		checkPlainPorts(t, way.open, n.address)
		p.stop(patience)
	}
	refuses("--listen HOST:9092", ":9092") // in a directory that has just been open
}

func TestRestrictedPortLooksNoSickerThanAnOpenOne(t *testing.T) {
	n := newRemoteNode(t, "10.90.22.0/24")
	for _, way := range []struct{ flags, says string }{
		{"--acls off", " 0 findings"}, {"--listen-allow 10.1.0.0/16", " 0 findings"}, {"--acls log", "healthy"}, {"--acls enforce", "healthy"},
	} {
		p := n.serve("--listen HOST:9092 --insecure --etcd-listen-client http://HOST:2379 " + way.flags)
		status := run(t, toolLimit, filepath.Join(in.Bin, "muster"), "status", "--etcd-endpoints", n.address+":2379")
		wantSaid(t, status, way.says)
		if strings.Contains(status, "--acls off") {
			t.Errorf("with %s the status says:\n%s", way.flags, status)
		}
		p.stop(patience)
	}
}

func TestEnforcementOutlastsAFullStop(t *testing.T) {
	n := newRemoteNode(t, "10.90.23.0/24")
	const ports = "--listen HOST:9092 --zookeeper-listen HOST:2181 --zookeeper-allow 10.90.23.0/24 --http HOST:8080 "
	secured := n.serve(ports + "--acls enforce")
	secured.KillGroup()
	var daemon *process
	for _, laxer := range []string{"--listen-allow 10.90.23.0/24", "--acls log", "--acls off"} {
		if daemon != nil {
			daemon.stop(patience)
		}
		daemon = n.launch(ports + laxer)
		if isReady(daemon) || daemon.ended() {
			t.Fatalf("with %s the daemon does not wait:\n%s", laxer, daemon.stderr.String())
		}
		checkPlainPorts(t, false, n.address)
		if answer := fourLetters(t, n.address, "ruok"); answer != "" {
			t.Errorf("with %s the ZooKeeper port answers %q", laxer, answer)
		}
	}
	const cure = "muster acls lower-mode"
	wantSaid(t, daemon.stderr.String(), cure)
	wantSaid(t, run(t, toolLimit, "curl", "-s", "http://"+n.address+":8080/readyz"), cure)
	status, err := feed(t, "", n.muster("status"))
	if err == nil || !strings.Contains(status, "daemon 1 has --acls off") || !strings.Contains(status, cure) {
		t.Errorf("status ends with %v:\n%s", err, status)
	}

	run(t, toolLimit, n.muster("acls lower-mode")...)
	until(t, patience, "the daemon serves", func() bool { return isReady(daemon) }, daemon)
	checkPlainPorts(t, true, n.address)
	run(t, toolLimit, n.muster("status --wait 1m")...)
	daemon.stop(patience)
}
