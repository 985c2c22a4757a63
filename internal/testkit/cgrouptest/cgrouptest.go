//go:build linux

// Package cgrouptest makes control groups of cgroup version 2 for the processes of a test.
package cgrouptest

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/testkit/wait"
)

// A Group is a control group below that of the test.
type Group struct {
	t   testing.TB
	Dir string
}

// New makes a group. When the test ends, it kills the group's processes and removes it.
func New(t testing.TB) *Group {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root makes a control group")
	}
	own, _ := os.ReadFile("/proc/self/cgroup")
	_, path, _ := strings.Cut("\n"+string(own), "\n0::")
	path, _, _ = strings.Cut(path, "\n")
	mount := "/sys/fs/cgroup"
	if _, err := os.Stat(mount + "/cgroup.controllers"); err != nil {
		mount += "/unified"
	}
	dir, err := os.MkdirTemp(filepath.Join(mount, path), "muster-test-")
	if err != nil && os.Getenv("CI") == "true" {
		t.Fatal(err)
	} else if err != nil {
		t.Skipf("no control group of version 2 can be made: %v", err)
	}
	g := &Group{t, dir}
	t.Cleanup(g.Remove)
	return g
}

// Attr returns the attributes of a process that starts in the group.
func (g *Group) Attr() *syscall.SysProcAttr {
	g.t.Helper()
	dir, err := os.Open(g.Dir)
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() { dir.Close() })
	return &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(dir.Fd())}
}

// Adopt moves a process into the group.
func (g *Group) Adopt(pid int) { g.write("cgroup.procs", strconv.Itoa(pid)) }

// Kill kills all processes of the group.
func (g *Group) Kill() { g.write("cgroup.kill", "1") }

// Pids returns the processes of the group.
func (g *Group) Pids() (pids []int) {
	text, _ := os.ReadFile(filepath.Join(g.Dir, "cgroup.procs"))
	for field := range strings.FieldsSeq(string(text)) {
		pid, _ := strconv.Atoi(field)
		pids = append(pids, pid)
	}
	return pids
}

// Remove kills all processes, and removes the group as soon as the kernel lets it.
func (g *Group) Remove() {
	if _, err := os.Stat(g.Dir); err != nil {
		return
	}
	g.Kill()
	wait.Until(g.t, "the control group is removed", func() bool { return os.Remove(g.Dir) == nil })
}

func (g *Group) write(file, text string) {
	g.t.Helper()
	if err := os.WriteFile(filepath.Join(g.Dir, file), []byte(text), 0); err != nil {
		g.t.Fatal(err)
	}
}
