package conformance

import (
	"encoding/xml"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// These tests run the unmodified suites of two ZooKeeper clients against three daemons.
// The suites have fixed timeouts of a few seconds, so they run alone, and the daemons are
// built without the race detector.

const (
	noReconfig   = "Muster does not offer reconfig: etcd keeps the list of servers"
	noServer     = "tests the client alone, without a server"
	otherHandler = "repeats tests on another of the client's event loops"
)

// goZooKeeperLeftOut has the integration tests of go-zookeeper that do not run, with the reason.
var goZooKeeperLeftOut = map[string]string{
	"TestIntegration_IncrementalReconfig": noReconfig,
	"TestIntegration_Reconfig":            noReconfig,
}

// kazooLeftOut has the files and classes of kazoo's suite that do not run, with the reason.
var kazooLeftOut = map[string]string{
	"test_client.py::TestReconfig":         noReconfig,
	"test_connection.py::TestReadOnlyMode": "a daemon without a quorum does not serve reads",
	"test_sasl.py":                         "Muster does not offer SASL on this port",
	"test_build.py":                        "checks which ZooKeeper kazoo's own CI has installed",
	"test_eventlet_handler.py":             otherHandler,
	"test_gevent_handler.py":               otherHandler,
	"test_exceptions.py":                   noServer,
	"test_hosts.py":                        noServer,
	"test_paths.py":                        noServer,
	"test_retry.py":                        noServer,
	"test_security.py":                     noServer,
	"test_threading_handler.py":            noServer,
	"test_utils.py":                        noServer,
}

func TestGoZooKeeperSuite(t *testing.T) {
	s := newClientSuite(t, "zkServer.sh")
	s.goTool(".", "test", "-c", "-vet=off", "-o", s.path("zk.test"), "github.com/go-zookeeper/zk")
	passed := 0
	for name := range strings.FieldsSeq(s.runIsolated(t, s.path("zk.test"), "-test.list", "^TestIntegration_")) {
		if reason, ok := goZooKeeperLeftOut[name]; ok {
			t.Logf("left out %s: %s", name, reason)
			continue
		}
		// Each has a process of its own, because some fail by a panic.
		if t.Run(name, func(t *testing.T) {
			out := s.runIsolated(t, "ZOOKEEPER_BIN_PATH="+s.dir, s.path("zk.test"), "-test.v", "-test.timeout=10m", "-test.run=^"+name+"$")
			if !strings.Contains(out, "--- PASS: "+name+" ") {
				t.Error("the test has not passed")
			}
		}) {
			passed++
		}
	}
	s.wantPassed(passed, 26)
}

func TestKazooSuite(t *testing.T) {
	s := newClientSuite(t, "java")
	// With TRAVIS set, the suite chooses its tests by ZOOKEEPER_VERSION; 3.5 adds create2.
	argv := []string{"TRAVIS=true", "ZOOKEEPER_VERSION=3.5.0", "ZOOKEEPER_CLASSPATH=unused", "PATH=" + s.dir + ":" + os.Getenv("PATH")}
	argv = append(argv, s.pythonWith("kazoo", "requirements.txt")...)
	var chosen []string
	for _, name := range slices.Sorted(maps.Keys(kazooLeftOut)) {
		t.Logf("left out %s: %s", name, kazooLeftOut[name])
		chosen = append(chosen, "not ("+strings.ReplaceAll(name, "::", " and ")+")")
	}
	s.runIsolated(t, append(argv, "-m", "pytest", "--pyargs", "kazoo.tests", "-k", strings.Join(chosen, " and "),
		"-o", "faulthandler_timeout=300", // a test that hangs shows its threads
		"-v", "--tb=short", "--disable-warnings", "-p", "no:cacheprovider", "--junitxml", s.path("report.xml"))...)

	var report struct {
		Cases []struct {
			Class string `xml:"classname,attr"`
			Name  string `xml:"name,attr"`
			// A failure, an error or a skip.
			Problems []string `xml:",any"`
		} `xml:"testsuite>testcase"`
	}
	if err := xml.Unmarshal([]byte(s.contents(s.path("report.xml"))), &report); err != nil {
		t.Fatalf("pytest's report: %v", err)
	}
	passed := 0
	for _, c := range report.Cases {
		if len(c.Problems) > 0 {
			t.Errorf("%s.%s has not passed:\n%s", c.Class, c.Name, strings.Join(c.Problems, "\n"))
			continue
		}
		passed++
	}
	s.wantPassed(passed, 236)
}

// clientSuite is a sandbox in which a suite finds the shim in place of ZooKeeper.
type clientSuite struct{ outside }

func newClientSuite(t *testing.T, shimName string) *clientSuite {
	t.Helper()
	soakOnly(t, "a client's own suite takes minutes")
	probe := inOwnNetwork("setpriv", "--pdeathsig", "KILL", "true")
	if out, err := exec.CommandContext(t.Context(), probe[0], probe[1:]...).CombinedOutput(); err != nil {
		missing(t, fmt.Sprintf("cannot make a network namespace with util-linux and iproute2: %v: %s", err, out))
	}
	s := &clientSuite{outside{sandbox: newSandbox(t)}}
	s.link(must(t, os.Executable), shimName)
	if *binaryFlag != "" {
		s.link(must(t, musterBinary), "muster")
	} else {
		s.goTool("..", "build", "-o", s.path("muster"), "./cmd/muster")
	}
	return s
}

// inOwnNetwork gives a command a network with nothing but its own loopback. The suites
// choose ports without checking that they are free.
func inOwnNetwork(command ...string) []string {
	argv := []string{"unshare", "--net"}
	if os.Getuid() != 0 {
		argv = append(argv, "--map-root-user")
	}
	return slices.Concat(argv, []string{"sh", "-c", `ip link set lo up && exec "$@" 2>&1`, "sh"}, command)
}

func (s *clientSuite) link(program, name string) {
	s.t.Helper()
	if err := os.Symlink(program, s.path(name)); err != nil {
		s.t.Fatal(err)
	}
}

func (s *clientSuite) goTool(dir string, args ...string) {
	s.t.Helper()
	if out, err := exec.CommandContext(s.t.Context(), "go", append([]string{"-C", dir}, args...)...).CombinedOutput(); err != nil {
		s.t.Fatalf("go %s: %v\n%s", args[0], err, out)
	}
}

func (b *sandbox) contents(path string) string {
	b.t.Helper()
	return string(must(b.t, func() ([]byte, error) { return os.ReadFile(path) }))
}

// runIsolated runs a command, which may start with variables, and returns its output.
// It fails t unless the command succeeds.
func (s *clientSuite) runIsolated(t *testing.T, command ...string) string {
	t.Helper()
	const limit = 15 * time.Minute
	p := s.start("tool", nil, nil, inOwnNetwork(append([]string{"env", shimVariable + "=" + s.dir, "TMPDIR=" + s.dir}, command...)...)...)
	if p.AwaitEnd(t.Context(), limit) != nil {
		t.Errorf("the suite has not ended after %v", limit)
	}
	p.KillGroup() // a suite that has crashed leaves its daemons
	if !p.Cmd.ProcessState.Success() {
		t.Errorf("the suite ended with %s:\n%s", p.State(), tail(p.stdout))
	}
	s.checkDaemonLogs(t, p.Name)
	return s.contents(p.stdout)
}

var daemonCrash = regexp.MustCompile(`(?ms)^(panic: |fatal error: |WARNING: DATA RACE).{0,1000}`)

// checkDaemonLogs looks for crashes, which a client would hide by going to another daemon.
// It then renames the logs, so that the next run starts new ones.
func (s *clientSuite) checkDaemonLogs(t *testing.T, run string) {
	t.Helper()
	for _, log := range must(t, func() ([]string, error) { return filepath.Glob(s.path("daemon-*.log")) }) {
		name := filepath.Base(log)
		if crash := daemonCrash.FindString(s.contents(log)); crash != "" {
			t.Errorf("%s: %s", name, crash)
		} else if t.Failed() {
			t.Logf("--- %s\n%s", name, tail(log))
		}
		if err := os.Rename(log, s.path(run+"-"+name)); err != nil {
			t.Error(err)
		}
	}
}

func (s *clientSuite) wantPassed(passed, least int) {
	s.t.Helper()
	if passed < least {
		s.t.Fatalf("%d tests passed, want at least %d", passed, least)
	}
	s.t.Logf("%d tests passed", passed)
}
