//go:build linux

package deploy

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestSecureSettings runs one daemon with what each example adds for Kafka clients. Only the paths
// of the two files differ from the example.
func TestSecureSettings(t *testing.T) {
	n := newNetwork(t, netip.MustParsePrefix("10.90.8.0/24"))
	setHosts(t, n.address(1)+" node1\n")
	dir := makeCertificate(t, []string{"node1"})
	muster := filepath.Join(in.Bin, "muster")
	for name, env := range map[string]map[string]string{
		"systemd":    optionalSettings(t, "secure.env"),
		"kubernetes": loadManifests(t, "secure.yaml").configMaps[0].Data,
	} {
		t.Run(name, func(t *testing.T) {
			env["MUSTER_TLS_CERT"], env["MUSTER_TLS_KEY"] = dir+"/tls.crt", dir+"/tls.key"
			cmd := exec.Command(muster, "server", "--data-dir", t.TempDir(), "--listen", "0.0.0.0:9092", "--advertise", "node1:9092")
			cmd.Env = environment(env)
			daemon := start(t, "daemon", cmd)
			until(t, patience, "the daemon is ready", func() bool { return strings.HasPrefix(daemon.stdout.String(), "ready") }, daemon)
			tool := func(args ...string) []string { return append([]string{muster}, args...) }
			checkSecured(t, &nodes{ids: []int{1}, tool: tool}, dir+"/ca.crt", "node1", n.address(1))
			daemon.stop(patience)
		})
	}
}

// Both sets of pods take the settings of secure.yaml, and start without its Secret.
func TestSecureManifest(t *testing.T) {
	for _, variant := range variants {
		m := loadManifests(t, "secure.yaml", "namespace.yaml", variant+"/muster.yaml")
		set := m.sets[0]
		checkPod(t, m, set, m.services[0])
		env := podEnv(t, m, set, 0)
		for name, want := range m.configMaps[0].Data {
			if env[name] != want {
				t.Errorf("%s: %s is %q, want %q", variant, name, env[name], want)
			}
		}
		if dir := optionalSecret(t, set, "muster-listener"); env["MUSTER_TLS_CERT"] != dir+"/tls.crt" || env["MUSTER_TLS_KEY"] != dir+"/tls.key" {
			t.Errorf("%s: the Secret is at %s, and the settings are %v", variant, dir, env)
		}
	}
}

func TestSecureCompose(t *testing.T) {
	soakOnly(t, "builds the image")
	checkout := runChapter(t, containersPage, "Compose")
	up := startServices(t, loadCompose(t, "secure.yaml"), checkout)
	checkSecured(t, &nodes{ids: []int{1, 2, 3}, tool: up.containers[0].tool}, checkout+"/secrets/compose/ca.pem", "172.30.92.11",
		"172.30.92.11", "172.30.92.12", "172.30.92.13")
	checkNoFindings(t, up.containers[0])
	stopAll(t, patience, up.all...)
}

func TestSecureKubernetes(t *testing.T) {
	soakOnly(t, "builds the image")
	need(t, "curl")
	dir := runChapter(t, containersPage, "Kubernetes")
	secret, m := etcdSecret(t, dir), loadSecurePods(t)
	p := startPods(t, newNetwork(t, netip.MustParsePrefix("10.90.3.0/24")), m,
		map[string]string{"muster-etcd": secret, "muster-listener": secret}, "10.90.3.11 muster.muster.svc\n")
	var addresses []string
	for i := range p.all {
		p.ready(i)
		addresses = append(addresses, p.containers[i].address)
	}
	checkSecured(t, &nodes{ids: []int{0, 1, 2}, tool: p.containers[0].tool}, secret+"/ca.crt", podHost(p.set, 0), addresses...)
	checkNoFindings(t, p.containers[0])
	run(t, toolLimit, in.Muster, "profiles", "create", "ann", "--dir", dir+"/pods")
	for _, name := range []string{"viewer", "ann"} {
		run(t, toolLimit, in.Muster, "topics", "list", "--profile", dir+"/pods/"+name+".profile")
	}
	wantSaid(t, run(t, toolLimit, "curl", "-s", "--cacert", secret+"/ca.crt", "https://muster.muster.svc:8080/"), "needs the name and password")
	backup := append([]string{"sh", "-c", `"$@" >"$0"`, dir + "/registry.backup"}, p.containers[0].tool("registry", "backup", "-")...)
	run(t, toolLimit, backup...)
	run(t, toolLimit, in.Muster, "registry", "restore", "--check", dir+"/registry.backup")
	stopAll(t, patience, p.all...)
}

// loadSecurePods returns secure.yaml, and what kubectl makes of kustomization.yaml.
func loadSecurePods(t *testing.T) *manifests {
	t.Helper()
	m := kustomize(t, ".", "")
	m.configMaps = append(m.configMaps, loadManifests(t, "secure.yaml").configMaps...)
	return m
}

// runChapter runs a chapter in a new directory, which it returns.
func runChapter(t *testing.T, page, title string) string {
	t.Helper()
	dir := t.TempDir()
	run(t, time.Minute, "ln", "-s", filepath.Join(in.Bin, "muster"), dir)
	titled(t, onPage(t, page), title).run(t, dir, in.Bin)
	return dir
}

// checkNoFindings also fails for warnings, such as that of an open etcd.
func checkNoFindings(t *testing.T, c *container) {
	t.Helper()
	if out := run(t, toolLimit, c.tool("registry", "doctor")...); !strings.Contains(out, " 0 findings") {
		t.Errorf("the doctor says:\n%s", out)
	}
}

// checkSecured requires that Muster's tools work as ever, that a user has only its rights, and that
// the plain ports are closed. It dials those by address, because Go caches an earlier test's /etc/hosts.
func checkSecured(t *testing.T, n *nodes, authority, bootstrap string, addresses ...string) {
	t.Helper()
	need(t, "kcat")
	work(t, n)
	const password = "only for this test"
	if out, err := feed(t, password, n.tool("users", "create", "billing", "--password-file", "-")); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	run(t, toolLimit, n.tool("acls", "create", "--user", "billing", "--operation", "read", "--topic", "orders")...)
	kcat := []string{"kcat", "-m", "30", "-t", "orders", "-b", bootstrap + ":9093", "-X", "security.protocol=SASL_SSL", "-X", "ssl.ca.location=" + authority,
		"-X", "sasl.mechanism=SCRAM-SHA-512", "-X", "sasl.username=billing", "-X", "sasl.password=" + password}
	until(t, patience, "all daemons let the user read", func() bool {
		out, err := feed(t, "", append(kcat, "-C", "-e", "-q"))
		return err == nil && strings.Count(out, "line ") == workLines
	})
	if out, err := feed(t, "forged", append(kcat, "-P")); err == nil || !strings.Contains(out, "Topic authorization failed") {
		t.Errorf("a write without the right: %v: %s", err, out)
	}
	checkPlainPorts(t, false, addresses...)
}

// feed runs a command with a line of input.
func feed(t *testing.T, line string, argv []string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), toolLimit)
	defer cancel()
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stdin = strings.NewReader(line + "\n")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// checkPlainPorts requires that port 9092 of each host answers a stranger, or that it hangs up.
func checkPlainPorts(t *testing.T, open bool, hosts ...string) {
	t.Helper()
	const apiVersions = "\x00\x00\x00\x0a" + "\x00\x12\x00\x00" + "\x00\x00\x00\x01" + "\xff\xff"
	for _, host := range hosts {
		conn, err := net.DialTimeout("tcp", host+":9092", patience)
		if err != nil {
			t.Fatal(err)
		}
		conn.SetDeadline(time.Now().Add(patience))
		io.WriteString(conn, apiVersions) // a failure shows in the read
		_, err = conn.Read(make([]byte, 1))
		conn.Close()
		hungUp := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
		if open && err != nil || !open && !hungUp {
			t.Errorf("a stranger at %s:9092 gets the error %v; want an answer: %t", host, err, open)
		}
	}
}
