//go:build integration

package tests

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// Partitions go from member to member: the child of the one, with all that it has
// started, is gone before the owner key is, and so before the child of the other starts.
func TestRunHandsOver(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	deleted := g.watchReleases()
	first := g.run("--", "sh", "-c", worker)
	g.owns(map[*member]int{first: 4})
	second := g.run("--", "sh", "-c", worker)
	g.owns(map[*member]int{first: 2, second: 2})
	first.signal(syscall.SIGTERM)
	if status := first.wait(); status != 0 {
		t.Errorf("exit status %d", status)
	}
	g.owns(map[*member]int{second: 4})
	second.signal(syscall.SIGINT)
	if status := second.wait(); status != 0 {
		t.Errorf("exit status %d", status)
	}
	g.eventually("owner keys are left", func() bool { return deleted() == 8 })
	if keys := g.ownerKeys(); len(keys) > 0 {
		t.Errorf("left: %v", keys)
	}
	g.noTwoAtOnce()
}

// A member that is killed takes its children along, at once, and then its lease: the
// children of the other begin within half a second, after the end of the former ones
// and long before the lease would have run out. Other work only adds to that
// time, so the fastest of five kills counts. A slow machine has half of the time of a join.
func TestRunKilled(t *testing.T) {
	const soon, kills = 500 * time.Millisecond, 5
	g := newRunGroup(t)
	other := g.run("--", "sh", "-c", worker)
	g.owns(map[*member]int{other: 4})
	quick := false
	for range kills {
		began := time.Now()
		first := g.run("--", "sh", "-c", worker)
		g.owns(map[*member]int{other: 2, first: 2})
		killed := time.Now()
		first.signal(syscall.SIGKILL)
		g.owns(map[*member]int{other: 4})
		took := time.Duration(0)
		for _, s := range g.spans() {
			if s.first.After(killed) {
				took = max(took, s.first.Sub(killed))
			}
		}
		limit := max(soon, killed.Sub(began)/2)
		t.Logf("taken over after %s, want %s", took, limit)
		quick = quick || took <= limit
		if quick && !soak.Enabled() {
			break
		}
	}
	// By now a former child that had been left would have gone on writing.
	seen := len(g.journalText())
	g.eventually("nobody is at work", func() bool { return len(g.journalText()) > seen+1000 })
	g.noTwoAtOnce()
	if !quick {
		t.Error("not once taken over in time")
	}
}

// A member that is stopped for longer than its lease lasts has no child when another
// has its partitions, and starts new ones when it goes on. Its watchdog has a tenth of the
// lease for that: 2 s, longer than a busy machine keeps it from its work.
func TestRunStopped(t *testing.T) {
	soak.Only(t, "waits for a session of 20 s")
	g := newRunGroup(t)
	g.watchReleases()
	first := g.run("--session-timeout", "20s", "--", "sh", "-c", worker)
	g.owns(map[*member]int{first: 4})
	second := g.run("--", "sh", "-c", worker)
	for range 2 {
		g.owns(map[*member]int{first: 2, second: 2})
		first.freeze(func(watchdog int) bool { return !isStopped(watchdog) })
		g.owns(map[*member]int{second: 4})
		g.noTwoAtOnce()
		first.signal(syscall.SIGCONT)
	}
	g.owns(map[*member]int{first: 2, second: 2})
	g.noTwoAtOnce()
}

// A member that is killed while its watchdog is stopped: the kernel wakes that.
func TestRunKilledWhileTheWatchdogIsStopped(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	first := g.run("--", "sh", "-c", worker)
	g.owns(map[*member]int{first: 4})
	// Frozen, since it would soon replace a watchdog that is stopped.
	first.freeze(func(watchdog int) bool { return syscall.Kill(watchdog, syscall.SIGSTOP) == nil })
	first.signal(syscall.SIGKILL)
	second := g.run("--", "sh", "-c", worker)
	g.owns(map[*member]int{second: 4})
	if n := len(g.turns()); n != 8 {
		t.Errorf("%d ownerships, want 8", n)
	}
	g.noTwoAtOnce()
}

// When the watchdog is killed, or stopped, its children end before others are started.
func TestRunWithoutWatchdog(t *testing.T) {
	parallel(t)
	for name, sig := range map[string]syscall.Signal{"killed": syscall.SIGKILL, "stopped": syscall.SIGSTOP} {
		t.Run(name, func(t *testing.T) {
			g := newRunGroup(t)
			m := g.run("--session-timeout", "12s", "--", "sh", "-c", worker) // a stopped watchdog has until the deadline
			g.owns(map[*member]int{m: 4})
			former, began := m.watchdog(), time.Now()
			if err := syscall.Kill(former, sig); err != nil {
				t.Fatal(err)
			}
			children := g.atWork(began)
			if now := m.watchdog(); now == former {
				t.Error("no other watchdog")
			}
			if n := len(g.turns()); n != 4 {
				t.Errorf("%d ownerships, want the 4 of before", n)
			}
			g.noTwoAtOnce()
			m.signal(syscall.SIGTERM)
			if status := m.wait(); status != 0 {
				t.Errorf("exit status %d", status)
			}
			// A watchdog that was kept from its work for long may have been replaced besides.
			if ended := strings.Count(m.err.String(), "watchdog ended"); ended == 0 || children > 4+4*ended {
				t.Errorf("%d children, and %d watchdogs have ended", children, ended)
			}
		})
	}
}

// Three members to whom and to whose watchdogs things happen, several at a time: at no
// moment two children of a partition, and in the end one of each.
func TestRunRandomly(t *testing.T) {
	soak.Only(t, "25 faults in real time, then a whole lease")
	seed := soak.Seed(t)
	r := rand.New(rand.NewPCG(seed, 0))
	g := newRunGroup(t)
	// Of a lease of 10 s the watchdog has 1 s to kill the children of a member that is stopped.
	const lease = 10 * time.Second
	start := func() *member { return g.run("--session-timeout", lease.String(), "--", "sh", "-c", worker) }
	members := []*member{start(), start(), start()}
	g.atWork(time.Time{})
	stopped := map[int]bool{}
	hurt := map[*member]int{} // watchdogs that are to be replaced
	// One of the two processes must be there to look after the children. What happens to
	// the first one while it is about to replace the second is not covered.
	healed := func(m *member) {
		if former, ok := hurt[m]; ok {
			g.eventually("no other watchdog", func() bool { return m.watchdog() != former })
			delete(hurt, m)
		}
	}
	for range 25 {
		time.Sleep(time.Duration(r.IntN(800)) * time.Millisecond) // the pace of events, not a wait for anything
		i := r.IntN(len(members))
		m := members[i]
		if stopped[i] {
			m.signal(syscall.SIGCONT)
			delete(stopped, i)
			continue
		}
		what := r.IntN(6)
		t.Log(time.Now().Format("05.000"), []string{"kill", "stop", "stop", "watchdog killed", "watchdog stopped", "leave"}[what], m.cmd.Process.Pid)
		switch what {
		case 0:
			m.freeze(func(int) bool { return true }) // one that is stopped is awakened by the kernel
			m.signal(syscall.SIGKILL)
			members[i] = start()
		case 1, 2:
			healed(m)
			m.freeze(func(watchdog int) bool { return !isStopped(watchdog) })
			stopped[i] = true
		case 3, 4:
			healed(m)
			hurt[m] = m.watchdog()
			_ = syscall.Kill(hurt[m], map[int]syscall.Signal{3: syscall.SIGKILL, 4: syscall.SIGSTOP}[what])
		case 5:
			m.signal(syscall.SIGTERM)
			// One that had not come to ask for signals ends of this one, having done nothing.
			if status := m.wait(); status != 0 && (status != -1 || m.err.String() != "") {
				t.Errorf("exit status %d", status)
			}
			members[i] = start()
		}
	}
	for i := range stopped {
		members[i].signal(syscall.SIGCONT)
	}
	for _, m := range members { // since the end of the test kills the first processes
		healed(m)
	}
	// Whoever was stopped for too long is dead to the others by then.
	late := time.Now().Add(lease)
	g.eventually("partitions without a child at work", func() bool {
		at := map[int]bool{}
		for _, s := range g.spans() {
			if s.last.After(late) && len(s.pids) == 2 {
				at[s.partition] = true
			}
		}
		return len(at) == 4
	})
	g.noTwoAtOnce()
}

// A child that ends is started again, not at once; nothing of the one before is left.
func TestRunStartsAgain(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	m := g.run("--", "sh", "-c", worker+` & until grep -qs "$MUSTER_FENCE $$ " $JOURNAL; do sleep 0.1; done; sleep 0.3; exit 1`)
	g.eventually("nothing was started again", func() bool { return len(g.spans()) >= 8 })
	m.signal(syscall.SIGTERM)
	if status := m.wait(); status != 0 {
		t.Errorf("exit status %d", status)
	}
	g.noTwoAtOnce()
	for _, s := range g.spans() {
		for _, next := range g.spans() {
			if pause := next.first.Sub(s.last); next.partition == s.partition && pause > 0 && pause < 900*time.Millisecond {
				t.Errorf("partition %d: started again after %s", s.partition, pause)
			}
		}
	}
}

// How a run ends by itself.
func TestRunEnds(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	for _, c := range []struct {
		args   []string
		status int
		says   string
	}{
		{[]string{"--", "/nosuch/program"}, 1, "no such program"},
		{[]string{"--", "/nosuch/{partition}"}, 1, "/nosuch/"},
		{[]string{"--on-exit", "stop", "--", "true"}, 0, ""},
		{[]string{"--on-exit", "stop", "--", "sh", "-c", "exit 3"}, 1, "sh for partition 0-"},
		{[]string{"--on-exit", "stop", "--preserve-status", "--", "sh", "-c", "exit 3"}, 3, "exit status 3"},
		{[]string{"--on-exit", "stop", "--preserve-status", "--", "sh", "-c", "kill -KILL $$"}, 137, "signal: killed"},
		{[]string{"--preserve-status", "--", "true"}, 2, "--on-exit stop"},
		{[]string{"--stop-signal", "NOSUCH", "--", "true"}, 2, "want a name"},
		{[]string{"--stop-signal", "0", "--", "true"}, 2, "want a name"},
		{[]string{"--stop-signal", "STOP", "--", "true"}, 2, "ends no process"},
		{[]string{"--lease-grace", "-1s", "--", "true"}, 2, "want 0 to 30s"},
		{[]string{"--lease-grace", "4s", "--session-timeout", "6s", "--", "true"}, 2, "want 0 to 3s"},
		{[]string{"--on-exit", "never", "--", "true"}, 2, "restart-on-failure"},
		{[]string{"--grace", "-1s", "--", "true"}, 2, "grace"},
		{[]string{"--session-timeout", "1s", "--", "true"}, 2, "2000"},
		{nil, 2, "want a command"},
	} {
		m := g.run(c.args...)
		if status := m.wait(); status != c.status || !strings.Contains(m.err.String(), c.says) {
			t.Errorf("%v: status %d, want %d; %s", c.args, status, c.status, m.err.String())
		}
		if keys, _, err := registry.List(t.Context(), g.st, registry.Root("").Group("g").IDs(), 0); err != nil || len(keys)+len(g.ownerKeys()) > 0 {
			t.Errorf("%v: keys are left: %v, %v", c.args, keys, err)
		}
	}
}

// A child whose work is done stays done, with its partition owned.
func TestRunDone(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	m := g.run("--on-exit", "restart-on-failure", "--", "sh", "-c", `echo done {partition} >>$JOURNAL.done; [ {partition} != 3 ]`)
	count := func(line string) int {
		data, _ := os.ReadFile(g.journal + ".done")
		return strings.Count(string(data), line)
	}
	g.eventually("what failed was not started again", func() bool { return count("done 3\n") >= 3 })
	for p := range 3 {
		if n := count(fmt.Sprintf("done %d\n", p)); n != 1 {
			t.Errorf("partition %d was done %d times", p, n)
		}
	}
	if keys := g.ownerKeys(); len(keys) != 4 {
		t.Errorf("owned: %v", keys)
	}
	m.signal(syscall.SIGTERM)
	if status := m.wait(); status != 0 {
		t.Errorf("exit status %d", status)
	}
}

// The second signal ends the grace.
func TestRunSecondSignal(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	m := g.run("--grace", "1h", "--", "sh", "-c", `trap 'touch $JOURNAL.asked.{partition}' TERM; touch $JOURNAL.up.{partition}; while :; do sleep 0.02; done`)
	all := func(what string) func() bool {
		return func() bool {
			list, _ := filepath.Glob(g.journal + what + "*")
			return len(list) == 4
		}
	}
	g.eventually("not all are up", all(".up."))
	m.signal(syscall.SIGINT)
	g.eventually("not all are asked", all(".asked."))
	m.askAgain(syscall.SIGINT)
	if status := m.wait(); status != 0 {
		t.Errorf("exit status %d", status)
	}
	if keys := g.ownerKeys(); len(keys) > 0 {
		t.Errorf("left: %v", keys)
	}
}

// A group of muster run is like any other to those who look at it.
func TestRunSeen(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	m := g.run("--streams", "2", "--strategy", "sticky,range", "--", "sleep", "100")
	g.eventually("not all are up", func() bool { return strings.Count(m.err.String(), "child started") >= 4 })
	for _, c := range []struct{ args, says string }{
		{"groups describe g", " 0 - - - "},
		{"groups describe g -o json", `"no_log": true`},
		{"groups verify g", ""},
		{"registry doctor", ""},
	} {
		status, stdout, stderr := call(t, append(strings.Fields(c.args), "--etcd-endpoints", g.st.Endpoint)...)
		if status != 0 || !strings.Contains(strings.Join(strings.Fields(stdout), " "), strings.TrimSpace(c.says)) {
			t.Errorf("%s: status %d, %s%s", c.args, status, stdout, stderr)
		}
	}
	m.signal(syscall.SIGTERM)
	m.wait()
}

// What a child is told.
func TestRunTellsChildren(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	m := g.run("--id", "me", "--prefix", "--", "sh", "-c", `echo {topic} {partition} {group} {fence} "$@"; env | grep ^MUSTER_ | grep -v TEST; echo that is all; sleep 100`, "sh", "x{partition}")
	g.eventually("not all has been printed", func() bool {
		out := m.out.String()
		return !slices.ContainsFunc([]int{0, 1, 2, 3}, func(p int) bool { return !strings.Contains(out, fmt.Sprintf("shards 0-%d that is all\n", p)) })
	})
	fences := map[string]int64{}
	for _, kv := range g.ownerKeys() {
		fences[kv.Key[strings.LastIndexByte(kv.Key, '/')+1:]] = kv.CreateRevision
	}
	out := m.out.String()
	for p := range 4 {
		name := fmt.Sprintf("0-%d", p)
		for _, line := range []string{
			fmt.Sprintf("shards %d g %d x%d", p, fences[name], p), fmt.Sprintf("MUSTER_FENCE=%d", fences[name]), fmt.Sprintf("MUSTER_PARTITION=%d", p),
			"MUSTER_TOPIC=shards", "MUSTER_GROUP=g", "MUSTER_HOME=0", "MUSTER_STREAM=0", "MUSTER_MEMBER=me",
		} {
			if !strings.Contains(out, "shards "+name+" "+line+"\n") {
				t.Errorf("partition %d is not told %s:\n%s", p, line, out)
			}
		}
	}
	m.signal(syscall.SIGTERM)
	m.wait()
}
