package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	targetBesideAgent = 1.5 // times the take-over beside a daemon
	targetRunAgent    = 2
)

var agentParts = []part{
	{"crash", (*bench).compareCrashes},
	{"footprint", (*bench).weighAgent},
	{"upkeep", (*bench).countUpkeep},
}

func (b *bench) measureAgents(ctx context.Context) error {
	return b.runParts(ctx, "agents", agentParts)
}

// An agent is a muster agent of a site.
type agent struct {
	*process
	socket string
	ready  atomic.Bool
}

func (s *site) launchAgent(name string, login ...string) (a *agent, err error) {
	a = &agent{socket: filepath.Join(s.dir, name+".sock")}
	a.process, err = s.b.start(spec{name: "agent", args: s.daemons[0].client(append([]string{"agent", "--local-socket", a.socket}, login...)...),
		lines: func(line string, _ time.Time) { a.ready.Store(line == "ready") }})
	return a, err
}

func (a *agent) awaitReady(ctx context.Context) error {
	return until(ctx, 10*time.Millisecond, crowdLimit, "the agent is ready", func() (bool, error) { return a.ready.Load(), a.Alive() })
}

// A crash is one way in which a member runs and dies.
type crash struct {
	name    string
	target  float64 // for its time over that of the first; 0 for the first
	command func(t *takeovers, member string) (spec, error)
	kill    func(t *takeovers, member string) error
	// unnoticed is set if the others wait for the end of the member's lease.
	unnoticed bool
}

// compareCrashes kills members beside a daemon and beside an agent in turns, on three daemons.
func (b *bench) compareCrashes(ctx context.Context) error {
	for _, cluster := range []string{"plain", "secure"} {
		s := &site{b: b}
		if err := s.run(ctx, cluster, func() error { return s.compareCrashes(ctx, cluster) }); err != nil {
			return fmt.Errorf("%s: %w", cluster, err)
		}
	}
	return nil
}

func (s *site) compareCrashes(ctx context.Context, cluster string) error {
	b, d := s.b, s.daemons[0]
	setup := [][]string{{"topics", "create", takeoverTopic, "--partitions", strconv.Itoa(partitions)}}
	var agentLogin, memberLogin, etcdctlLogin []string
	if cluster == "secure" {
		setup = append(setup, []string{"profiles", "create", "agents", "--agent", "--dir", s.dir},
			[]string{"acls", "create", "--user", "fleet", "--operation", "read", "--topic", takeoverTopic})
		agentLogin, memberLogin = []string{"--profile", filepath.Join(s.dir, "agents.profile")}, []string{"--profile", s.login[1]}
		etcdctlLogin = []string{"--cacert", filepath.Join(s.dir, "ca.pem"), "--cert", s.admin[1], "--key", s.admin[1]}
	}
	for _, args := range setup {
		if err := b.call(ctx, args[0], d.client(append(args, s.admin...)...)...); err != nil {
			return err
		}
	}
	a, err := s.launchAgent("agent", agentLogin...)
	if err != nil {
		return err
	}
	defer a.Kill()
	if err := a.awaitReady(ctx); err != nil {
		return err
	}
	cgroups, err := makeCgroups()
	if err != nil {
		return err
	}
	defer removeCgroups(cgroups)
	crashes := listCrashes(a.socket, cgroups, memberLogin)
	times, err := d.crashInTurns(ctx, "crash", crashes, b.stops, etcdctlLogin)
	if err != nil {
		return err
	}
	medians := make([]*figure, len(crashes))
	for i, c := range crashes {
		medians[i] = b.figure("agents", cluster+", "+c.name, "s")
		for _, took := range times[i] {
			medians[i].addTime(took)
		}
	}
	for i, c := range crashes[1:] {
		b.figure("agents", cluster+", "+c.name+", median over that beside a daemon", "times").target(c.target).add(medians[i+1].Median / medians[0].Median)
	}
	return nil
}

// crashInTurns gives each kind of crash a group, and returns the times of its take-overs.
func (d *daemon) crashInTurns(ctx context.Context, prefix string, crashes []crash, runs int, etcdctlLogin []string) ([][]time.Duration, error) {
	times := make([][]time.Duration, len(crashes))
	var groups []*takeovers
	for i, c := range crashes {
		t := &takeovers{b: d.b, d: d, group: fmt.Sprint(prefix, "-", i), command: c.command, running: map[string]*process{}}
		w, err := t.watchOwners(etcdctlLogin...)
		if err != nil {
			return times, err
		}
		defer w.Kill()
		defer t.kill()
		groups = append(groups, t)
	}
	for run := range runs {
		for i, c := range crashes {
			took, err := groups[i].crash(ctx, c, members[run%len(members)])
			if err != nil {
				return times, fmt.Errorf("%s: %w", c.name, err)
			}
			times[i] = append(times[i], took)
		}
	}
	return times, nil
}

// consumeWith returns the command of a consumer with default settings. Without a socket, it finds that of its daemon.
func consumeWith(socket string, login []string) func(*takeovers, string) (spec, error) {
	return func(t *takeovers, member string) (spec, error) {
		s := spec{name: "consumer", args: append(t.d.client("consume", "--group", t.group, "--topic", takeoverTopic, "--id", member), login...)}
		if socket != "" {
			s.env = []string{"MUSTER_LOCAL_SOCKET=" + socket}
		}
		return s, nil
	}
}

func killProcess(t *takeovers, member string) error { return t.running[member].Signal(syscall.SIGKILL) }

func listCrashes(socket, cgroups string, login []string) []crash {
	beside := []string{"MUSTER_LOCAL_SOCKET=" + socket}
	run := func(t *takeovers, member string, wrapper ...string) spec {
		return spec{name: "run", env: beside,
			args: slices.Concat(wrapper, t.d.client("run", "--group", t.group, "--topic", takeoverTopic, "--id", member), login, []string{"--", "sleep", "1000"})}
	}
	return []crash{
		{name: "Go member beside a daemon", command: consumeWith("", login), kill: killProcess},
		{name: "Go member beside an agent", target: targetBesideAgent, command: consumeWith(socket, login), kill: killProcess},
		{name: "muster run as a first process", target: targetRunAgent,
			command: func(t *takeovers, member string) (spec, error) {
				return run(t, member, "unshare", "--pid", "--fork", "--mount-proc", "--kill-child"), nil
			},
			kill: func(t *takeovers, member string) error {
				pid := t.running[member].Pid()
				first, err := strconv.Atoi(strings.TrimSpace(readText(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))))
				if err != nil {
					return fmt.Errorf("find the first process: %w", err)
				}
				return syscall.Kill(first, syscall.SIGKILL)
			}},
		{name: "muster run with its control group killed", target: targetRunAgent,
			command: func(t *takeovers, member string) (spec, error) {
				wrapper, err := renewCgroup(cgroups, member)
				return run(t, member, wrapper...), err
			},
			kill: func(_ *takeovers, member string) error {
				return os.WriteFile(filepath.Join(cgroups, member, "cgroup.kill"), []byte("1"), 0)
			}},
	}
}

// crash kills a member, and returns the time until the others own all partitions.
func (t *takeovers) crash(ctx context.Context, c crash, victim string) (time.Duration, error) {
	if err := errors.Join(t.complete(ctx), awaitKill(ctx, c.unnoticed)); err != nil {
		return 0, err
	}
	t.owners.begin(victim)
	at := time.Now()
	if err := c.kill(t, victim); err != nil {
		return 0, err
	}
	defer t.running[victim].Kill()
	delete(t.running, victim)
	err := t.settle(ctx, slices.DeleteFunc(slices.Clone(members), func(name string) bool { return name == victim }))
	return t.owners.moments().lastPut.Sub(at), errors.Join(err, sleep(ctx, calm)) // the next group must not meet this one's new children
}

// makeCgroups makes the parent of the control groups of one group's members.
func makeCgroups() (string, error) {
	dir, err := os.MkdirTemp(cgroupMount(), "muster-figures-")
	if err != nil {
		return "", fmt.Errorf("make a control group of version 2, which needs root: %w", err)
	}
	return dir, nil
}

// renewCgroup returns the words that start a command in a new control group. The kernel may kill what
// starts in a group that was killed before.
func renewCgroup(cgroups, member string) (wrapper []string, _ error) {
	dir := filepath.Join(cgroups, member)
	_ = os.Remove(dir) // Mkdir reports a group that stays
	return []string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, dir}, os.Mkdir(dir, 0o755)
}

func cgroupMount() string {
	if readText("/sys/fs/cgroup/cgroup.controllers") != "" {
		return "/sys/fs/cgroup"
	}
	return "/sys/fs/cgroup/unified"
}

// removeCgroups kills what is left in a control group, and removes it with those below it.
func removeCgroups(dir string) {
	_ = os.WriteFile(filepath.Join(dir, "cgroup.kill"), []byte("1"), 0) // what stays is empty, and does no harm
	_ = until(context.Background(), 10*time.Millisecond, stopLimit, "remove "+dir, func() (bool, error) {
		for _, member := range members {
			_ = os.Remove(filepath.Join(dir, member))
		}
		return os.Remove(dir) == nil, nil
	})
}
