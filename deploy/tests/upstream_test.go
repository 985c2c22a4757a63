//go:build linux

package deploy

import (
	"crypto/tls"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
)

// The pods have nothing to do with Kafka by default. With kafka.yaml they find its files in
// the Secret that it names.
func TestKafkaManifest(t *testing.T) {
	var env map[string]string
	for _, variant := range variants {
		m := loadVariant(t, variant)
		set := m.sets[0]
		if kafka := podEnv(t, m, set, 0)["MUSTER_KAFKA"]; kafka != "" {
			t.Errorf("%s uses the Kafka at %s by default", variant, kafka)
		}
		m = loadManifests(t, "kafka.yaml", "namespace.yaml", variant+"/muster.yaml")
		checkPod(t, m, set, m.services[0])
		env = podEnv(t, m, set, 0)
		if dir := optionalSecret(t, set, "muster-kafka"); env["MUSTER_KAFKA_CACERT"] != dir+"/ca.crt" || env["MUSTER_KAFKA_PASSWORD_FILE"] != dir+"/password" {
			t.Errorf("%s: the Secret is at %s, and the settings are %v", variant, dir, env)
		}
	}
	maps.DeleteFunc(env, func(name, _ string) bool { return !strings.HasPrefix(name, "MUSTER_KAFKA") })
	serveKafka(t, env)
}

func TestKafkaEnvironmentFile(t *testing.T) {
	serveKafka(t, optionalSettings(t, "kafka.env"))
}

// optionalSettings returns the settings of a file that the unit reads if it is installed.
func optionalSettings(t *testing.T, file string) map[string]string {
	t.Helper()
	unit, err := os.ReadFile("../systemd/muster.service")
	if err != nil || !strings.Contains(string(unit), "\nEnvironmentFile=-/etc/muster/"+file+"\n") {
		t.Errorf("the unit does not read %s: %v", file, err)
	}
	data, err := os.ReadFile("../systemd/" + file)
	if err != nil {
		t.Fatal(err)
	}
	env := map[string]string{}
	for line := range strings.Lines(string(data)) {
		if name, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok && !strings.HasPrefix(name, "#") {
			env[name] = value
		}
	}
	return env
}

// serveKafka runs a daemon with the settings of an example, in front of a Kafka that demands TLS
// and SCRAM. Only the paths of the two files differ from the example.
func serveKafka(t *testing.T, env map[string]string) {
	t.Helper()
	need(t, "ip")
	var names []string
	for address := range strings.SplitSeq(env["MUSTER_KAFKA"], ",") {
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			t.Fatal(err)
		}
		names = append(names, host)
	}
	setHosts(t, "127.0.0.1 "+strings.Join(names, " ")+"\n")
	dir := makeCertificate(t, names)
	certificate, err := tls.LoadX509KeyPair(dir+"/tls.crt", dir+"/tls.key")
	if err != nil {
		t.Fatal(err)
	}
	kafka, err := kfake.NewCluster(kfake.Ports(9093), kfake.SeedTopics(1, "orders"), kfake.TLS(&tls.Config{Certificates: []tls.Certificate{certificate}}),
		kfake.EnableSASL(), kfake.Superuser("SCRAM-SHA-512", "muster", "secret"))
	if err != nil {
		t.Fatal(err)
	}
	defer kafka.Close()
	writeFile(t, dir+"/password", "secret\n", 0o640)
	env["MUSTER_KAFKA_CACERT"], env["MUSTER_KAFKA_PASSWORD_FILE"] = dir+"/ca.crt", dir+"/password"

	muster := filepath.Join(in.Bin, "muster")
	cmd := exec.Command(muster, "server", "--data-dir", t.TempDir(), "--http", "127.0.0.1:8080")
	cmd.Env = environment(env)
	daemon := start(t, "daemon", cmd)
	until(t, patience, "the daemon is ready", func() bool { return answers("http://127.0.0.1:8080/readyz") }, daemon)
	until(t, patience, "the daemon has Kafka's topic", func() bool {
		return strings.Contains(run(t, toolLimit, muster, "topics", "list"), "orders")
	}, daemon)
	daemon.stop(patience)
}
