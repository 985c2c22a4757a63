//go:build integration

package tests

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// fullPipe returns a pipe in which each write waits until r is read.
func fullPipe(t *testing.T) (r, w *os.File) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		r.Close()
		w.Close()
	})
	size, err := unix.FcntlInt(w.Fd(), unix.F_SETPIPE_SZ, 1)
	if err == nil {
		_, err = w.WriteString(strings.Repeat("\n", size))
	}
	if err != nil {
		t.Fatal(err)
	}
	return r, w
}

// readRest returns what the processes write to a fullPipe until they have ended.
func readRest(t *testing.T, r, w *os.File) string {
	t.Helper()
	w.Close()
	text, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// afterShell starts the process from a shell that has run script.
func afterShell(script string) func(*exec.Cmd) {
	return func(cmd *exec.Cmd) {
		cmd.Args = append([]string{"sh", "-c", script + "\n" + `exec "$@"`, "sh", fmt.Sprintf("/proc/%d/exe", os.Getpid())}, cmd.Args[1:]...)
		cmd.Path = "/bin/sh"
	}
}

// catchHangups keeps the test's processes from inheriting an ignored SIGHUP, as under nohup.
func catchHangups() {
	if signal.Ignored(syscall.SIGHUP) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}
}

// awaitFiles waits until the child of each partition has made the file $JOURNAL.name.{partition}.
func (g *runGroup) awaitFiles(name string) {
	g.t.Helper()
	g.eventually("not all children are "+name, func() bool {
		list, _ := filepath.Glob(g.journal + "." + name + ".*")
		return len(list) == 4
	})
}

func (m *member) stopWith(sig syscall.Signal) {
	m.g.t.Helper()
	m.signal(sig)
	if status := m.wait(); status != 0 {
		m.g.t.Errorf("exit status %d after the signal %q", status, sig)
	}
}

func TestRunWorksAndStopsWithABlockedLog(t *testing.T) {
	t.Parallel()
	g := newRunGroup(t)
	_, blocked := fullPipe(t)
	first := g.runWith(func(cmd *exec.Cmd) { cmd.Stderr = blocked }, "--", "sh", "-c", worker)
	g.owns(map[*member]int{first: 4})
	unread, closed := fullPipe(t)
	unread.Close()
	second := g.runWith(func(cmd *exec.Cmd) { cmd.Stderr = closed }, "--", "sh", "-c", worker)
	g.owns(map[*member]int{first: 2, second: 2})
	first.stopWith(syscall.SIGTERM)
	g.owns(map[*member]int{second: 4})
	second.stopWith(syscall.SIGTERM)
}

func TestALateReaderGetsTheWholeLog(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	r, w := fullPipe(t)
	m := g.runWith(func(cmd *exec.Cmd) { cmd.Stderr = w }, "--", "sh", "-c", worker)
	g.owns(map[*member]int{m: 4})
	m.signal(syscall.SIGTERM)
	g.eventually("owner keys are left", func() bool { return len(g.ownerKeys()) == 0 })
	if log := readRest(t, r, w); strings.Count(log, "child started") != 4 || strings.Count(log, "partition given up") != 4 {
		t.Errorf("the log lacks lines:\n%s", strings.TrimSpace(log))
	}
}

func TestServerAndConsumeWorkWithBlockedLogsUntilAHangup(t *testing.T) {
	t.Parallel()
	catchHangups()
	g := newRunGroup(t)
	_, blocked := fullPipe(t)
	server := (&member{g: g}).start(func(cmd *exec.Cmd) { cmd.Stdout, cmd.Stderr = blocked, blocked },
		"server", "--broker-id", "1", "--data-dir", t.TempDir(), "--listen", daemontest.Address(t), "--etcd-external", g.st.Endpoint,
		"--offsets-topic-num-partitions", "1", "--http", daemontest.Address(t), "--log-level", "debug")
	g.eventually("the daemon does not register", func() bool {
		live, _, _ := registry.LiveBrokers(t.Context(), g.st, "")
		return len(live) == 1
	})
	at := " --etcd-endpoints " + g.st.Endpoint
	mustCall(t, 0, "topics create orders"+at)
	mustCall(t, 0, "produce orders"+at)
	consumer := (&member{g: g}).start(func(cmd *exec.Cmd) { cmd.Stderr = blocked },
		strings.Fields("consume orders -g shop --from-beginning --log-level debug --set zookeeper.session.timeout.ms=60000"+at)...)
	g.eventually("no record is printed", func() bool { return consumer.out.Contains("input") })
	consumer.signal(syscall.SIGHUP)
	server.signal(syscall.SIGHUP)
	if consumed, served := consumer.wait(), server.wait(); consumed != 0 || served != 0 {
		t.Errorf("consume exits with %d, and server with %d", consumed, served)
	}
}

func TestTheLinesOfAClosedLogAreCounted(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	unread, closed := fullPipe(t)
	unread.Close()
	withoutLog := func(cmd *exec.Cmd) { cmd.Stderr = closed }
	ofDaemon, ofMember := daemontest.Address(t), daemontest.Address(t)
	(&member{g: g}).start(withoutLog, "server", "--broker-id", "1", "--data-dir", t.TempDir(), "--listen", daemontest.Address(t),
		"--etcd-external", g.st.Endpoint, "--offsets-topic-num-partitions", "1", "--http", ofDaemon)
	g.runWith(withoutLog, "--http", ofMember, "--", "sleep", "1000")
	counted := regexp.MustCompile(`\nmuster_log_lines_dropped_total [1-9]`)
	for _, address := range []string{ofDaemon, ofMember} {
		g.eventually("no dropped line is counted at "+address, func() bool {
			res, err := http.Get("http://" + address + "/metrics")
			if err != nil {
				return false
			}
			defer res.Body.Close()
			page, _ := io.ReadAll(res.Body) // a part only makes the test wait longer
			return counted.Match(page)
		})
	}
}

func TestRunReaps(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	// The shell leaves a child to muster run itself, as orphans come to the first process of a container.
	inherited := afterShell(`(until [ -e $JOURNAL.end ]; do sleep 0.02; done) & echo $! >>$JOURNAL`)
	m := g.runWith(inherited, "--", "sh", "-c", `for i in 1 2 3 4 5; do (sleep 0.05 & echo $! >>$JOURNAL); done; touch $JOURNAL.up.{partition}; exec sleep 1000`)
	g.awaitFiles("up")
	write(t, g.journal+".end", "")
	pids := strings.Fields(g.journalText())
	if len(pids) != 21 {
		t.Fatalf("the orphans are %v", pids)
	}
	for _, pid := range pids {
		g.eventually("orphan "+pid+" is not reaped", func() bool {
			_, err := os.Stat("/proc/" + pid)
			return err != nil
		})
	}
	m.stopWith(syscall.SIGTERM)
}

func TestRunPrefixLosesNoLastLines(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	r, w := fullPipe(t)
	// All lines fit into the children's own pipes, so the children end while nothing is read.
	m := g.runWith(func(cmd *exec.Cmd) { cmd.Stdout = w }, "--prefix", "--on-exit", "stop", "--", "sh", "-c",
		`seq 5000; printf LAST; touch $JOURNAL.done.{partition}; until [ -e $JOURNAL.end ]; do sleep 0.02; done; exit 3`)
	g.awaitFiles("done")
	write(t, g.journal+".end", "")
	g.eventually("owner keys are left", func() bool { return len(g.ownerKeys()) == 0 })
	out := readRest(t, r, w)
	if lines, last := strings.Count(out, "shards 0-"), strings.Count(out, " LAST\n"); lines != 4*5001 || last != 4 {
		t.Errorf("%d lines have arrived, and %d last ones", lines, last)
	}
	if status := m.wait(); status != 1 {
		t.Errorf("exit status %d", status)
	}
}

func TestRunPrefixCopiesStdoutAndStopsBesideABlockedStderr(t *testing.T) {
	t.Parallel()
	g := newRunGroup(t)
	_, blocked := fullPipe(t)
	m := g.runWith(func(cmd *exec.Cmd) { cmd.Stderr = blocked }, "--prefix", "--", "sh", "-c", `echo trouble >&2; seq 20000; echo LAST; exec sleep 1000`)
	g.eventually("stdout waits for stderr", func() bool { return strings.Count(m.out.String(), " LAST\n") == 4 })
	m.stopWith(syscall.SIGTERM)
}

func TestRunSendsTheChosenSignal(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	m := g.run("--stop-signal", "usr1", "--grace", "1h", "--", "sh", "-c", `
		setsid sh -c 'trap "touch $JOURNAL.stray-asked.{partition}; exit" USR1; touch $JOURNAL.stray.{partition}; while :; do sleep 0.02; done' &
		trap 'touch $JOURNAL.asked.{partition}; exit' USR1; touch $JOURNAL.up.{partition}; while :; do sleep 0.02; done`)
	g.awaitFiles("up")
	g.awaitFiles("stray")
	m.stopWith(syscall.SIGTERM)
	g.awaitFiles("asked")
	g.awaitFiles("stray-asked")
}

// slowToStop takes the stop signal, and ends only when the test says so.
const slowToStop = `trap 'touch $JOURNAL.asked.{partition}' TERM; touch $JOURNAL.up.{partition}
until [ -e $JOURNAL.end ]; do sleep 0.02; done; touch $JOURNAL.ended.{partition}`

func TestRunStopsGracefullyAtAnyNumberOfHangups(t *testing.T) {
	parallel(t)
	catchHangups()
	for _, first := range []syscall.Signal{syscall.SIGHUP, syscall.SIGTERM} {
		g := newRunGroup(t)
		m := g.run("--grace", "1h", "--", "sh", "-c", slowToStop)
		g.awaitFiles("up")
		m.signal(first)
		g.awaitFiles("asked")
		m.signal(syscall.SIGHUP)
		mustCall(t, 0, "groups describe g --etcd-endpoints "+g.st.Endpoint) // meanwhile a hurried member would kill
		write(t, g.journal+".end", "")
		if status := m.wait(); status != 0 {
			t.Fatalf("exit status %d", status)
		}
		g.awaitFiles("ended")
	}
}

func TestRunStopsGracefullyAtQuit(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	m := g.run("--grace", "1h", "--", "sh", "-c", slowToStop)
	g.awaitFiles("up")
	m.signal(syscall.SIGQUIT)
	g.awaitFiles("asked")
	m.askAgain(syscall.SIGQUIT)
	m.finish()
	if !m.err.Contains("second signal") {
		t.Error("the log does not say why the children were killed")
	}
}

func TestRunTakesTwoSignalsAtOnceForOneRequest(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	m := g.run("--grace", "1h", "--", "sh", "-c", slowToStop)
	g.awaitFiles("up")
	m.freeze(func(int) bool { return true }) // so that both arrive together, however slow this test is
	m.signal(syscall.SIGINT)
	m.signal(syscall.SIGTERM)
	m.signal(syscall.SIGCONT)
	g.awaitFiles("asked")
	write(t, g.journal+".end", "")
	m.finish()
	g.awaitFiles("ended")
}

func TestRunDoesNotCountAHangupAsTheFirstSignal(t *testing.T) {
	parallel(t)
	catchHangups()
	g := newRunGroup(t)
	m := g.run("--grace", "1h", "--", "sh", "-c", slowToStop)
	g.awaitFiles("up")
	m.signal(syscall.SIGHUP)
	g.awaitFiles("asked")
	m.signal(syscall.SIGTERM)
	mustCall(t, 0, "groups describe g --etcd-endpoints "+g.st.Endpoint) // meanwhile a hurried member would kill
	write(t, g.journal+".end", "")
	if status := m.wait(); status != 0 {
		t.Fatalf("exit status %d", status)
	}
	g.awaitFiles("ended")
}

func TestRunNamesTheFlagThatIsWrong(t *testing.T) {
	for _, wrong := range []string{"--lease-grace=-1s", "--lease-grace=1h", "--stop-signal=65", "--stop-signal=STOP", "--grace=-1s", "--on-exit=never"} {
		flag, _, _ := strings.Cut(wrong, "=")
		status, _, stderr := call(t, "run", "-g", "g", "-t", "t", wrong, "--", "true")
		if status != 2 || !strings.Contains(stderr, flag) || strings.Contains(stderr, "longer session") != (wrong == "--lease-grace=1h") {
			t.Errorf("%s: status %d, %s", wrong, status, stderr)
		}
	}
}

func TestRunUnderNohupIgnoresHangups(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	first := g.runWith(afterShell(`trap '' HUP`), "--", "sh", "-c", worker)
	g.owns(map[*member]int{first: 4})
	first.signal(syscall.SIGHUP)
	second := g.run("--", "sh", "-c", worker)
	g.owns(map[*member]int{first: 2, second: 2})
	first.stopWith(syscall.SIGTERM)
}

// A frozen member renews no lease. Its children are asked in time, and a renewal brings them back
// under the same ownership, although their status 0 would end the run.
func TestRunAsksChildrenBeforeTheLeaseEnds(t *testing.T) {
	t.Parallel()
	g := newRunGroup(t)
	m := g.run("--session-timeout", "14s", "--lease-grace", "7s", "--on-exit", "stop", "--", "sh", "-c",
		`trap 'touch $JOURNAL.asked.{partition}; exit 0' TERM; echo {fence} >>$JOURNAL.up.{partition}; while :; do sleep 0.02; done`)
	g.awaitFiles("up")
	m.signal(syscall.SIGSTOP)
	g.awaitFiles("asked")
	m.signal(syscall.SIGCONT)
	for p := range 4 {
		g.eventually("a child is not started again with its token", func() bool {
			text, _ := os.ReadFile(g.journal + ".up." + strconv.Itoa(p))
			fences := strings.Fields(string(text))
			return len(fences) >= 2 && fences[0] == fences[1]
		})
	}
	m.stopWith(syscall.SIGTERM)
}

// It is not parallel, because "run" in this process would reap the children of other tests.
func TestRunDoesNotSteerItsChildrensMuster(t *testing.T) {
	d, st := startDaemon(t, daemonConfig(t))
	endpoint := d.EtcdEndpoints()[0]
	at := " --etcd-endpoints " + endpoint
	mustCall(t, 0, "topics create one --no-log"+at)
	mustCall(t, 0, "topics create seeds"+at)
	mustCall(t, 0, "produce seeds"+at)
	consume := fmt.Sprintf("/proc/%d/exe consume seeds -e%s", os.Getpid(), at)
	script := "set -e; " + consume + " -p {partition}; MUSTER_GROUP=own " + consume + " --from-beginning; " + consume + " --from-beginning -g $MUSTER_GROUP-too"
	status, stdout, stderr := call(t, "run", "-g", "g", "-t", "one", "--session-timeout", runTTL, "--on-exit", "stop", "--etcd-endpoints", endpoint, "--", "sh", "-c", script)
	if status != 0 || strings.Count(stdout, "input\n") != 3 || strings.Count(stderr, "MUSTER_GROUP is ignored") != 1 {
		t.Errorf("status %d, %s%s", status, stdout, stderr)
	}
	for group, want := range map[string]int{"g": 0, "own": 1, "g-too": 1} {
		if kvs, _, err := registry.List(t.Context(), st, registry.Root("").Group(group).Offsets(), 0); err != nil || len(kvs) != want {
			t.Errorf("group %s has the offsets %v, %v", group, kvs, err)
		}
	}
}

func TestTwoThousandChildrenOutlastAJoin(t *testing.T) {
	soak.Only(t, "starts 4,000 processes")
	const children = 2000
	g := newRunGroup(t)
	if _, err := registry.CreateTopic(t.Context(), g.st, "", registry.TopicSpec{Name: "many", Partitions: children - 4, NoLog: true}, nil); err != nil {
		t.Fatal(err)
	}
	awaitStarts := func(m *member, want int) {
		t.Helper()
		wait.Within(t, 5*runPatience, func() string {
			started := strings.Count(m.err.String(), "child started")
			return unless(started >= want, m.id, "has started", started)
		})
	}
	args := []string{"--topic", "many", "--session-timeout", "20s", "--grace", "1m", "--", "sleep", "1000"}
	first := g.run(args...)
	awaitStarts(first, children)
	second := g.run(args...)
	awaitStarts(second, children/2)
	second.stopWith(syscall.SIGTERM)
	awaitStarts(first, children*3/2)
	first.stopWith(syscall.SIGTERM)
	for m, want := range map[*member]int{first: children * 3 / 2, second: children / 2} {
		log := m.err.String()
		if started, stopped := strings.Count(log, "child started"), strings.Count(log, `how="signal: terminated"`); started != want || stopped != want {
			t.Errorf("%s has started %d children and stopped %d with SIGTERM, want %d", m.id, started, stopped, want)
		}
	}
}
