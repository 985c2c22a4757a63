//go:build integration

package tests

import (
	"cmp"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/cgrouptest"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// agentHost is a further host: an agent's socket, and the members that use it.
type agentHost struct {
	t      *testing.T
	socket string
	log    locked.Buffer // of its agents
}

func newAgentHost(t *testing.T) *agentHost {
	return &agentHost{t: t, socket: filepath.Join(daemontest.Dir(t), "s")}
}

func (h *agentHost) startAgent(prints, flags string) (stop func()) {
	h.t.Helper()
	return keepRunning(h.t, &h.log, prints, strings.Fields("agent --local-socket "+h.socket+" "+flags)...)
}

// startMember starts a process. The lease of its session would outlast the test's patience.
func (h *agentHost) startMember(attr *syscall.SysProcAttr, line string, command ...string) (*exec.Cmd, *locked.Buffer) {
	h.t.Helper()
	var log locked.Buffer
	timeout := " --session-timeout 60s"
	if strings.HasPrefix(line, "consume") {
		timeout = " --set zookeeper.session.timeout.ms=60000"
	}
	cmd := testedCommand(h.t.Context(), append(strings.Fields(line+timeout), command...))
	cmd.Env, cmd.Stderr, cmd.SysProcAttr = append(cmd.Env, "MUSTER_LOCAL_SOCKET="+h.socket), &log, attr
	cmd.WaitDelay = time.Second
	if err := cmd.Start(); err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if h.t.Failed() {
			h.t.Logf("%s: %s", line, &log)
		}
	})
	return cmd, &log
}

func awaitWatched(t *testing.T, group, member, want string) {
	t.Helper()
	row := regexp.MustCompile(`(?m)^MEMBER .* WATCHED +PID\n(.+\n)*` + member + ` .* ` + want + ` +\d+$`)
	wait.For(t, func() string {
		_, stdout, stderr := call(t, strings.Fields("groups describe "+group)...)
		return unless(row.MatchString(stdout), member, "is not watched:", want, stdout, stderr)
	})
}

func TestAgentOnASecureCluster(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	n.addWorker(t, "crawler", "crawl", "orders")
	mustCall(t, 0, "topics create orders"+n.admin)
	mustCall(t, 0, "produce orders"+n.admin)
	mustCall(t, 0, "users create alice --password-file -"+n.admin)
	mustCall(t, 1, "profiles create alice --agent --dir "+n.dir, "user alice exists")
	mustCall(t, 2, "profiles create agents --agent --super --dir "+n.dir)
	mustCall(t, 0, "profiles create agents --agent --dir "+n.dir)
	mustCall(t, 0, "profiles renew agents --dir "+n.dir)
	mustCall(t, 0, "profiles list -o json"+n.viewer, `"rights": "agent"`)
	mustCall(t, 0, "acls create --user agents --operation all --topic * --group * --cluster"+n.admin, "no ACL applies")
	mustCall(t, 1, "acls check --user agents --operation read --topic orders"+n.admin, "an agent only reports deaths")
	for _, flags := range []string{"--super", "--network 127.0.0.0/8", "--password-file -"} {
		mustCall(t, 1, "users alter agents "+flags+n.admin, "is for agents")
	}
	for _, line := range []string{"consume orders --from-beginning -e", "consume orders -g crawl", "produce orders", "topics delete orders", "users create bob --super"} {
		mustCall(t, 1, line+n.as("agents"))
	}

	h, address := newAgentHost(t), daemontest.Address(t)
	member, log := h.startMember(nil, "consume orders -g crawl --id one"+n.as("crawler"))
	wait.Until(t, "the member warns of the missing socket", func() bool { return log.HasLine("level=WARN", "not watched", h.socket) })
	for _, other := range []string{n.as("crawler"), n.viewer} {
		stop := h.startAgent("created with --agent", other)
		awaitWatched(t, "crawl"+n.admin, "one", "no")
		stop()
	}
	if h.log.Contains("ready\n") {
		t.Errorf("an agent without its right is ready: %s", &h.log)
	}
	for range 2 { // the member asks the successor
		stop := h.startAgent("ready\n", n.as("agents"))
		awaitWatched(t, "crawl"+n.as("crawler"), "one", "yes")
		stop()
		awaitWatched(t, "crawl"+n.viewer, "one", "no")
	}
	h.startAgent("ready\n", "--http "+address+n.as("agents"))
	awaitCall(t, "groups describe crawl -o json"+n.viewer, `"watched": "yes"`)
	awaitCall(t, "status --settle 1ms"+n.viewer, "healthy: cluster prod; 1 daemon up, 1 agent;")
	host, _ := os.Hostname()
	matches(t, mustCall(t, 0, "cluster agents"+n.viewer), `HOST +VERSION +MEMBERS +STATE`, regexp.QuoteMeta(host)+` +\S+ +1 +connected +1 +127\.0\.0\.1`)
	mustCall(t, 0, "cluster agents"+n.as("crawler"), "unknown", "permission denied")

	mustCall(t, 0, "registry rotate-key"+n.admin)
	awaitWatched(t, "crawl"+n.viewer, "one", "yes")
	if err := member.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	awaitCall(t, "groups history crawl"+n.viewer, "one died (seen by")
	if got := strings.Count(log.String(), "msg=registered"); got != 1 {
		t.Errorf("the member has registered %d times", got)
	}
	wait.For(t, func() string {
		_, page := getPage(t, address, "/metrics")
		return unless(strings.Contains(page, `muster_agent_reports_total{result="settled"} 1`) && strings.Contains(page, "muster_agent_ready 1"), page)
	})

	_, log = h.startMember(nil, "consume orders -g crawl --id two"+n.as("crawler"))
	awaitWatched(t, "crawl"+n.viewer, "two", "yes")
	mustCall(t, 0, "profiles revoke agents"+n.admin)
	wait.Until(t, "the member hears why", func() bool { return log.HasLine("level=WARN", "not watched", "revoked") })
	awaitWatched(t, "crawl"+n.viewer, "two", "no")
	if status, page := getPage(t, address, "/readyz"); status != 503 {
		t.Errorf("/readyz: %d %s", status, page)
	}
	mustCall(t, 0, "profiles create agents --agent --dir "+n.dir)
}

func getPage(t *testing.T, address, path string) (status int, body string) {
	t.Helper()
	res, err := http.Get("http://" + address + path)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body)
	return res.StatusCode, string(text)
}

// The role and the rights are those of the manual.
func TestAgentWithAnExternalEtcd(t *testing.T) {
	parallel(t)
	g := newGuarded(t)
	g.addDocumentedRole("agent")
	alice, h := strings.Join(g.as("alice", ""), " "), newAgentHost(t)
	h.startAgent("no cluster at the registry root", strings.Join(g.as("agent", ""), " "))
	g.start("ready", g.as("alice", "server", "--data-dir", filepath.Join(g.dir, "data"), "--listen", "127.0.0.1:0", "--acls", "enforce", "--session-timeout", "60s")...)
	mustCall(t, 0, "topics create orders"+alice)
	member, log := h.startMember(nil, "consume orders -g crawl --id one"+alice)
	awaitWatched(t, "crawl"+alice, "one", "no")
	mustCall(t, 0, "users create hosts --network 127.0.0.0/8"+alice)
	mustCall(t, 0, "acls create --user hosts --operation read --group shop"+alice)
	wait.Until(t, "the agent is ready", func() bool { return h.log.Contains("ready\n") })
	_, other := h.startMember(nil, "consume orders -g crawl --id two"+alice)
	wait.Until(t, "a member of another group is refused", func() bool { return other.HasLine("level=WARN", "needs the right read") })

	mustCall(t, 0, "acls create --user hosts --operation read --group crawl"+alice)
	awaitWatched(t, "crawl"+alice, "one", "yes")
	awaitCall(t, "status --settle 1ms"+alice, "1 agent;")
	if err := member.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	awaitCall(t, "groups history crawl"+alice, "one died (seen by")
	if !log.Contains("is watched now") {
		t.Errorf("the member has not taken its warning back: %s", log)
	}

	awaitWatched(t, "crawl"+alice, "two", "yes")
	mustCall(t, 0, "acls delete --user hosts --operation read --group crawl"+alice)
	awaitWatched(t, "crawl"+alice, "two", "no")
	wait.Until(t, "the agent withdraws its word", func() bool { return strings.Count(other.String(), "needs the right read") == 2 })
}

// The watchdog dies with the main process, as under a unit with KillMode=mixed, but a grandchild survives for a while.
func TestParentsAreWatchedWithTheirDescendants(t *testing.T) {
	parallel(t)
	cgrouptest.New(t) // it skips the test before a daemon starts
	d, _ := startDaemon(t, daemonConfig(t))
	at, h := " --etcd-endpoints "+d.EtcdEndpoints()[0], newAgentHost(t)
	h.startAgent("ready\n", at)
	mustCall(t, 0, "topics create orders"+at)
	mustCall(t, 0, "produce orders"+at)
	for group, c := range map[string]struct{ line, before string }{"run": {"run -t orders", "-- sh -c"}, "exec": {"consume orders --from-beginning", "--exec"}} {
		cgroup, pidFile := cgrouptest.New(t), filepath.Join(daemontest.Dir(t), "pid")
		h.startMember(cgroup.Attr(), c.line+" --id one -g "+group+at, append(strings.Fields(c.before), "setsid sleep 1000 & echo $! >"+pidFile+"; wait")...)
		awaitWatched(t, group+at, "one", "yes")
		var survivor int
		wait.Until(t, "the grandchild runs", func() bool {
			text, _ := os.ReadFile(pidFile)
			survivor, _ = strconv.Atoi(strings.TrimSpace(string(text)))
			return survivor > 0
		})
		victims := slices.DeleteFunc(cgroup.Pids(), func(pid int) bool { return pid == survivor })
		for _, pid := range victims {
			_ = syscall.Kill(pid, syscall.SIGSTOP) // or one of them would clean up after another
			wait.Until(t, "it has stopped", func() bool { return isStopped(pid) })
		}
		slices.SortFunc(victims, func(a, b int) int { return cmp.Compare(depthOf(b), depthOf(a)) }) // the main process's end would wake the watchdog
		for _, pid := range victims {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
		wait.Until(t, "only the grandchild is left", func() bool { return slices.Equal(cgroup.Pids(), []int{survivor}) })

		later, _ := h.startMember(nil, "consume orders --id later -g after-"+group+at)
		awaitWatched(t, "after-"+group+at, "later", "yes")
		_ = later.Process.Kill()
		awaitCall(t, "groups describe after-"+group+at, "0 members")
		mustCall(t, 0, "groups describe "+group+at, "1 member")
		cgroup.Kill()
		awaitCall(t, "groups history "+group+at, "one died (seen by")
	}
}

// depthOf returns how many ancestors a process has.
func depthOf(pid int) (depth int) {
	for ; pid > 1; depth++ {
		_, pid = processStat(pid)
	}
	return depth
}

// The cluster has another id afterwards, which a running member must learn.
func TestMemberIsWatchedInARebuiltCluster(t *testing.T) {
	parallel(t)
	cfg := daemonConfig(t)
	d := daemontest.Start(t, cfg)
	at, h := " --etcd-endpoints "+d.EtcdEndpoints()[0], newAgentHost(t)
	h.startAgent("ready\n", at)
	mustCall(t, 0, "topics create orders"+at)
	h.startMember(nil, "consume orders -g crawl --id one"+at)
	awaitWatched(t, "crawl"+at, "one", "yes")
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	cfg.DataDir = daemontest.Dir(t)
	daemontest.Start(t, cfg)
	mustCall(t, 0, "topics create orders"+at)
	awaitWatched(t, "crawl"+at, "one", "yes")
}

func TestWaitingAgentFollowsItsProfile(t *testing.T) {
	parallel(t)
	d, _ := startDaemon(t, daemonConfig(t))
	file, h := filepath.Join(t.TempDir(), "agents.profile"), newAgentHost(t)
	write(t, file, "etcd-endpoints=http://"+daemontest.Address(t)+"\n")
	h.startAgent("cannot watch members", "--profile "+file)
	write(t, file, "etcd-endpoints="+d.EtcdEndpoints()[0]+"\n")
	wait.Until(t, "the agent is ready", func() bool { return h.log.Contains("ready\n") })
}

func TestAgentRefusesWrongSettings(t *testing.T) {
	parallel(t)
	dir := daemontest.Dir(t)
	write(t, dir+"/file", "precious")
	mustCall(t, 1, "agent --local-socket "+dir+"/file", "is not a socket")
	mustCall(t, 1, "agent --local-socket "+dir+"/none/s", "no such file", "--local-socket")
	mustCall(t, 2, "agent --local-socket @name", "want a file")
	mustCall(t, 1, "agent --etcd-user alice --local-socket "+dir+"/s", "user and password go together")
	h, away := newAgentHost(t), " --etcd-endpoints http://"+daemontest.Address(t)
	h.startAgent("watching consumers", away)
	mustCall(t, 1, "agent --local-socket "+h.socket+away, "it is in use")
}

func TestAgentIsUnreadyWithoutItsSocketFile(t *testing.T) {
	parallel(t)
	h, address := newAgentHost(t), daemontest.Address(t)
	h.startAgent("cannot watch members", "--http "+address+" --etcd-endpoints http://"+daemontest.Address(t))
	if err := errors.Join(os.WriteFile(h.socket+"2", nil, 0o600), os.Rename(h.socket+"2", h.socket)); err != nil {
		t.Fatal(err)
	}
	wait.For(t, func() string {
		status, page := getPage(t, address, "/readyz")
		return unless(status == 503 && strings.Contains(page, "it exists and is not a socket"), page)
	})
}
