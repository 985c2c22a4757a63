//go:build integration

package tests

import (
	"encoding/json"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/testkit/cgrouptest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// A workerPair is a group whose member "a" owns the only partition, while "b" waits for it.
type workerPair struct {
	t               *testing.T
	endpoint, group string
	socket          string // of an agent; empty makes the workers find the daemon
	owner           *exec.Cmd
	heirLog         *locked.Buffer
}

func (p *workerPair) at() string { return " --etcd-endpoints " + p.endpoint }

// startWorker returns when the worker is watched.
func (p *workerPair) startWorker(w goWorker, attr *syscall.SysProcAttr) (*exec.Cmd, *locked.Buffer) {
	p.t.Helper()
	w.Endpoint = p.endpoint
	config, _ := json.Marshal(w)
	var log locked.Buffer
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), asWorker+"="+string(config), "MUSTER_LOCAL_SOCKET="+p.socket)
	cmd.Stderr = &log
	cmd.SysProcAttr = attr
	if err := cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { killWorker(cmd) })
	awaitWatched(p.t, w.Group+p.at(), w.ID, "yes")
	return cmd, &log
}

func killWorker(cmd *exec.Cmd) {
	_ = cmd.Process.Kill() // it may have been killed before
	_ = cmd.Wait()
}

func (p *workerPair) start(owner goWorker, attr *syscall.SysProcAttr) {
	p.t.Helper()
	owner.Group, owner.ID = p.group, "a"
	var log *locked.Buffer
	p.owner, log = p.startWorker(owner, attr)
	wait.Until(p.t, "the owner works", func() bool { return log.Contains("working\n") })
	_, p.heirLog = p.startWorker(goWorker{Group: p.group, ID: "b", Watched: true}, nil)
}

// awaitTakeOver also proves that the lease has not expired, because the history names the cause.
func (p *workerPair) awaitTakeOver() {
	p.t.Helper()
	wait.Until(p.t, "the heir works", func() bool { return p.heirLog.Contains("working\n") })
	awaitCall(p.t, "groups history "+p.group+p.at(), "died (seen by")
}

// checkNoTakeOver fails if the owner's session has ended by the time that a later death has been settled.
func (p *workerPair) checkNoTakeOver() {
	p.t.Helper()
	later, _ := p.startWorker(goWorker{Group: "after-" + p.group, ID: "later", Watched: true}, nil)
	killWorker(later)
	awaitCall(p.t, "groups describe after-"+p.group+p.at(), "0 members")
	mustCall(p.t, 0, "groups describe "+p.group+p.at(), "2 members")
	if p.heirLog.Contains("working\n") {
		p.t.Fatal("the heir works while a process of the owner's control group lives")
	}
}

func TestGoWorkerIsWatchedWithItsDescendants(t *testing.T) {
	parallel(t)
	cgrouptest.New(t) // it skips the test before a daemon starts
	d, _ := startDaemon(t, daemonConfig(t))
	endpoint, host := d.EtcdEndpoints()[0], newAgentHost(t)
	host.startAgent("ready\n", "--etcd-endpoints "+endpoint)
	mustCall(t, 0, "topics create shards --partitions 1 --no-log --etcd-endpoints "+endpoint)

	cases := map[string]func(*testing.T, *workerPair, *cgrouptest.Group){
		"own-group": func(_ *testing.T, p *workerPair, g *cgrouptest.Group) {
			p.start(goWorker{}, g.Attr())
			killWorker(p.owner)
			p.awaitTakeOver()
		},
		// The heir keeps the test's control group populated, so only the namespace is a proof.
		"pid-namespace": func(_ *testing.T, p *workerPair, _ *cgrouptest.Group) {
			p.start(goWorker{Parent: true}, &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID})
			killWorker(p.owner)
			p.awaitTakeOver()
		},
		"shared-group": func(t *testing.T, p *workerPair, g *cgrouptest.Group) {
			shell := exec.Command("sleep", "1000")
			shell.SysProcAttr = g.Attr()
			if err := shell.Start(); err != nil {
				t.Fatal(err)
			}
			defer killWorker(shell)
			p.start(goWorker{}, g.Attr())
			killWorker(p.owner)
			p.checkNoTakeOver()
		},
		"surviving-child": func(t *testing.T, p *workerPair, g *cgrouptest.Group) {
			p.start(goWorker{Parent: true}, g.Attr())
			killWorker(p.owner)
			p.checkNoTakeOver()
			if pids := g.Pids(); len(pids) != 1 || slices.Contains(pids, p.owner.Process.Pid) {
				t.Fatalf("the control group has %v, want only the child", pids)
			}
			g.Kill()
			p.awaitTakeOver()
		},
		"watched-ignores-its-group": func(t *testing.T, p *workerPair, g *cgrouptest.Group) {
			p.start(goWorker{Parent: true, Watched: true}, g.Attr())
			killWorker(p.owner)
			p.awaitTakeOver()
			if len(g.Pids()) != 1 {
				t.Errorf("the control group has %v, want the child", g.Pids())
			}
		},
	}
	for watcher, socket := range map[string]string{"daemon": "", "agent": host.socket} {
		for name, run := range cases {
			t.Run(watcher+"/"+name, func(t *testing.T) {
				run(t, &workerPair{t: t, endpoint: endpoint, group: watcher + "-" + name, socket: socket}, cgrouptest.New(t))
			})
		}
	}
}
