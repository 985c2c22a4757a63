package tests

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	runcmd "github.com/muster-io/muster/cmd/muster/internal/commands/run"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/registrytest"
)

// A child that says in a journal what it does: a line of its partition, its fence, the
// process that was started, its own process, and when. It goes on for a while
// when it is told to stop. So does another process that it has started, which has left
// its group and session, and does not stop when told.
const worker = `
export LEADER=$$
say='echo "$MUSTER_PARTITION $MUSTER_FENCE $LEADER $$ $(date +%s%N)" >>$JOURNAL'
setsid sh -c "trap '' TERM; while :; do $say; sleep 0.02; done" &
trap 'for i in 1 2 3 4 5 6 7 8 9 10; do eval "$say"; sleep 0.02; done; exit 0' TERM
while :; do eval "$say"; sleep 0.02; done`

// runPatience is for what is to happen at once or after the short leases of some tests, and
// not only when a lease of runTTL has run out.
const (
	runPatience = 40 * time.Second
	runTTL      = "60s"
)

// runGroup is a group of muster run processes on an etcd of their own, with a topic
// of four partitions without a log.
type runGroup struct {
	t       *testing.T
	st      *registrytest.Server
	journal string
	owners  string
	members int
}

func newRunGroup(t *testing.T) *runGroup {
	t.Helper()
	g := &runGroup{t: t, st: registrytest.Start(t), journal: filepath.Join(t.TempDir(), "journal"), owners: registry.Root("").Group("g").Owners()}
	spec := registry.TopicSpec{Name: "shards", Partitions: 4, NoLog: true}
	if _, err := registry.CreateTopic(t.Context(), g.st, "", spec, nil); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		// Everything that has to do with this test has the journal in its environment.
		var left []int
		defer func() {
			for _, pid := range left {
				_, command := describeProcess(pid)
				t.Logf("process %d: %s", pid, command)
			}
		}()
		g.eventually("processes are left behind", func() bool {
			left = g.processes()
			return len(left) == 0
		})
	})
	return g
}

// member is a muster run process.
type member struct {
	g   *runGroup
	id  string
	cmd *exec.Cmd
	out locked.Buffer
	err locked.Buffer
}

// run starts a member with flags and then, after --, a command. Flags win over those given here.
func (g *runGroup) run(args ...string) *member {
	g.t.Helper()
	return g.runWith(func(*exec.Cmd) {}, args...)
}

// runWith is like run, and lets prepare change the process before its start.
func (g *runGroup) runWith(prepare func(*exec.Cmd), args ...string) *member {
	g.t.Helper()
	g.members++
	m := &member{g: g, id: fmt.Sprintf("m%d", g.members)}
	defaults := []string{"--etcd-endpoints", g.st.Endpoint, "--group", "g", "--id", m.id, "--session-timeout", runTTL, "--grace", "300ms"}
	return m.start(prepare, slices.Concat([]string{"run", "--topic", "shards"}, withDefaults(args, defaults...))...)
}

// start runs any command of muster as the member's process.
func (m *member) start(prepare func(*exec.Cmd), args ...string) *member {
	g := m.g
	g.t.Helper()
	m.cmd = exec.Command("/proc/self/exe", args...)
	m.cmd.Env = append(os.Environ(), asMuster+"=1", "JOURNAL="+g.journal)
	m.cmd.Stdout, m.cmd.Stderr = &m.out, &m.err
	m.cmd.WaitDelay = runPatience / 2
	prepare(m.cmd)
	if err := m.cmd.Start(); err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() {
		_ = m.cmd.Process.Kill()
		_ = m.cmd.Wait()
		if g.t.Failed() {
			g.t.Logf("stderr of process %d:\n%s", m.cmd.Process.Pid, m.err.String())
		}
	})
	return m
}

func (m *member) signal(sig syscall.Signal) {
	m.g.t.Helper()
	if err := m.cmd.Process.Signal(sig); err != nil {
		m.g.t.Fatal(err)
	}
}

// wait waits for the end and returns the exit status.
func (m *member) wait() int {
	m.g.t.Helper()
	done := make(chan error, 1)
	go func() { done <- m.cmd.Wait() }()
	select {
	case err := <-done:
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			return exit.ExitCode()
		} else if err != nil && !errors.Is(err, exec.ErrWaitDelay) {
			m.g.t.Fatal(err)
		}
		return 0
	case <-time.After(runPatience):
		m.g.t.Fatalf("process %d does not end", m.cmd.Process.Pid)
		return 0
	}
}

// watchdog is the second process of the member.
func (m *member) watchdog() int {
	m.g.t.Helper()
	var found int
	m.g.eventually("no watchdog", func() bool {
		found = m.watchdogNow()
		return found != 0
	})
	return found
}

// watchdogNow is 0 where there is none.
func (m *member) watchdogNow() int {
	m.g.t.Helper()
	for _, pid := range m.g.processes() {
		if parent, command := describeProcess(pid); parent == m.cmd.Process.Pid && strings.Contains(command, runcmd.WatchdogCommandName) {
			return pid
		}
	}
	return 0
}

// freeze stops the member while it has a watchdog. One that is about to replace it, as it
// does of itself when that was silent for long, is let go on before.
func (m *member) freeze(fit func(watchdog int) bool) {
	m.g.t.Helper()
	m.g.eventually("no watchdog", func() bool {
		m.signal(syscall.SIGSTOP)
		m.g.eventually("it does not stop", func() bool { return isStopped(m.cmd.Process.Pid) })
		if pid := m.watchdogNow(); pid != 0 && fit(pid) {
			return true
		}
		m.signal(syscall.SIGCONT)
		time.Sleep(100 * time.Millisecond) // in which it gets on
		return false
	})
}

func isStopped(pid int) bool {
	state, _ := processStat(pid)
	return state == 'T'
}

// processStat is 0 for a process that is no more, or only waits for its parent.
func processStat(pid int) (state byte, parent int) {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) < 2 || fields[0][0] == 'Z' || fields[0][0] == 'X' {
		return 0, 0
	}
	parent, _ = strconv.Atoi(string(fields[1]))
	return fields[0][0], parent
}

func describeProcess(pid int) (parent int, command string) {
	_, parent = processStat(pid)
	line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return parent, string(line)
}

// processes are all that live and have the journal in their environment.
func (g *runGroup) processes() []int {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		g.t.Fatal(err)
	}
	var list []int
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		env, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
		if parent, _ := describeProcess(pid); err == nil && parent != 0 && bytes.Contains(env, []byte("JOURNAL="+g.journal+"\x00")) {
			list = append(list, pid)
		}
	}
	return list
}

func (g *runGroup) eventually(what string, ok func() bool) {
	g.t.Helper()
	wait.Within(g.t, runPatience, func() string { return unless(ok(), what) })
}

// span is when a child, and what it had started, was seen at work.
type span struct {
	partition, leader int
	fence             int64
	first, last       time.Time
	pids              map[int]bool
}

func (g *runGroup) journalText() string {
	g.t.Helper()
	data, err := os.ReadFile(g.journal)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		g.t.Fatal(err)
	}
	return string(data)
}

// spans reads the journal.
func (g *runGroup) spans() []*span {
	g.t.Helper()
	type key struct {
		partition, leader int
		fence             int64
	}
	found := map[key]*span{}
	var list []*span
	for _, line := range strings.Split(g.journalText(), "\n") {
		var k key
		var pid int
		var at int64
		if n, _ := fmt.Sscan(line, &k.partition, &k.fence, &k.leader, &pid, &at); n < 5 {
			continue // date was killed, or the line is not complete yet
		}
		s := found[k]
		if s == nil {
			s = &span{partition: k.partition, leader: k.leader, fence: k.fence, first: time.Unix(0, at), pids: map[int]bool{}}
			found[k] = s
			list = append(list, s)
		}
		s.last = time.Unix(0, at)
		s.pids[pid] = true
	}
	slices.SortStableFunc(list, func(a, b *span) int { return cmp.Or(cmp.Compare(a.partition, b.partition), a.first.Compare(b.first)) })
	return list
}

// noTwoAtOnce holds the journal to the promise.
func (g *runGroup) noTwoAtOnce() {
	g.t.Helper()
	list := g.spans()
	for i, s := range list[:max(len(list)-1, 0)] {
		next := list[i+1]
		if next.partition != s.partition {
			continue
		}
		if next.first.Before(s.last) {
			g.t.Errorf("partition %d: process %d of fence %d was at work %s after process %d of fence %d had begun",
				s.partition, s.leader, s.fence, s.last.Sub(next.first), next.leader, next.fence)
		}
		if next.fence < s.fence {
			g.t.Errorf("partition %d: fence %d after %d", s.partition, next.fence, s.fence)
		}
	}
}

// atWork waits until each partition has a child that was started after a moment, both
// of whose processes are at work, and returns how many children there have been.
func (g *runGroup) atWork(since time.Time) int {
	g.t.Helper()
	var n int
	g.eventually("not all partitions have a new child", func() bool {
		list := g.spans()
		n = len(list)
		fresh := map[int]bool{}
		for _, s := range list {
			if s.first.After(since) && len(s.pids) == 2 {
				fresh[s.partition] = true
			}
		}
		return len(fresh) == 4
	})
	return n
}

// turn is an ownership of a partition.
type turn struct {
	partition int
	fence     int64
}

// turns are the ownerships under which a child, and what it had started, was at work.
func (g *runGroup) turns() map[turn]bool {
	g.t.Helper()
	found := map[turn]bool{}
	for _, s := range g.spans() {
		if len(s.pids) == 2 {
			found[turn{s.partition, s.fence}] = true
		}
	}
	return found
}

// owns waits until each member owns so many partitions, and nobody else any, with a child
// at work on each.
func (g *runGroup) owns(want map[*member]int) {
	g.t.Helper()
	named := map[string]int{}
	for m, n := range want {
		named[m.id] = n
	}
	g.eventually(fmt.Sprintf("partitions are not divided as %v", named), func() bool {
		at := g.turns()
		got := map[string]int{}
		for _, kv := range g.ownerKeys() {
			number, err := strconv.Atoi(kv.Key[strings.LastIndexByte(kv.Key, '-')+1:])
			if err != nil {
				g.t.Fatal(err)
			}
			if !at[turn{number, kv.CreateRevision}] {
				return false
			}
			got[strings.TrimSuffix(string(kv.Value), "-0")]++
		}
		return maps.Equal(got, named)
	})
}

func (g *runGroup) ownerKeys() []registry.KV {
	g.t.Helper()
	kvs, _, err := registry.List(g.t.Context(), g.st, g.owners, 0)
	if err != nil {
		g.t.Fatal(err)
	}
	return kvs
}

// watchReleases reports owner keys that are deleted while a child lives that was
// started under them.
func (g *runGroup) watchReleases() (deleted func() int) {
	g.t.Helper()
	var mu sync.Mutex
	n := 0
	held := map[string]int64{}
	ctx, cancel := context.WithCancel(context.Background())
	v, err := registry.OpenView(ctx, g.st, []string{g.owners}, registry.ViewOptions{}, func(_ registry.Snapshot, events []registry.Event) {
		mu.Lock()
		defer mu.Unlock()
		for _, e := range events {
			if !e.Deleted {
				held[e.Key] = e.CreateRevision
				continue
			}
			n++
			for _, s := range g.spans() {
				if strings.HasSuffix(e.Key, fmt.Sprintf("/0-%d", s.partition)) && s.fence == held[e.Key] {
					for pid := range s.pids {
						if parent, _ := describeProcess(pid); parent != 0 {
							g.t.Errorf("%s was deleted while process %d of it was there", e.Key, pid)
						}
					}
				}
			}
		}
	})
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() { v.Close(); cancel() })
	return func() int { mu.Lock(); defer mu.Unlock(); return n }
}

// askAgain repeats a signal until the member takes it for a second request to stop.
func (m *member) askAgain(sig syscall.Signal) {
	m.g.t.Helper()
	m.g.eventually("the member does not hurry", func() bool {
		hurried := m.err.Contains("second signal")
		if !hurried {
			m.signal(sig)
		}
		return hurried
	})
}
