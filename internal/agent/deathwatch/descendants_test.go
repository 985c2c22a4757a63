//go:build linux

package deathwatch

import (
	"encoding/hex"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/testkit/cgrouptest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// parent starts a watched process with one descendant.
func (f *fixture) parent(t *testing.T, id string, attr *syscall.SysProcAttr) *child {
	c := f.child(t, id, func(c *childConfig) { c.Parent, c.attr = true, attr })
	c.says("watched by 1")
	return c
}

// outlasts fails if a registration is gone once the server has settled a later death.
func (f *fixture) outlasts(t *testing.T, id string) {
	t.Helper()
	later := f.child(t, "later")
	later.says("watched by 1")
	later.signal(syscall.SIGKILL)
	f.gone("later0")
	if !f.stands(id) {
		t.Fatal("the session has ended while a descendant lives")
	}
}

func TestSurvivingDescendantMeetsNoSuccessor(t *testing.T) {
	t.Parallel()
	g := cgrouptest.New(t)
	f := newFixture(t)
	f.serve()
	f.parent(t, "p", g.Attr()).signal(syscall.SIGKILL)
	wait.Until(t, "only the descendant is left", func() bool { return len(g.Pids()) == 1 })
	f.outlasts(t, "p0")
	g.Kill()
	f.gone("p0")
}

// The group may be empty before the pidfd tells of the exit, and gone before it is read.
func TestControlGroupIsKilled(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.serve()
	for round := range 10 {
		g := cgrouptest.New(t)
		f.parent(t, "p", g.Attr())
		if round%2 == 0 {
			g.Kill()
		} else {
			g.Remove()
		}
		f.gone("p0")
	}
}

func TestFirstProcessOfANamespace(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root makes a pid namespace")
	}
	f := newFixture(t)
	f.serve()
	f.parent(t, "p", &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}).signal(syscall.SIGKILL)
	f.gone("p0")
}

// Neither the old group nor the new one says anything about the descendants of a process that was moved.
func TestMovedProcessIsLeftToItsLease(t *testing.T) {
	t.Parallel()
	for name, movesAll := range map[string]bool{"the old group empties": true, "the descendant stays behind": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			old, now := cgrouptest.New(t), cgrouptest.New(t)
			f := newFixture(t)
			s := f.serve()
			p := f.parent(t, "p", old.Attr())
			for _, pid := range old.Pids() {
				if movesAll || pid == p.cmd.Process.Pid {
					now.Adopt(pid)
				}
			}
			wait.Until(t, "it is watched no more", func() bool { return s.Connections() == 0 })
			p.signal(syscall.SIGKILL)
			f.outlasts(t, "p0")
		})
	}
}

// The watcher does not rely on the process to notice its move.
func TestGroupThatEmptiesWhileTheProcessLivesProvesNothing(t *testing.T) {
	t.Parallel()
	old, now := cgrouptest.New(t), cgrouptest.New(t)
	f := newFixture(t)
	s := f.serve()
	p := f.parent(t, "p", old.Attr())
	p.signal(syscall.SIGSTOP)
	for _, pid := range old.Pids() {
		now.Adopt(pid)
	}
	wait.Until(t, "it is watched no more", func() bool { return s.Connections() == 0 })
	p.signal(syscall.SIGKILL)
	f.outlasts(t, "p0")
}

// The old group stays populated during the move, and empties after the death.
func TestUnnoticedMoveProvesNothing(t *testing.T) {
	t.Parallel()
	old, now := cgrouptest.New(t), cgrouptest.New(t)
	f := newFixture(t)
	s := f.serve()
	p := f.parent(t, "p", old.Attr())
	moved := old.Pids()
	f.child(t, "other", func(c *childConfig) { c.attr = old.Attr() }).says("watched by 1")
	pidfd, err := openPid(p.cmd.Process.Pid)
	must(t, err)
	known := &process{file: os.NewFile(uintptr(pidfd), "pidfd")}
	defer known.close()
	if known.cgroupID() == 0 {
		t.Skip("the kernel does not tell the control group of a pidfd")
	}
	p.signal(syscall.SIGSTOP)
	for _, pid := range moved {
		now.Adopt(pid)
	}
	p.signal(syscall.SIGKILL)
	old.Kill()
	wait.Until(t, "it is watched no more", func() bool { return s.Connections() == 0 })
	f.outlasts(t, "p0")
}

func TestOnlyAPopulatedControlGroupIsAccepted(t *testing.T) {
	t.Parallel()
	empty := cgrouptest.New(t)
	f := newFixture(t)
	s := f.serve()
	imitation := filepath.Join(t.TempDir(), "cgroup.events")
	must(t, os.WriteFile(imitation, []byte("populated 1\nfrozen 0\n"), 0o600))
	a, lease := f.registered("a")
	m := message{Op: opAddTree, Lease: registry.LeaseText(lease), Key: a.key, Secret: hex.EncodeToString(a.secret[:])}
	line, err := encodeLine(m)
	must(t, err)
	for _, file := range []string{"", imitation, empty.Dir, filepath.Join(empty.Dir, "cgroup.events"), filepath.Join(empty.Dir, "cgroup.procs")} {
		c := f.greeted(t)
		if file == "" {
			c.say(m)
		} else {
			must(t, (&Tree{events: file}).passCgroup(c.Conn.(*net.UnixConn), line))
		}
		var got answer
		if c.read(&got); got.Watched || got.Reason != errNoCgroup.Error() || s.Sessions() != 0 {
			t.Errorf("%q: %+v", file, got)
		}
	}
}

// A request that is read after the exit must not pass for one without descendants.
func TestRequestThatIsReadAfterTheExit(t *testing.T) {
	t.Parallel()
	g := cgrouptest.New(t)
	f := newFixture(t)
	s := f.serve()
	f.parent(t, "p", g.Attr())
	events, err := syscall.Open(filepath.Join(g.Dir, "cgroup.events"), syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	must(t, err)
	w := &watch{s: s, p: &process{}, in: &fileReader{fds: []int{events}}, sessions: map[registry.LeaseID]Session{}}
	if w.awaitDescendants(t.Context()) {
		w.end()
	}
	a, lease := f.registered("a")
	if _, err := w.take(message{Op: opAddTree}, Session{Lease: lease, Key: a.key, Notice: a.secret.Notice()}); err != errExited {
		t.Errorf("got %v, want %v", err, errExited)
	}
	f.outlasts(t, "a")
}

func TestCgroupDirs(t *testing.T) {
	const mounts = `30 22 0:26 / /sys/fs/cgroup/memory rw shared:9 - cgroup cgroup rw,memory
31 22 0:27 / /sys/fs/cgroup/unified rw shared:10 - cgroup2 cgroup2 rw
32 22 0:27 /docker/a /my\040groups ro - cgroup2 cgroup rw
`
	for cgroup, want := range map[string][]string{
		"/docker/a":   {"/sys/fs/cgroup/unified/docker/a", "/my groups"},
		"/docker/a/b": {"/sys/fs/cgroup/unified/docker/a/b", "/my groups/b"},
		"/docker/ab":  {"/sys/fs/cgroup/unified/docker/ab"},
		"":            nil,
	} {
		if got := cgroupDirs(mounts, cgroup); !slices.Equal(got, want) {
			t.Errorf("%q: got %q, want %q", cgroup, got, want)
		}
	}
}
