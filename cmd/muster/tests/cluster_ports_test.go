package tests

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// otherPorts are below the ports that other tests draw.
const otherPorts = " --listen 7092 --listener 7093 --http 7080 --etcd-listen-client 7379 --etcd-listen-peer 7380"

var usualPort = regexp.MustCompile(`:(9092|9093|8080|2379|2380)\b`)

// requireLines checks that files of a cluster directory have some lines, which are separated by spaces.
func requireLines(t *testing.T, dir string, wanted map[string]string) {
	t.Helper()
	files := filesBelow(t, dir)
	for name, lines := range wanted {
		for line := range strings.FieldsSeq(lines) {
			if !strings.Contains(files[name], "\n"+line+"\n") {
				t.Errorf("%s lacks %s:\n%s", name, line, files[name])
			}
		}
	}
}

func removeFrom(t *testing.T, dir string, names ...string) {
	t.Helper()
	for _, name := range names {
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestClusterInitIgnoresTheDaemonsVariables(t *testing.T) {
	for _, name := range []string{"LISTEN", "LISTENER", "HTTP", "ETCD_LISTEN_CLIENT", "ETCD_LISTEN_PEER", "ZOOKEEPER_LISTEN"} {
		t.Setenv("MUSTER_"+name, "7000")
	}
	dir := t.TempDir()
	mustCall(t, 0, "cluster init --name prod --dir "+dir+" a")
	requireLines(t, dir, map[string]string{
		"a/muster.conf": `listen=0.0.0.0:9092 advertise=a:9092 listener=apps=SASL_SSL://0.0.0.0:9093 http=0.0.0.0:8080
			etcd-listen-client=https://0.0.0.0:2379 etcd-listen-peer=https://0.0.0.0:2380 etcd-initial-cluster=muster-1=https://a:2380`,
		"admin.profile": "etcd-endpoints=https://a:2379",
	})
	if config := filesBelow(t, dir)["a/muster.conf"]; strings.Contains(config, "7000") {
		t.Errorf("a variable has reached the settings:\n%s", config)
	}
}

func TestLaterCommandsKeepThePortsOfClusterInit(t *testing.T) {
	parallel(t)
	dir := t.TempDir()
	check := func(line, members, endpoints string) {
		t.Helper()
		mustCall(t, 0, line+" --dir "+dir)
		endpoints = "etcd-endpoints=" + endpoints
		requireLines(t, dir, map[string]string{"a/muster.conf": "etcd-initial-cluster=" + members,
			"a/node.profile": endpoints, "admin.profile": endpoints, "viewer.profile": endpoints})
		for name, text := range filesBelow(t, dir) {
			if port := usualPort.FindString(text); port != "" {
				t.Errorf("after %s, %s has %s", line, name, port)
			}
		}
	}
	members, endpoints := "muster-1=https://a:7380,muster-2=https://[fd00::2]:7380", "https://a:7379,https://[fd00::2]:7379"
	check("cluster init --name prod a fd00::2 --zookeeper-listen 7181 --zookeeper-allow 10.0.0.0/8"+otherPorts, members, endpoints)

	members, endpoints = members+",muster-3=https://10.0.0.3:7380", endpoints+",https://10.0.0.3:7379"
	check("cluster add 10.0.0.3", members, endpoints)
	requireLines(t, dir, map[string]string{"10.0.0.3/muster.conf": `listen=10.0.0.3:7092 advertise=10.0.0.3:7092 listener=apps=SASL_SSL://10.0.0.3:7093
		http=10.0.0.3:7080 etcd-listen-client=https://10.0.0.3:7379 etcd-listen-peer=https://10.0.0.3:7380 zookeeper-listen=10.0.0.3:7181`})

	// The entry of a node whose folder is lost keeps its ports.
	removeFrom(t, dir, "fd00::2", "10.0.0.3")
	members, endpoints = strings.Replace(members, "[fd00::2]", "b", 1), strings.Replace(endpoints, "[fd00::2]", "b", 1)
	check("cluster add b --replace fd00::2", members, endpoints)
	check("cluster add 10.0.0.3 --replace 10.0.0.3", members, endpoints)

	// Only the nodes' folders are left of the directory, and they come in the order of their names.
	files := slices.Collect(maps.Keys(filesBelow(t, dir)))
	removeFrom(t, dir, slices.DeleteFunc(files, func(name string) bool { return strings.Contains(name, "/") })...)
	mustCall(t, 0, "cluster renew --new-ca --dir "+dir)
	check("cluster add c", "muster-3=https://10.0.0.3:7380,muster-1=https://a:7380,muster-2=https://b:7380,muster-4=https://c:7380",
		"https://10.0.0.3:7379,https://a:7379,https://b:7379,https://c:7379")
}

func TestClusterAddKeepsPortsThatWereEdited(t *testing.T) {
	parallel(t)
	dir := t.TempDir()
	mustCall(t, 0, "cluster init --name prod --dir "+dir+" a b")
	edit := strings.NewReplacer("0.0.0.0:2379", "0.0.0.0:7379", "0.0.0.0:2380", "0.0.0.0:7380")
	write(t, filepath.Join(dir, "b/muster.conf"), edit.Replace(filesBelow(t, dir)["b/muster.conf"]))
	mustCall(t, 0, "cluster add c --dir "+dir)
	requireLines(t, dir, map[string]string{
		"c/muster.conf": "etcd-initial-cluster=muster-1=https://a:2380,muster-2=https://b:7380,muster-3=https://c:2380",
		"admin.profile": "etcd-endpoints=https://a:2379,https://b:7379,https://c:2379",
	})
}

func TestClusterInitRefusesPortsThatCannotWork(t *testing.T) {
	parallel(t)
	const zooKeeper = " --zookeeper-listen 2181 --zookeeper-allow 10.0.0.0/8"
	dir := filepath.Join(t.TempDir(), "prod")
	for _, c := range []struct{ args, says string }{
		{"a --listen kafka", `--listen "kafka": want only a port, from 1 to 65535`},
		{"a --listen=", `--listen "": want only a port, from 1 to 65535`},
		{"a --http 0", `--http "0": want only a port, from 1 to 65535`},
		{"a --etcd-listen-peer 65536", `--etcd-listen-peer "65536": want only a port, from 1 to 65535`},
		{"a --listen a:7092", "each node has its own address"},
		{"a --etcd-listen-client https://0.0.0.0:7379", "each node has its own address"},
		{"a --listener apps=SASL_SSL://a:7093", "each node has its own address"},
		{"a --listen 7000 --http 07000", "--listen and --http both have port 7000"},
		{"a --listen 9093", "--listen and the default of --listener both have port 9093"},
		{"a --http 2181" + zooKeeper, "--http and --zookeeper-listen both have port 2181"},
		{"a b --kafka k:9092,B", "--kafka has B:9092, but the default of --listen takes port 9092 on node b: give --listen another port"},
		{"a --listen 7092 --kafka SSL://a:9093", "give --listener another port"},
		{"a --kafka localhost:9092", "on node a"},
		{"a --kafka 127.0.0.1:9092", "on node a"},
		{"127.0.0.1 --kafka localhost:9092", "on node 127.0.0.1"},
		{"fd00::2 --kafka [fd00:0::2]:7092 --listen 7092", "but --listen takes port 7092 on node fd00::2"},
		{"a --kafka k --zookeeper-from z,a/kafka" + zooKeeper, "--zookeeper-from has a:2181, but --zookeeper-listen takes port 2181 on node a"},
	} {
		mustCall(t, 2, "cluster init --name prod --dir "+dir+" "+c.args, c.says)
	}
	if _, err := os.Stat(dir); err == nil {
		t.Error("a refused command has created the directory")
	}
	for _, args := range []string{
		"a --kafka k:9092 --zookeeper-from z:2181" + zooKeeper,
		"a --kafka a:9092 --zookeeper-from a:2181 --listen 7092",
		"127.0.0.2 --kafka 127.0.0.1:9092",
		"a --listen 9093 --listener 9092 --http 65535",
	} {
		mustCall(t, 0, "cluster init --name prod --dir "+t.TempDir()+" "+args)
	}
}
