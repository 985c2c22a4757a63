package main

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"time"
)

func (b *bench) startLoneDaemon(ctx context.Context, name string) (*daemon, error) {
	p, err := freePorts()
	if err != nil {
		return nil, err
	}
	return b.startDaemon(ctx, filepath.Join(b.dir, name), p)
}

// inShell returns the command line of a script in which "$@" is command.
func inShell(script string, command []string) []string {
	return append([]string{"bash", "-o", "pipefail", "-c", script, "bash"}, command...)
}

// measureExec times whole runs of muster consume, each in a new group with one stream. The ways take turns.
func (b *bench) measureExec(ctx context.Context) error {
	const records = 1_000_000
	d, err := b.startLoneDaemon(ctx, "exec")
	if err != nil {
		return err
	}
	defer d.Kill()
	if err := d.fillLines(ctx, "lines", 200, records); err != nil {
		return err
	}
	ways := []struct{ name, script string }{
		{"a plain pipe", `"$@" | cat >/dev/null`},
		{"--exec with batches of 1000", `"$@" --exec 'cat >/dev/null'`},
		{"--exec with batches of 10000", `"$@" --exec 'cat >/dev/null' --batch 10000`},
	}
	for turn := range b.runs {
		rates := make([]float64, len(ways))
		for n := range ways {
			i := (n + turn) % len(ways)
			consume := d.client("consume", "lines", "--from-beginning", "-g", fmt.Sprint("g", turn, "-", i), "-c", strconv.Itoa(records))
			began := time.Now()
			if _, err := b.capture(ctx, readLimit, "consume", inShell(ways[i].script, consume)...); err != nil {
				return err
			}
			rates[i] = records / time.Since(began).Seconds()
			b.figure("exec", "records of 200 B through "+ways[i].name, "1/s").add(rates[i])
		}
		b.figure("exec", ways[1].name+" over a plain pipe", "times").add(rates[1] / rates[0])
		b.figure("exec", ways[2].name+" over a plain pipe", "times").atLeast(0.5).add(rates[2] / rates[0])
	}
	return nil
}

// targetOfPipe is how much of the baseline's CPU time a member may take to feed a fast pipe.
const targetOfPipe = 1.5

// measurePipe takes the CPU time of muster consume and its reader, beside that of -baseline. The builds take turns at one daemon.
func (b *bench) measurePipe(ctx context.Context) error {
	if b.baseline == "" {
		b.progress("pipe needs -baseline FILE")
		return nil
	}
	builds, err := b.builds()
	if err != nil {
		return err
	}
	d, err := b.startLoneDaemon(ctx, "pipe")
	if err != nil {
		return err
	}
	defer d.Kill()
	for _, load := range []struct{ bytes, records int }{{200, 300_000}, {5000, 30_000}, {100_000, 2000}} {
		topic := fmt.Sprint("lines-", load.bytes)
		if err := d.fillLines(ctx, topic, load.bytes, load.records); err != nil {
			return err
		}
		name := fmt.Sprintf("CPU for %d records of %d B", load.records, load.bytes)
		for turn := range b.runs {
			var seconds [2]float64
			for n := range builds {
				i := (n + turn) % len(builds)
				consume := d.client("consume", topic, "-g", fmt.Sprint(topic, "-", turn, "-", i), "-c", strconv.Itoa(load.records))
				consume[0] = builds[i].binary
				out, err := b.capture(ctx, readLimit, "consume", inShell(`LC_ALL=C TIMEFORMAT='%U %S'; { time "$@" 2>&3 | cat >/dev/null; } 3>&2 2>&1`, consume)...)
				if err != nil {
					return err
				}
				var user, system float64
				if _, err := fmt.Sscan(out, &user, &system); err != nil {
					return fmt.Errorf("read the times %q: %w", out, err)
				}
				seconds[i] = user + system
				b.figure("pipe", name+", "+buildNames[i], "s").add(seconds[i])
			}
			b.figure("pipe", name+", this build : baseline", "times").target(targetOfPipe).add(seconds[1] / seconds[0])
		}
	}
	return nil
}

// checkpointer reports up to 100 checkpoints a second, and prints a line for each 10. It waits by reading a silent
// pipe, because 10,000 processes of sleep a second would overload the machine.
const checkpointer = `exec 4<> <(:); for ((n = 1; ; n++)); do echo $n >&3; ((n % 10)) || echo $n; read -t 0.01 -u 4; done`

// measureCheckpoints counts the revisions of an etcd to which only the checkpoints of one member are written.
func (b *bench) measureCheckpoints(ctx context.Context) error {
	const children, window = 100, 5 * time.Second
	d, err := b.startLoneDaemon(ctx, "checkpoints")
	if err != nil {
		return err
	}
	defer d.Kill()
	if err := b.call(ctx, "topics-create", d.client("topics", "create", "shards", "--no-log", "--partitions", strconv.Itoa(children))...); err != nil {
		return err
	}
	var started, reported atomic.Int64
	args := append(d.client("run", "-g", "g", "-t", "shards", "--checkpoints"), "--", "bash", "-c", checkpointer)
	member, err := b.start(spec{name: "run", args: args, lines: func(line string, _ time.Time) {
		reported.Add(10)
		if line == "10" {
			started.Add(1)
		}
	}})
	if err != nil {
		return err
	}
	defer member.Kill()
	if err := until(ctx, 50*time.Millisecond, startLimit, "all children report", func() (bool, error) { return started.Load() >= children, nil }); err != nil {
		return err
	}
	for range b.runs {
		before, err := d.readRevision(ctx)
		if err != nil {
			return err
		}
		began := time.Now()
		reported.Store(0)
		select {
		case <-time.After(window):
		case <-ctx.Done():
		}
		after, err := d.readRevision(ctx)
		if err != nil {
			return err
		}
		seconds := time.Since(began).Seconds()
		b.figure("checkpoints", "checkpoints that 100 children report", "1/s").add(float64(reported.Load()) / seconds)
		b.figure("checkpoints", "etcd transactions for them", "1/s").target(4).add(float64(after-before) / seconds)
	}
	return member.stop(ctx)
}

func (d *daemon) readRevision(ctx context.Context) (int64, error) {
	out, err := d.b.capture(ctx, startLimit, "etcdctl", "etcdctl", "--endpoints", d.etcd, "get", "/", "-w", "json")
	if err != nil {
		return 0, err
	}
	var r struct{ Header struct{ Revision int64 } }
	err = json.Unmarshal([]byte(out), &r)
	return r.Header.Revision, err
}
