//go:build linux

package deploy

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// afterRecovery requires three brokers, and that the consumer's tokens have not gone back.
const afterRecovery = `
until [ $(./muster brokers list -o json | grep -c '"broker"') -eq 3 ]; do sleep 0.2; done
kill $shop && wait $shop
grep -o 'msg=registered .* rev=[0-9]*' shop.log | sed 's/.*=//' | sort -c -n -u
crash 1 2 3
`

// TestRecoveryPage runs each chapter on a cluster of its own. TestDeploymentGuide runs the one that needs systemd.
func TestRecoveryPage(t *testing.T) {
	chapters := slices.DeleteFunc(onPage(t, recoveryPage), func(c *chapter) bool { return c.title == underSystemd })
	steps := onPage(t, stepsFile)
	chapters = append(chapters, titled(t, steps, "One node has lost its disk"))
	short := titled(t, chapters, "Most nodes have lost their disks")
	for _, c := range chapters {
		t.Run(c.title, func(t *testing.T) {
			if c != short {
				soakOnly(t, "builds a cluster and grows it again")
				need(t, "etcdctl")
			}
			need(t, "ip", "kcat", "curl")
			dir := t.TempDir()
			if err := os.Symlink(filepath.Join(in.Bin, "muster"), filepath.Join(dir, "muster")); err != nil {
				t.Fatal(err)
			}
			whole := chapter{blocks: slices.Concat(titled(t, steps, localCluster).blocks, c.blocks, []*block{{file: "afterRecovery", info: "run", text: afterRecovery}})}
			whole.run(t, dir, in.Bin)
		})
	}
}

// A worker with a session of 30 s is cut off, and a script recovers the cluster at once. The times are
// those that the children note themselves.
func TestOneOwnerAfterARecovery(t *testing.T) {
	soakOnly(t, "waits for a minute")
	for i, c := range []struct {
		flags   string
		overlap bool
	}{{"", false}, {"--backup BACKUP", false}, {"--wait 0", true}, {"--backup BACKUP --wait 0", true}} {
		t.Run("recover "+c.flags, func(t *testing.T) {
			t.Parallel()
			lastOfFormer, firstOfSuccessor := recoverBesideACutWorker(t, netip.MustParsePrefix(fmt.Sprintf("10.90.%d.0/24", 40+i)), c.flags)
			gap := firstOfSuccessor.Sub(lastOfFormer)
			if t.Logf("the successor began %s after the former owner had stopped", gap); c.overlap != (gap < 0) {
				t.Errorf("want an overlap: %t", c.overlap)
			}
		})
	}
}

func recoverBesideACutWorker(t *testing.T, prefix netip.Prefix, flags string) (lastOfFormer, firstOfSuccessor time.Time) {
	n, dir, muster := newNetwork(t, prefix), t.TempDir(), filepath.Join(in.Bin, "muster")
	url := func(port int) string { return fmt.Sprintf("http://%s:%d", n.address(1), port) }
	node := func(command string, i int, more ...string) []string {
		return append([]string{muster, command, "--broker-id", fmt.Sprint(i), "--data-dir", fmt.Sprint(dir, "/node", i), "--insecure",
			"--listen", fmt.Sprint(n.address(1), ":", 9090+i), "--acls", "off", "--http", fmt.Sprint(n.address(1), ":", 8080+i), "--etcd-name", fmt.Sprint("n", i),
			"--etcd-listen-client", url(2370 + i), "--etcd-listen-peer", url(2380 + i),
			"--etcd-initial-cluster", fmt.Sprintf("n0=%s,n1=%s,n2=%s", url(2380), url(2381), url(2382))}, more...)
	}
	tool := func(args ...string) []string { return append([]string{muster, "--etcd-endpoints", url(2370)}, args...) }
	launch := func(name string, argv ...string) *process { return start(t, name, exec.Command(argv[0], argv[1:]...)) }
	worker := func(id string) []string {
		return tool("run", "--group", "g", "--topic", "shards", "--id", id, "--session-timeout", "30s",
			"--", "sh", "-c", "while :; do date +%s%N >>"+filepath.Join(dir, id)+"; sleep 0.05; done")
	}
	ticks := func(id string) (times []time.Time) {
		data, _ := os.ReadFile(filepath.Join(dir, id)) // the child creates it
		for line := range strings.FieldsSeq(string(data)) {
			nanoseconds, _ := strconv.ParseInt(line, 10, 64) // a line is written at once
			times = append(times, time.Unix(0, nanoseconds))
		}
		return times
	}

	var daemons []*process
	for i := range 3 {
		daemons = append(daemons, launch(fmt.Sprint("daemon ", i), node("server", i)...))
	}
	until(t, patience, "the first daemon is ready", func() bool { return answers(url(8080) + "/readyz") }, daemons...)
	run(t, toolLimit, tool("topics", "create", "shards", "--partitions", "1", "--no-log")...)
	run(t, toolLimit, tool("registry", "backup", dir+"/backup")...)
	host := n.attach(n.address(2))
	former := launch("former owner", append([]string{"ip", "netns", "exec", host}, worker("former")...)...)
	until(t, patience, "the first owner works", func() bool { return len(ticks("former")) > 0 }, former)

	n.ip("link", "set", outerLink(host), "nomaster")
	for _, d := range daemons {
		d.Kill()
	}
	if strings.Contains(flags, "BACKUP") {
		if err := os.RemoveAll(dir + "/node0"); err != nil {
			t.Fatal(err)
		}
	}
	said := run(t, patience, node("recover", 0, strings.Fields(strings.Replace(flags, "BACKUP", dir+"/backup", 1))...)...)
	if strings.Contains(said, "waiting 60s, because") == strings.Contains(flags, "--wait") {
		t.Errorf("recover says: %s", said)
	}
	recovered := launch("recovered daemon", node("server", 0)...)
	successor := launch("successor", worker("successor")...)
	until(t, patience, "the successor works", func() bool { return len(ticks("successor")) > 0 }, recovered, successor)
	ended := regexp.MustCompile("child (stopped|was killed)")
	until(t, patience, "the former owner's child has ended", func() bool { return ended.MatchString(former.stderr.String()) }, former)
	return slices.MaxFunc(ticks("former"), time.Time.Compare), ticks("successor")[0]
}
