//go:build linux

package deploy

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	agentsPage = "docs/agents.md"
	seenDeath  = "died (seen by the daemon on its host)"
	// The members' sessions last 20 s, and are renewed after a third of that. So no takeover that
	// waits for an expiry stays within slowestTakeover, and one on a machine that stalls does.
	slowestTakeover = 10 * time.Second
	// fastTakeover is the promise, which the full run requires of the best of three rounds.
	fastTakeover = time.Second
)

// A crash is a way to lose a member on host1. Its commands run in the shell of that host.
type crash struct {
	name  string
	start string // it sets the variable victim
	kill  string
	after string // it leaves host1 without a member
}

const (
	startUnit = `systemctl start crawl; victim=$(systemctl show --value -p MainPID crawl)`
	stopUnit  = `systemctl stop crawl`
	reap      = `wait $! || true`
)

// startInNamespace starts a command as the first process of a pid namespace.
func startInNamespace(command string) string {
	return `unshare --pid --fork --mount-proc ` + command + ` &
until victim=$(cat /proc/$!/task/$!/children); [ -n "$victim" ]; do sleep 0.01; done`
}

var crashes = []crash{
	{"a Go worker in a container", startInNamespace("./worker"), `kill -9 $victim`, reap},
	{"the main process of the unit", startUnit, `kill -9 $victim`, stopUnit},
	{"the unit's control group", startUnit, `echo 1 >/sys/fs/cgroup/system.slice/crawl.service/cgroup.kill`, stopUnit},
	// It shares its control group with the shell, so only the namespace proves its end.
	{"a namespace's first process", `command=$(sed -n 's/^ExecStart=//p' /etc/systemd/system/crawl.service)
` + startInNamespace("$command"), `kill -9 $victim`, reap},
}

// TestAgentsGuide follows the guide to agents on three nodes and two further hosts, and kills members,
// an agent and a daemon there. In the full run, host1 has the Debian package.
func TestAgentsGuide(t *testing.T) {
	need(t, "ip", "/lib/systemd/systemd")
	w := newAgentsWalk(t)
	follow, page := w.reader.follow, onPage(t, agentsPage)
	deploy := titled(t, onPage(t, deployPage), threeMachines)
	for _, section := range []string{"Create the cluster", "Install", "Start"} {
		follow(deploy.section(t, section).blocks...)
	}
	follow(script("here", "export MUSTER_PROFILE=prod/admin.profile"))
	w.install(titled(t, page, "Install"))
	follow(titled(t, page, "Start").blocks...)
	follow(script("hosts", `test $(systemctl is-active muster) = inactive
test $(stat -c %a /run/muster-agent) = 711`))
	follow(titled(t, page, "Run a worker under systemd").blocks...)
	follow(script("host1", `runuser -u crawl -- test ! -r /etc/muster-agent/agents.profile
export MUSTER_PROFILE=/etc/crawl/crawl.profile`))

	w.checkStopSignalsOnce()
	for _, c := range crashes {
		times := []time.Duration{w.takeOver(c)}
		if rig.Soaking() {
			times = append(times, w.takeOver(c), w.takeOver(c))
			if slices.Min(times) >= fastTakeover {
				t.Errorf("%s: no takeover within %v", c.name, fastTakeover)
			}
		}
		t.Logf("takeover after the death of %s: %v", c.name, times)
	}

	follow(script("host1", startUnit))
	w.keepsPartitions("the death of an agent", script("host1", signalAgent("KILL")))
	node := w.daemonOf("host1")
	w.keepsPartitions("the death of the agent's daemon", script(node, "systemctl kill -s KILL muster; systemctl stop muster"))
	w.keepsPartitions("the return of that daemon", script(node, "systemctl start muster"))
	w.keepsPartitions("an upgrade and a renewal", slices.Concat(titled(t, page, "Upgrade").blocks, titled(t, page, "Renew the profile").blocks)...)
	if rig.Soaking() {
		w.keepsPartitions("SIGHUP", script("host1", signalAgent("HUP")))
		w.keepsPartitions("an upgrade of the package", script("host1", `pid=$(systemctl show -p MainPID muster-agent); dpkg -i muster_*.deb
test $pid != $(systemctl show -p MainPID muster-agent); test $(systemctl is-active muster) = inactive`))
		// Only an agent that reads the new file gets in again.
		w.keepsPartitions("a new profile", slices.Concat([]*block{
			script("hosts", "pid=$(systemctl show -p MainPID muster-agent)"),
			script("here", `./muster profiles revoke agents
until [ $(./muster groups describe crawl -o json | grep -c '"watched": *"no"') = 2 ]; do sleep 0.2; done`),
		}, titled(t, page, "Start").blocks[:3], []*block{script("hosts", "test $pid = $(systemctl show -p MainPID muster-agent)")})...)
		w.checkRestartBeforeTheAgentLooks()
	}
	// The members have found their watchers again.
	t.Logf("takeover at the end: %v", w.takeOver(crashes[1]))

	follow(titled(t, page, "Remove a host").blocks...)
	follow(script("here", `until [ "$(./muster cluster agents | grep -o '^host.')" = host1 ]; do sleep 0.2; done`))
	w.reader.end()
}

// signalAgent returns commands that end the agent, and wait until systemd has started it again.
func signalAgent(signal string) string {
	return `restarts=$(systemctl show -p NRestarts muster-agent); systemctl kill -s ` + signal + ` muster-agent
until [ $restarts != $(systemctl show -p NRestarts muster-agent) ] && systemctl is-active -q muster-agent; do sleep 0.1; done`
}

// An agentsWalk is a reader of the guide to agents. The crawler on host2 is the standby throughout.
type agentsWalk struct {
	t        *testing.T
	reader   *reader
	checkout string
}

func newAgentsWalk(t *testing.T) *agentsWalk {
	checkout, bin := t.TempDir(), t.TempDir()
	run(t, toolLimit, "ln", "-s", filepath.Join(in.Repo, "deploy"), filepath.Join(in.Bin, "muster"), checkout)
	run(t, toolLimit, "cp", "testdata/scp", bin)
	w := &agentsWalk{t, newReader(t, checkout, bin, "host1", "host2"), checkout}
	run(t, toolLimit, "cp", buildProfileWorker(t), w.file("host1", "worker"))
	return w
}

// buildProfileWorker builds the first program of the guide to workers, with a profile, and with the
// session timeout and the log of the other crawlers.
func buildProfileWorker(t *testing.T) string {
	source := goPageSources(t)[0]
	for old, text := range map[string]string{
		`Endpoints: []string{"http://127.0.0.1:2379"}`: `Profile: os.Getenv("MUSTER_PROFILE")`,
		`"syscall"`:          `"syscall"; "time"`,
		`membership.Config{`: `membership.Config{SessionTimeout: 20 * time.Second,`,
		`log.Printf("working on shard %d with token %d", o.Partition.Number, o.Token)`: `
			file, err := os.OpenFile("crawl.log", os.O_WRONLY|os.O_APPEND, 0)
			if err != nil { log.Fatal(err) }
			log.New(file, "", 0).Println("claim", o.Partition.Number, o.Token, time.Now().UnixMicro())`,
	} {
		if !strings.Contains(source, old) {
			t.Fatalf("the page's worker has no %s", old)
		}
		source = strings.Replace(source, old, text, 1)
	}
	return buildPrograms(t, source)[0]
}

// file returns the path of a file in the home of root on a machine.
func (w *agentsWalk) file(machine, name string) string {
	return filepath.Join(w.reader.homes, machine, name)
}

func (w *agentsWalk) muster(args ...string) string {
	w.t.Helper()
	return run(w.t, toolLimit, slices.Concat([]string{"env", "MUSTER_PROFILE=" + w.checkout + "/prod/admin.profile", w.checkout + "/muster"}, args)...)
}

func (w *agentsWalk) install(c *chapter) {
	t := w.t
	byHand := c.section(t, "Without the package").blocks
	if !rig.Soaking() { // the short run builds no package
		w.reader.follow(byHand...)
		return
	}
	need(t, "apt")
	run(t, toolLimit, "cp", quickPackage(t, "1.2.3"), w.checkout)
	packaged := c.section(t, "With the Debian package").blocks
	// The copy of a container's files may forbid packages to stop and start services.
	w.reader.follow(packaged[0], script("host1", "rm -f /usr/sbin/policy-rc.d\n"+packaged[1].text), byHand[0], script("host2", byHand[1].text))
}

// crawlGroup is the part of `muster groups describe` that the tests of agents read.
type crawlGroup struct {
	Members []struct {
		ID, Lease, Watched string
		Owns               int
	}
}

func describeCrawl(t *testing.T, muster func(...string) string) (g crawlGroup) {
	t.Helper()
	fields(t, muster("groups", "describe", "crawl", "-o", "json"), &g)
	return g
}

func (g crawlGroup) watched() (n int) {
	for _, m := range g.Members {
		if m.Watched == "yes" {
			n++
		}
	}
	return n
}

// A crawlStart is the latest start of a crawler on a shard.
type crawlStart struct {
	host  string
	token int64
	at    time.Time
}

var crawlLine = regexp.MustCompile(`claim (\d+) (\d+) (\d+)\n`)

func (w *agentsWalk) log(host string) string {
	text, err := os.ReadFile(w.file(host, "crawl.log"))
	if err != nil {
		w.t.Fatal(err)
	}
	return string(text)
}

// starts returns the latest start on each shard.
func (w *agentsWalk) starts() map[string]crawlStart {
	latest := map[string]crawlStart{}
	for _, host := range w.reader.hosts {
		for _, match := range crawlLine.FindAllStringSubmatch(w.log(host), -1) {
			token, _ := strconv.ParseInt(match[2], 10, 64) // the pattern admits only digits
			micros, _ := strconv.ParseInt(match[3], 10, 64)
			if token >= latest[match[1]].token {
				latest[match[1]] = crawlStart{host, token, time.UnixMicro(micros)}
			}
		}
	}
	return latest
}

// awaitShares waits until these hosts have one watched member each, and work on equal shares.
func (w *agentsWalk) awaitShares(hosts ...string) (g crawlGroup) {
	w.t.Helper()
	share := workerShards / len(hosts)
	until(w.t, patience, fmt.Sprint("watched members on ", hosts, " have equal shares"), func() bool {
		g = describeCrawl(w.t, w.muster)
		if len(g.Members) != len(hosts) || g.watched() != len(hosts) {
			return false
		}
		working := map[string]int{}
		for _, s := range w.starts() {
			working[s.host]++
		}
		for i, host := range hosts {
			if working[host] != share || g.Members[i].Owns != share {
				return false
			}
		}
		return true
	})
	return g
}

func (w *agentsWalk) seenDeaths() int {
	return strings.Count(w.muster("groups", "history", "crawl"), seenDeath)
}

// checkStopSignalsOnce stops the crawler on host1.
func (w *agentsWalk) checkStopSignalsOnce() {
	w.awaitShares("host1", "host2")
	w.reader.follow(script("host1", stopUnit+`; test $(systemctl show --value -p Result crawl) = success`))
	// Each child has ended by now, also those whose shards had moved before.
	if log := w.log("host1"); strings.Count(log, "term ") != strings.Count(log, "claim ") {
		w.t.Errorf("want one SIGTERM for each child:\n%s", log)
	}
	w.awaitShares("host2")
}

// takeOver returns the time from the kill of a member to the start of the last of its successors.
func (w *agentsWalk) takeOver(c crash) time.Duration {
	t := w.t
	t.Helper()
	w.reader.follow(script("host1", c.start))
	w.awaitShares("host1", "host2")
	before, deaths := w.starts(), w.seenDeaths()
	w.reader.follow(script("host1", "echo ${EPOCHREALTIME/./} >killed; "+c.kill))
	micros, err := strconv.ParseInt(strings.TrimSpace(run(t, toolLimit, "cat", w.file("host1", "killed"))), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	var took time.Duration
	until(t, patience, "the shards of "+c.name+" have successors", func() bool {
		for shard, s := range w.starts() {
			if before[shard].host == "host1" && s.token == before[shard].token {
				return false
			}
			took = max(took, s.at.Sub(time.UnixMicro(micros)))
		}
		return true
	})
	if took >= slowestTakeover {
		t.Fatalf("%s: the takeover took %v", c.name, took)
	}
	w.reader.follow(script("host1", c.after))
	until(t, patience, "the history says that the death of "+c.name+" was seen", func() bool { return w.seenDeaths() > deaths })
	w.awaitShares("host2")
	return took.Round(time.Millisecond)
}

// keepsPartitions requires that the members keep their sessions and their children through some commands,
// and that they are watched again afterwards.
func (w *agentsWalk) keepsPartitions(what string, blocks ...*block) {
	w.t.Helper()
	members := w.awaitShares("host1", "host2").Members
	before := w.log("host1") + w.log("host2")
	w.reader.follow(blocks...)
	w.reader.follow(script("here", `until ./muster groups describe crawl >/dev/null; do sleep 0.2; done`))
	if after := w.awaitShares("host1", "host2").Members; !slices.Equal(members, after) {
		w.t.Errorf("%s has changed the members from %v to %v", what, members, after)
	}
	if after := w.log("host1") + w.log("host2"); after != before {
		w.t.Errorf("%s has stopped or started children; before:\n%safter:\n%s", what, before, after)
	}
}

// daemonOf returns the node whose daemon has the connection of a host's agent.
func (w *agentsWalk) daemonOf(host string) string {
	var agents []struct {
		Host   string
		Daemon *int
	}
	fields(w.t, w.muster("cluster", "agents", "-o", "json"), &agents)
	for _, a := range agents {
		if a.Host == host && a.Daemon != nil {
			return fmt.Sprint("node", *a.Daemon)
		}
	}
	w.t.Fatalf("the agent of %s is not connected", host)
	return ""
}

// checkRestartBeforeTheAgentLooks holds the agent up until the unit runs again. The agent must still end the former session.
func (w *agentsWalk) checkRestartBeforeTheAgentLooks() {
	w.awaitShares("host1", "host2")
	deaths := w.seenDeaths()
	w.reader.follow(script("host1", startUnit+`
systemctl kill -s STOP muster-agent
kill -9 $victim
until pid=$(systemctl show --value -p MainPID crawl); [ $pid != 0 ] && [ $pid != $victim ]; do sleep 0.1; done
systemctl kill -s CONT muster-agent`))
	until(w.t, patience, "the history says that the death before the restart was seen", func() bool { return w.seenDeaths() > deaths })
}
