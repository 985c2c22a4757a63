package tests

import (
	"bytes"
	"crypto"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	servercmd "github.com/muster-io/muster/cmd/muster/internal/commands/server"
	"github.com/muster-io/muster/cmd/muster/internal/configfile"
	"github.com/muster-io/muster/internal/base/pemfile"
)

// mustCall runs a command line, and requires a status and some texts of its output.
func mustCall(t testing.TB, want int, line string, texts ...string) string {
	t.Helper()
	status, stdout, stderr := feed(t, "input\n", strings.Fields(line)...)
	missing := func(text string) bool { return !strings.Contains(stdout+stderr, text) }
	if status != want || slices.ContainsFunc(texts, missing) {
		t.Errorf("%s: status %d, want %d and %q:\n%s%s", line, status, want, texts, stdout, stderr)
	}
	return stdout
}

func filesBelow(t testing.TB, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		data, err := os.ReadFile(filepath.Join(dir, name))
		if info, _ := e.Info(); bytes.Contains(data, []byte("PRIVATE KEY")) && info.Mode().Perm() != 0o600 {
			t.Errorf("%s has mode %v", name, info.Mode())
		}
		files[name] = string(data)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func TestClusterInitWritesTheStateThatItGets(t *testing.T) {
	parallel(t)
	for flag, want := range map[string]string{"": "new", "--etcd-initial-cluster-state all": "all"} {
		dir := t.TempDir()
		mustCall(t, 0, "cluster init --name prod --dir "+dir+" a b c "+flag)
		for _, host := range []string{"a", "b", "c"} {
			if config := filesBelow(t, dir)[host+"/muster.conf"]; !strings.Contains(config, "\netcd-initial-cluster-state="+want+"\n") {
				t.Errorf("%q: %s lacks the state %s:\n%s", flag, host, want, config)
			}
		}
	}
}

func TestClusterInitWritesNothingAfterASlip(t *testing.T) {
	parallel(t)
	dir := t.TempDir()
	for args, says := range map[string]string{
		"":                          "0 hosts",
		"a A":                       "host a is already",
		"a:9092":                    "without a scheme or port",
		"../a":                      "want a DNS name",
		"ca.pem":                    "want a DNS name",
		"10.0.0.256":                "want a DNS name",
		"0.0.0.0":                   "want an address",
		"a b c d e f g h i j":       "want 1 to 9",
		"a --name a/b":              "--name",
		"a --valid-for 0s":          "--valid-for",
		"a --tls-san a/b":           "--tls-san",
		"a --zookeeper-listen 2181": "--zookeeper-allow",
		"a --kafka k --zookeeper-listen 2181 --zookeeper-allow 10.0.0.0/8": "--zookeeper-from none",
		"a --zookeeper-listen b:1":                "want only a port",
		"a --zookeeper-from zk":                   "needs --kafka",
		"a --etcd-initial-cluster-state existing": "want all or new",
		"a --kafka k --kafka-cacert /nonexistent": "/nonexistent",
	} {
		mustCall(t, 2, "cluster init --name prod --dir "+dir+" "+args, says)
	}
	mustCall(t, 1, "cluster renew --dir "+dir, "has no cluster.json")
	if files := filesBelow(t, dir); len(files) > 0 {
		t.Errorf("written: %v", slices.Collect(maps.Keys(files)))
	}
}

func TestClusterDirKeepsKeysAndEdits(t *testing.T) {
	parallel(t)
	dir, password := t.TempDir(), filepath.Join(t.TempDir(), "password")
	write(t, password, "secret\n")
	create := "cluster init --name prod --dir " + dir + ` 10.0.0.1 fd00::2 --zookeeper-listen 2181 --zookeeper-allow 10.1.0.0/16
		--zookeeper-from none --kafka 10.0.0.1:19092 --kafka-topics a\\#\.b --kafka-sasl scram-sha-512 --kafka-user muster --kafka-password-file ` + password
	mustCall(t, 0, create, "use an odd number", "for hosts, copy", "for containers")
	first := filesBelow(t, dir)
	mustCall(t, 1, create, "already has a cluster")
	mustCall(t, 1, "cluster add 10.0.0.1 --dir "+dir, "already a node")
	mustCall(t, 1, "cluster add b --replace a --dir "+dir, `has no node "a"`)
	if !maps.Equal(first, filesBelow(t, dir)) {
		t.Error("a refused command has changed files")
	}
	admin := filepath.Join(dir, "admin.profile")
	mustCall(t, 1, "server --config "+admin, "has a certificate or key")
	before, err := pemfile.Pair("", admin, admin)
	if err != nil {
		t.Fatal(err)
	}

	edited := strings.Replace(first["10.0.0.1/muster.conf"], "broker-id=", "broker.id = ", 1) + "num-partitions=6"
	write(t, filepath.Join(dir, "10.0.0.1/muster.conf"), "\ufeff"+strings.ReplaceAll(edited, "\n", "\r\n"))
	mustCall(t, 0, "cluster add Node3 --dir "+dir, "daemon 3")
	mustCall(t, 0, "cluster add 10.0.0.7 --replace fd00::2 --dir "+dir, "daemon 2")
	mustCall(t, 0, "cluster renew --valid-for 90d --dir "+dir, "needs no restart")
	files := filesBelow(t, dir)
	for host, wanted := range map[string]string{
		"10.0.0.1": "broker-id=1 listen=10.0.0.1:9092 num-partitions=6",
		"10.0.0.7": "broker-id=2 advertise=10.0.0.7:9092 http=10.0.0.7:8080 zookeeper-listen=10.0.0.7:2181 etcd-listen-peer=https://10.0.0.7:2380",
		"node3":    "broker-id=3 advertise=node3:9092 listener=apps=SASL_SSL://0.0.0.0:9093 num-partitions=6",
	} {
		lines, problems := configfile.Parse(files[host+"/muster.conf"], configfile.Settings(servercmd.Command().Flags))
		for want := range strings.FieldsSeq(wanted + ` kafka=10.0.0.1:19092 kafka-topics=a\\#\.b listen-allow=10.1.0.0/16 etcd-initial-cluster-state=existing
			etcd-initial-cluster=muster-1=https://10.0.0.1:2380,muster-2=https://10.0.0.7:2380,muster-3=https://node3:2380`) {
			if len(problems) > 0 || !slices.ContainsFunc(lines, func(l configfile.Line) bool { return l.Flag+"="+l.Value == want }) {
				t.Errorf("%s lacks %s (%v):\n%s", host, want, problems, files[host+"/muster.conf"])
			}
		}
		if files[host+"/kafka-password-file"] != "secret\n" || files[host+"/node.pem"] == first[host+"/node.pem"] {
			t.Errorf("%s lacks the password or a new certificate", host)
		}
	}
	owners := map[string]string{}
	for name, text := range files {
		if !strings.HasSuffix(name, "-key.pem") {
			continue
		}
		if old, ok := first[name]; (ok && old != text) || owners[text] != "" {
			t.Errorf("%s was replaced, or is a copy of %q", name, owners[text])
		}
		owners[text] = name
	}
	after, err := pemfile.Pair("", admin, admin)
	if err != nil || after.Leaf.Equal(before.Leaf) || !after.PrivateKey.(interface{ Equal(crypto.PrivateKey) bool }).Equal(before.PrivateKey) {
		t.Errorf("want a new certificate for the profile's key: %v", err)
	}

	for _, name := range []string{"viewer-ca.pem", "viewer-ca-key.pem", "viewer.profile"} {
		os.Remove(filepath.Join(dir, name))
	}
	mustCall(t, 0, "cluster renew --dir "+dir, "restart the daemons")
	os.Remove(filepath.Join(dir, "ca-key.pem"))
	mustCall(t, 1, "cluster renew --dir "+dir, "ca-key.pem is missing")
}

func TestProfileOverridesTheEnvironment(t *testing.T) {
	home := t.TempDir()
	if err := os.Mkdir(filepath.Join(home, "muster"), 0o700); err != nil {
		t.Fatal(err)
	}
	write(t, filepath.Join(home, "muster/prod.profile"), "\ufeff# ours\r\netcd.endpoints = \""+live.daemon.EtcdEndpoints()[0]+"\"\r\n")
	write(t, filepath.Join(home, "muster/empty.profile"), "")
	t.Setenv("XDG_CONFIG_HOME", home)
	t.Setenv("MUSTER_ETCD_ENDPOINTS", "http://127.0.0.1:1")
	t.Setenv("MUSTER_REGISTRY_ROOT", "/other")
	mustCall(t, 0, "--profile prod registry get /cluster/id")
	mustCall(t, 1, "--profile prod users describe nobody", "muster users list ("+flagsNote+" --profile prod)\n")
	mustCall(t, 1, "--profile prod registry get /cluster/id --registry-root /typo", "no cluster at --registry-root /typo")
	mustCall(t, 2, "--profile empty status", "has no line etcd-endpoints")
	t.Setenv("MUSTER_PROFILE", "prd")
	mustCall(t, 2, "status", `MUSTER_PROFILE: no profile "prd"`, "prod")
	mustCall(t, 0, "version")
	mustCall(t, 0, "registry get /cluster/id --profile prod")
}
