//go:build integration

package tests

import (
	"bufio"
	"cmp"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/daemontest"
)

var recordSettings = flag.String("record-settings", "", "TestReleasedSettings: record the settings of this `binary`")

// changedSettings gives each setting that DescribeConfigs shows a value of its own.
const changedSettings = `--broker-id=7 --auto-create-topics=false --num-partitions=3 --segment-bytes=2000000
	--topic-config=retention.ms=1001,cleanup.policy=compact,delete --log-retention-check-interval-ms=1002
	--offsets-topic-num-partitions=4 --offsets-retention-minutes=1003 --offsets-retention-check-interval-ms=1004
	--offset-metadata-max-bytes=1005 --offsets-commit-timeout-ms=1006
	--group-max-size=5 --group-min-session-timeout-ms=1007 --group-max-session-timeout-ms=1008
	--group-initial-rebalance-delay-ms=0 --group-max-memory-bytes=3000000
	--group-consumer-session-timeout-ms=2002 --group-consumer-min-session-timeout-ms=2001 --group-consumer-max-session-timeout-ms=2003
	--group-consumer-heartbeat-interval-ms=302 --group-consumer-min-heartbeat-interval-ms=301 --group-consumer-max-heartbeat-interval-ms=303
	--group-consumer-assignment-interval-ms=402 --group-consumer-min-assignment-interval-ms=401 --group-consumer-max-assignment-interval-ms=403
	--group-consumer-max-size=6 --group-consumer-assignors=RangeAssignor --group-consumer-migration-policy=UPGRADE
	--group-consumer-rebalance-heartbeat-interval-ms=8 --group-consumer-heartbeat-hold-ms=9`

// The daemon has every flag, variable, default and DescribeConfigs entry of Muster 0.10.
// It may have more, and may explain them in other words.
func TestReleasedSettings(t *testing.T) {
	parallel(t)
	const recording = "testdata/settings-567bb2ef.txt"
	program := cmp.Or(*recordSettings, os.Args[0])
	got := slices.Concat(serverFlagsOf(t, program), brokerConfigsOf(t, program, "default", ""), brokerConfigsOf(t, program, "changed", changedSettings))
	if *recordSettings != "" {
		write(t, recording, strings.Join(got, ""))
	}
	want, err := os.ReadFile(recording)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(want)) {
		if !slices.Contains(got, line) {
			t.Errorf("missing: %s", line)
		}
	}
	if t.Failed() {
		t.Logf("the daemon has:\n%s", strings.Join(got, ""))
	}
}

// Machines still have the files muster.env and secure.env of Muster 0.3. Only their paths and addresses are replaced here.
func TestReleasedEnvironmentFiles(t *testing.T) {
	parallel(t)
	authority := certs.New(t, "authority")
	node := authority.Issue(t, "node", nil)
	places := []string{",node2=https://node2:2380,node3=https://node3:2380", "", "/var/lib/muster", t.TempDir(), "127.0.0.1:8080", daemontest.Address(t),
		"/etc/muster/ca.pem", authority.Cert, "/etc/muster/node.pem", node.Cert, "/etc/muster/node-key.pem", node.Key,
		"/etc/muster/listener.pem", node.Cert, "/etc/muster/listener-key.pem", node.Key}
	for _, port := range []string{"2379", "2380", "9092", "9093"} {
		address := daemontest.Address(t)
		places = append(places, "0.0.0.0:"+port, address, "node1:"+port, address)
	}
	cmd := serverProcess(t, os.Args[0])
	for _, file := range []string{"muster.env", "secure.env"} {
		text, err := os.ReadFile("testdata/env-07b6245b/" + file)
		if err != nil {
			t.Fatal(err)
		}
		cmd.Env = append(cmd.Env, regexp.MustCompile(`(?m)^MUSTER_.*`).FindAllString(strings.NewReplacer(places...).Replace(string(text)), -1)...)
	}
	cmd.Stderr = t.Output()
	out, err := cmd.StdoutPipe()
	if err = cmp.Or(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer cmd.Process.Signal(syscall.SIGTERM)
	if line, err := bufio.NewReader(out).ReadString('\n'); !strings.HasPrefix(line, "ready broker=1 ") {
		t.Errorf("the daemon has printed %q: %v", line, err)
	}
}

// serverProcess prepares "muster server". Its memory limit is too high to lower a default.
func serverProcess(t *testing.T, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), program, append([]string{"server"}, args...)...)
	cmd.Env = append(os.Environ(), asMuster+"=1", "GOMEMLIMIT=8GiB", "GORACE=atexit_sleep_ms=1")
	return cmd
}

// serverFlagsOf returns a line for each flag in the help: its name, its variable, and its default
// if that is a plain value.
func serverFlagsOf(t *testing.T, program string) (lines []string) {
	t.Helper()
	help, err := serverProcess(t, program, "--help").Output()
	if err != nil {
		t.Fatal(err)
	}
	help = regexp.MustCompile(`\n  --check `).ReplaceAll(help, nil) // it is no setting, and has no variable
	entry := regexp.MustCompile(`(?s)\n  (--[a-z-]+)\s.*?(?:\(default:\s+(\S+)\)\s+)?\[\$(\w+)\]`)
	for _, m := range entry.FindAllStringSubmatch(string(help), -1) {
		lines = append(lines, fmt.Sprintf("flag %s %s\n", m[1], m[3]))
		if m[2] != "" {
			lines = append(lines, fmt.Sprintf("flag %s=%s\n", m[1], m[2]))
		}
	}
	return lines
}

// brokerConfigsOf starts a daemon with flags, and returns a line for each entry of its DescribeConfigs.
func brokerConfigsOf(t *testing.T, program, name, flags string) (lines []string) {
	t.Helper()
	dir := t.TempDir()
	cmd := serverProcess(t, program, append(strings.Fields(flags), "--data-dir", dir, "--listen", "127.0.0.1:0", "--log-level", "error",
		"--etcd-listen-client", "http://"+daemontest.Address(t), "--etcd-listen-peer", "http://"+daemontest.Address(t))...)
	cmd.Stderr = t.Output()
	out, err := cmd.StdoutPipe()
	if err = cmp.Or(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer cmd.Process.Signal(syscall.SIGTERM)
	var id, address string
	if _, err := fmt.Fscanf(bufio.NewReader(out), "ready broker=%s listen=%s", &id, &address); err != nil {
		t.Fatal(err)
	}
	k, err := kgo.NewClient(kgo.SeedBrokers(address))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	req := &kmsg.DescribeConfigsRequest{IncludeSynonyms: true,
		Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: id}}}
	resp, err := req.RequestWith(t.Context(), k.SeedBrokers()[0])
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range resp.Resources[0].Configs {
		line := fmt.Sprintf("%s %s=%s %s %s read-only=%t", name, c.Name, *c.Value, c.ConfigType, c.Source, c.ReadOnly)
		for _, s := range c.ConfigSynonyms {
			line += fmt.Sprintf(" (%s=%s %s)", s.Name, *s.Value, s.Source)
		}
		lines = append(lines, strings.NewReplacer(dir, "DIR", address, "ADDRESS").Replace(line)+"\n")
	}
	return lines
}
