package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	crowdPackage = "internal/testkit/crowd"
	// crowdLimit bounds the wait until all members of a crowd own partitions.
	crowdLimit = 5 * time.Minute
	// aftermath is how long a disturbance may take to cost a session: twice its timeout.
	aftermath = 12 * time.Second
)

// A fleet is a process with many of Muster's own members: the program in crowdPackage.
type fleet struct {
	*process
	size   int
	counts atomic.Pointer[fleetCounts]
}

// fleetCounts is a line of that program, which explains the fields.
type fleetCounts struct {
	Owned, Working, Claims, Lost int
	Requests                     map[string]int
}

func (f *fleet) count() fleetCounts { return *f.counts.Load() }

// excuseSessions has nothing to do, because these members end their sessions by their own clocks.
func (f *fleet) excuseSessions() {}

// buildCrowd builds the members' program with the source in the directory root, or with this
// repository's if root is empty.
func (b *bench) buildCrowd(ctx context.Context, root string) (string, error) {
	return b.buildAgainst(ctx, root, crowdPackage)
}

// buildAgainst builds one of this repository's programs with the libraries in root, or with its own if root is empty.
func (b *bench) buildAgainst(ctx context.Context, root, pkg string) (string, error) {
	if root == "" {
		return b.goBuild(ctx, ".", "./"+pkg)
	}
	ours, err1 := rig.Repository()
	root, err2 := filepath.Abs(root)
	files, err3 := filepath.Glob(filepath.Join(ours, pkg, "*.go"))
	places := map[string]string{}
	for _, file := range files {
		places[filepath.Join(root, pkg, filepath.Base(file))] = file
	}
	replace, err4 := json.Marshal(map[string]any{"Replace": places})
	overlay, out := filepath.Join(b.dir, "overlay.json"), filepath.Join(b.dir, "baseline-"+filepath.Base(pkg))
	if err := errors.Join(err1, err2, err3, err4, os.WriteFile(overlay, replace, 0o600)); err != nil {
		return "", err
	}
	if text, err := exec.CommandContext(ctx, "go", "build", "-C", root, "-overlay", overlay, "-o", out, "./"+pkg).CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the members in %s: %w\n%s", root, err, text)
	}
	return out, nil
}

// startFleet starts so many groups of so many members, with more flags of the program.
func (b *bench) startFleet(program, endpoints string, groups, members int, flags ...string) (_ *fleet, err error) {
	f := &fleet{size: groups * members}
	f.counts.Store(&fleetCounts{})
	args := []string{program, "-etcd", endpoints, "-groups", strconv.Itoa(groups), "-members", strconv.Itoa(members)}
	env := []string{"GRPC_BINARY_LOG_FILTER=*{h:0;m:0}"} // the program counts its requests by that log
	f.process, err = b.start(spec{name: "crowd", env: env, args: append(args, flags...), lines: func(line string, _ time.Time) {
		var counts fleetCounts
		if json.Unmarshal([]byte(line), &counts) == nil {
			f.counts.Store(&counts)
		}
	}})
	return f, err
}

// await returns when each member owns a partition.
func (f *fleet) await(ctx context.Context) error {
	err := until(ctx, 10*time.Millisecond, crowdLimit, "all members own partitions", func() (bool, error) {
		return f.count().Working == f.size, f.Alive()
	})
	if err != nil {
		return fmt.Errorf("%w: %+v", err, *f.counts.Load())
	}
	return nil
}

// received returns how many bytes each member has read on average, from etcd or anywhere else.
func (f *fleet) received() float64 {
	bytes, _ := strconv.ParseFloat(lineAfter(readText(fmt.Sprintf("/proc/%d/io", f.Pid())), "rchar", ":"), 64) // 0 spoils the figure visibly
	return bytes / float64(f.size)
}

// startWithTopic returns a new daemon with the topic t.
func (b *bench) startWithTopic(ctx context.Context, partitions int) (*daemon, error) {
	p, err1 := freePorts()
	dir, err2 := os.MkdirTemp(b.dir, "scale-")
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	d, err := b.startDaemon(ctx, dir, p)
	if err != nil {
		return nil, err
	}
	if err := b.call(ctx, "topics-create", d.client("topics", "create", "t", "--partitions", strconv.Itoa(partitions), "--no-log")...); err != nil {
		d.Kill()
		return nil, err
	}
	return d, nil
}

// weighStarts compares what a member of one topic receives at its start beside 300 and 3,000 topics.
func (b *bench) weighStarts(ctx context.Context) error {
	program, err := b.buildCrowd(ctx, "")
	if err != nil {
		return err
	}
	few, err1 := b.weighStart(ctx, program, 300)
	many, err2 := b.weighStart(ctx, program, 3000)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	b.figure("scale", "a member's start, 3,000 : 300 topics", "ratio").target(1.2).add(many / few)
	return nil
}

func (b *bench) weighStart(ctx context.Context, program string, topics int) (bytes float64, _ error) {
	d, err := b.startWithTopic(ctx, 4)
	if err != nil {
		return 0, err
	}
	defer d.Kill()
	if err := createMany(ctx, d.kafka, companyPartitions(topics-1)); err != nil {
		return 0, err
	}
	f, err := b.startFleet(program, d.etcd, 50, 1)
	if err != nil {
		return 0, err
	}
	defer f.Kill()
	if err := f.await(ctx); err != nil {
		return 0, err
	}
	bytes = f.received()
	b.figure("scale", fmt.Sprintf("a member's start beside %d topics: it receives", topics), "B").add(bytes)
	return bytes, nil
}

// startLargeGroup measures the daemon's CPU while 500 members of one group start within 20 s.
func (b *bench) startLargeGroup(ctx context.Context) error {
	ours, err := b.timeLargeGroup(ctx, "this build", "")
	if err != nil {
		return err
	}
	if b.baseline == "" || b.baselineSource == "" {
		b.progress("the comparison needs -baseline FILE and -baseline-source DIR")
		return nil
	}
	builds, err := b.builds()
	if err != nil {
		return err
	}
	builds[0].figures = nil
	theirs, err := builds[0].timeLargeGroup(ctx, "baseline", b.baselineSource)
	b.figures = append(b.figures, builds[0].figures...)
	if err != nil {
		return err
	}
	b.figure("scale", "500 members start: the daemon's CPU, this build : baseline", "ratio").target(0.2).add(ours.Seconds() / theirs.Seconds())
	return nil
}

func (b *bench) timeLargeGroup(ctx context.Context, build, source string) (cpu time.Duration, _ error) {
	const members = 500
	program, err := b.buildCrowd(ctx, source)
	if err != nil {
		return 0, err
	}
	d, err := b.startWithTopic(ctx, members)
	if err != nil {
		return 0, err
	}
	defer d.Kill()
	before, err := d.cpu()
	if err != nil {
		return 0, err
	}
	// The sessions are long, because earlier builds would otherwise lose them and never finish.
	f, err := b.startFleet(program, d.etcd, 1, members, "-rate", "25", "-shared", "-session", "30s")
	if err != nil {
		return 0, err
	}
	defer f.Kill()
	if err := f.await(ctx); err != nil {
		return 0, err
	}
	after, err := d.cpu()
	b.figure("scale", "500 members start, "+build+": until each owns its partition", "s").addTime(time.Since(f.Started))
	b.figure("scale", "500 members start, "+build+": the daemon's CPU", "s").addTime(after - before)
	return after - before, err
}

// interruptDaemon stops the daemon of 1,000 members for 2 s, and then restarts it after 2 s.
func (b *bench) interruptDaemon(ctx context.Context) error {
	const away = 2 * time.Second
	program, err := b.buildCrowd(ctx, "")
	if err != nil {
		return err
	}
	d, err := b.startWithTopic(ctx, 4)
	if err != nil {
		return err
	}
	defer func() { d.Kill() }()
	f, err := b.startFleet(program, d.etcd, 1000, 1, "-rate", "100")
	if err != nil {
		return err
	}
	defer f.Kill()
	if err := f.await(ctx); err != nil {
		return err
	}
	for _, step := range []struct {
		name string
		run  func() error
	}{
		{"no interruption", func() error { return sleep(ctx, away) }},
		{"a pause of 2 s", func() error {
			return errors.Join(d.Signal(syscall.SIGSTOP), sleep(ctx, away), d.Signal(syscall.SIGCONT))
		}},
		{"a restart of 2 s", func() error {
			back := time.Now().Add(away - d.toward) // it is ready again after 2 s
			if err := errors.Join(d.stop(ctx), sleep(ctx, time.Until(back))); err != nil {
				return err
			}
			again, err := d.again()
			if err != nil {
				return err
			}
			d = again
			return d.awaitReady(ctx)
		}},
	} {
		sessions, bytes := f.count().Lost, f.received()
		if err := errors.Join(step.run(), sleep(ctx, aftermath), f.await(ctx)); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
		b.figure("scale", "1,000 members, "+step.name+": sessions lost", "sessions").target(0).add(float64(f.count().Lost - sessions))
		b.figure("scale", "1,000 members, "+step.name+": each receives in 14 s", "B").add(f.received() - bytes)
	}
	return nil
}

// withEachBuild calls f in each round for each build, with a new daemon whose topic t has so many partitions.
func (b *bench) withEachBuild(ctx context.Context, partitions int, f func(fleetBuild, *daemon) error) error {
	builds, err := b.fleetBuilds(ctx)
	if err != nil {
		return err
	}
	for _, build := range slices.Repeat(builds, b.fleets.rounds) {
		d, err := build.startWithTopic(ctx, partitions)
		if err != nil {
			return err
		}
		err = f(build, d)
		d.Kill()
		if err != nil {
			return err
		}
	}
	return nil
}

// countClaims starts one large group at once. If its joins are spread, partitions move and are claimed again.
func (b *bench) countClaims(ctx context.Context) error {
	members := cmp.Or(b.fleets.members, 100)
	partitions := max(members, 1000)
	return b.withEachBuild(ctx, partitions, func(build fleetBuild, d *daemon) error {
		f, err := b.startFleet(build.crowd, d.etcd, 1, members)
		if err != nil {
			return err
		}
		defer f.Kill()
		var counts fleetCounts
		lastClaim := f.Started
		for settled := false; !settled && time.Since(f.Started) < b.fleets.bound; {
			if err := errors.Join(sleep(ctx, 10*time.Millisecond), f.Alive()); err != nil {
				return err
			}
			claims := counts.Claims
			counts = f.count()
			if counts.Claims != claims {
				lastClaim = time.Now()
			}
			settled = counts.Working == members && counts.Owned == partitions && time.Since(lastClaim) > 2*time.Second
		}
		name := fmt.Sprintf("a group of %d%s starts on %d partitions: ", members, build.label, partitions)
		b.figure("scale", name+"claims", "claims").add(float64(counts.Claims))
		b.figure("scale", name+"until the last claim", "s").addTime(lastClaim.Sub(f.Started))
		b.figure("scale", name+"do not work", "members").target(0).add(float64(members - counts.Working))
		b.figure("scale", name+"lost", "sessions").target(0).add(float64(counts.Lost))
		return nil
	})
}

// throttle limits the child to a share of one core until end is called. Like a control group, it
// stops the child whenever that has used up its share of 100 ms, but it needs no privileges.
func (p *process) throttle(ctx context.Context, cores float64) (end func()) {
	const step, period = 10 * time.Millisecond, 100 * time.Millisecond
	share := func(d time.Duration) time.Duration { return time.Duration(float64(d) * cores) }
	ctx, cancel := context.WithCancel(ctx)
	var loop sync.WaitGroup
	loop.Go(func() {
		// Errors mean that the child has ended, which its owner notices.
		used, _ := p.cpu()
		for credit, last := time.Duration(0), time.Now(); sleep(ctx, step) == nil; {
			total, _ := p.cpu()
			credit = min(credit+share(time.Since(last))-(total-used), share(period))
			used, last = total, time.Now()
			signal := syscall.SIGCONT
			if credit < 0 {
				signal = syscall.SIGSTOP
			}
			_ = p.Signal(signal)
		}
		_ = p.Signal(syscall.SIGCONT)
	})
	return func() {
		cancel()
		loop.Wait()
	}
}
