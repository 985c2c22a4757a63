//go:build linux

package deploy

import (
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

// mostExposure is the largest score of `systemd-analyze security` that we accept, of
// 10. What is left of it is that the daemon talks to the network.
const mostExposure = 2.0

// TestUnit lets systemd itself judge the units, on a machine where they are installed. That
// they run there is for the pages to show.
func TestUnit(t *testing.T) {
	soakOnly(t, "boots systemd")
	home := t.TempDir()
	run(t, toolLimit, "cp", "-r", "../systemd/.", home)
	n := newNetwork(t, netip.MustParsePrefix("10.90.5.0/24"))
	m := n.boot("node1", n.address(11), n.address(11)+" node1\n", home)
	m.up()
	// verify asks only that the program is there and can be run.
	m.exec(t, "sh", "-ec", "cp *.service /etc/systemd/system; systemd-sysusers $PWD/*.sysusers; ln -s /bin/true /usr/local/bin/muster")
	for _, unit := range []string{"muster.service", "muster-agent.service", "worker.service"} {
		if out := m.exec(t, "systemd-analyze", "verify", "--man=no", "/etc/systemd/system/"+unit); out != "" {
			t.Errorf("systemd-analyze verify %s: %s", unit, out)
		}
	}
	for _, unit := range []string{"muster.service", "muster-agent.service"} {
		out := m.exec(t, "systemd-analyze", "security", "--offline=yes", "--no-pager", "/etc/systemd/system/"+unit)
		found := regexp.MustCompile(`Overall exposure level for \S+: ([0-9.]+) (\S+)`).FindStringSubmatch(out)
		if found == nil {
			t.Fatalf("systemd-analyze security: %s", out)
		}
		score, err := strconv.ParseFloat(found[1], 64)
		if err != nil || score > mostExposure {
			t.Errorf("%s: exposure %s, want at most %.1f\n%s", unit, found[1], mostExposure, out)
		}
		t.Logf("%s: exposure %s of 10, %s", unit, found[1], found[2])
	}
}

func TestAgentIsAsConfinedAsTheDaemon(t *testing.T) {
	_, confinement, found := strings.Cut(run(t, toolLimit, "grep", "^[A-Z]", "../systemd/muster.service"), "\nUMask=")
	if !found {
		t.Fatal("the daemon's unit has no UMask, with which its confinement begins")
	}
	wantSaid(t, run(t, toolLimit, "grep", "^[A-Z]", "../systemd/muster-agent.service"), confinement)
}

// unitMachine is a machine on which the unit is installed, and not started.
type unitMachine struct {
	*machine
	t *testing.T
}

// bootWithUnit gives the daemon its data directory, and further settings as lines of muster.env.
func bootWithUnit(t *testing.T, subnet, settings string) unitMachine {
	soakOnly(t, "boots systemd")
	home := t.TempDir()
	run(t, toolLimit, "cp", filepath.Join(in.Bin, "muster"), "../systemd/muster.service", "../systemd/muster.sysusers", home)
	writeFile(t, filepath.Join(home, "muster.env"), "MUSTER_DATA_DIR=/var/lib/muster\n"+settings, 0o644)
	n := newNetwork(t, netip.MustParsePrefix(subnet))
	m := unitMachine{n.boot("node1", n.address(11), n.address(11)+" node1\n", home), t}
	m.up()
	m.step(`install muster /usr/local/bin; cp muster.service /etc/systemd/system; systemd-sysusers $PWD/muster.sysusers
mkdir -m 0750 /etc/muster; cp muster.env /etc/muster; systemctl daemon-reload`)
	return m
}

// showFunction lets a script print a property of the unit.
const showFunction = `show() { systemctl show --value -p "$1" muster; }; `

func (m unitMachine) step(commands string) {
	m.t.Helper()
	m.exec(m.t, "sh", "-ec", showFunction+commands)
}

func (m unitMachine) await(condition string) {
	m.t.Helper()
	until(m.t, patience, condition, func() bool { return m.command("sh", "-ec", showFunction+condition).Run() == nil }, m.p)
}

// Operators send SIGHUP to have new certificates read, and the daemon then ends with status 0.
func TestUnitComesBackAfterSIGHUP(t *testing.T) {
	m := bootWithUnit(t, "10.90.15.0/24", "")
	m.step(`systemctl start muster; systemctl kill -s HUP muster`)
	m.await(`test $(show NRestarts):$(show SubState) = 1:running`)
	m.step(`systemctl stop muster; test $(show SubState):$(show Result) = dead:success`)
}

// threeMembers are the settings of a node whose two neighbours never start.
const threeMembers = "MUSTER_ETCD_INITIAL_CLUSTER=muster-1=http://127.0.0.1:2380,muster-2=http://127.0.0.1:2480,muster-3=http://127.0.0.1:2580\n"

func TestJournalKnowsWarningsAndErrors(t *testing.T) {
	m := bootWithUnit(t, "10.90.16.0/24", threeMembers)
	m.step(`systemctl start --no-block muster`)
	m.await(`journalctl -u muster -o cat -p warning..warning | grep '^time=.* level=WARN .*waits for muster-2'`)
	m.step(`echo MUSTER_LOG_LEVEL=loud >>/etc/muster/muster.env; systemctl restart --no-block muster`)
	m.await(`journalctl -t muster -o cat -p err | grep '^muster: --log-level'`)
}

func TestUnitSaysThatItWaitsForAQuorum(t *testing.T) {
	m := bootWithUnit(t, "10.90.17.0/24", threeMembers)
	m.step(`systemctl start --no-block muster`)
	m.await(`show StatusText | grep '^waiting: .*waits for muster-2'`)
}

// exec runs a command on the machine to its end; it must succeed.
func (m *machine) exec(t *testing.T, argv ...string) string {
	t.Helper()
	cmd := m.command(argv...)
	return run(t, time.Minute, append([]string{"env"}, append(cmd.Env, cmd.Args...)...)...)
}

// systemd warns at each start if the directory's mode differs from the unit's.
func TestConfigurationDirectoryMode(t *testing.T) {
	find := func(file, pattern string) string {
		data, err := os.ReadFile(file)
		found := regexp.MustCompile(pattern).FindSubmatch(data)
		if found == nil {
			t.Fatalf("no %q in %s: %v", pattern, file, err)
		}
		return string(found[1])
	}
	page := find("../../docs/deploy.md", `install -m (\d+) .*-d /etc/muster\n`)
	if unit := find("../systemd/muster.service", `ConfigurationDirectoryMode=(\d+)`); unit != page {
		t.Errorf("the unit says %s, the page %s", unit, page)
	}
}
