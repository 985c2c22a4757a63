package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// measurePipeReaders puts three kinds of reader behind muster consume --group.
func (b *bench) measurePipeReaders(ctx context.Context) error {
	d, err := b.startLoneDaemon(ctx, "readers")
	if err != nil {
		return err
	}
	defer d.Kill()
	for _, size := range []int{7, 55, 5000} {
		if err := d.fillLines(ctx, linesTopic(size), size-1, 6_000_000/size); err != nil {
			return err
		}
	}
	for range b.runs {
		for _, load := range chunkLoads {
			if err := d.compareChunks(ctx, load); err != nil {
				return err
			}
		}
		for _, cost := range []time.Duration{time.Millisecond, 100 * time.Millisecond, time.Second} {
			if err := d.timeHandoffByLines(ctx, cost); err != nil {
				return err
			}
		}
		if err := d.stopSlowedReader(ctx); err != nil {
			return err
		}
	}
	return nil
}

// linesTopic names the topic whose lines have that many bytes.
func linesTopic(size int) string { return fmt.Sprint("lines-", size) }

// fillLines creates a topic of one partition, whose values are the numbers from 1 on.
func (d *daemon) fillLines(ctx context.Context, topic string, digits, records int) error {
	if err := d.createTopic(ctx, topic, 1); err != nil {
		return err
	}
	_, err := d.b.capture(ctx, readLimit, "produce", inShell(fmt.Sprintf(`seq -f %%0%d.0f %d | "$@"`, digits, records), d.client("produce", topic))...)
	return err
}

func newReaderGroup() string { return fmt.Sprint("reader-", processNumber.Add(1)) }

// startIntoPipe starts a command, and returns the reading end of its stdout.
func (b *bench) startIntoPipe(args []string) (*process, *os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer w.Close()
	p, err := b.start(spec{name: "consume", args: args, stdout: w})
	if err = errors.Join(err, r.SetReadDeadline(time.Now().Add(readLimit))); err != nil {
		return nil, nil, errors.Join(err, r.Close())
	}
	return p, r, nil
}

// A chunkLoad is a reader with a fixed cost for each read, and as many records as fill that many of its reads.
type chunkLoad struct {
	cost                        time.Duration
	lineBytes, readBytes, reads int
}

var chunkLoads = []chunkLoad{
	{2 * time.Millisecond, 55, 64 << 10, 80},
	{20 * time.Millisecond, 7, 64 << 10, 80},
	{20 * time.Millisecond, 55, 64 << 10, 80},
	{20 * time.Millisecond, 5000, 64 << 10, 80},
	{20 * time.Millisecond, 55, 4096, 80},
	{200 * time.Millisecond, 55, 64 << 10, 30},
	{200 * time.Millisecond, 5000, 16 << 10, 30},
	{1200 * time.Millisecond, 55, 64 << 10, 15},
}

// compareChunks times a reader by chunks behind this build, and behind -baseline if there is one.
func (d *daemon) compareChunks(ctx context.Context, load chunkLoad) error {
	builds, err := d.b.builds()
	if err != nil {
		return err
	}
	name := fmt.Sprintf("%s for each read of %d B, lines of %d B", load.cost, load.readBytes, load.lineBytes)
	var seconds [2]float64
	for i, build := range builds {
		if i == 0 && d.b.baseline == "" {
			continue
		}
		if seconds[i], err = d.timeChunks(ctx, build.binary, load); err != nil {
			return err
		}
		d.b.figure("readers", name+", "+buildNames[i], "s").add(seconds[i])
	}
	if d.b.baseline != "" {
		d.b.figure("readers", name+", this build : baseline", "times").target(2).add(seconds[1] / seconds[0])
	}
	return nil
}

// timeChunks returns the seconds from the member's start until the reader has finished the last record.
func (d *daemon) timeChunks(ctx context.Context, binary string, load chunkLoad) (float64, error) {
	records := load.reads * load.readBytes / load.lineBytes
	args := d.client("consume", linesTopic(load.lineBytes), "--from-beginning", "-g", newReaderGroup(), "-c", strconv.Itoa(records))
	args[0] = binary
	began := time.Now()
	member, r, err := d.b.startIntoPipe(args)
	if err != nil {
		return 0, err
	}
	defer r.Close()
	defer member.Kill()
	for chunk := make([]byte, load.readBytes); records > 0; time.Sleep(load.cost) {
		n, err := r.Read(chunk)
		if err != nil {
			return 0, member.Explain(err)
		}
		records -= bytes.Count(chunk[:n], []byte("\n"))
	}
	return time.Since(began).Seconds(), member.wait(ctx, stopLimit)
}

// A lineReader reads through a buffer, and works on one line at a time.
type lineReader struct {
	member   *process
	finished atomic.Int64
	close    func()
}

func (d *daemon) startLineReader(group string, cost func(finished int64) time.Duration) (*lineReader, error) {
	member, r, err := d.b.startIntoPipe(d.client("consume", linesTopic(55), "-g", group, "--id", "b"))
	if err != nil {
		return nil, err
	}
	l := &lineReader{member: member}
	var closed atomic.Bool
	var work sync.WaitGroup
	work.Go(func() {
		for lines := bufio.NewScanner(bufio.NewReaderSize(r, 64<<10)); !closed.Load() && lines.Scan(); l.finished.Add(1) {
			time.Sleep(cost(l.finished.Load()))
		}
	})
	l.close = func() {
		closed.Store(true)
		member.Kill()
		work.Wait()
		r.Close()
	}
	return l, nil
}

func (l *lineReader) awaitLines(ctx context.Context, n int64) error {
	return until(ctx, time.Millisecond, readLimit, "the reader finishes its lines", func() (bool, error) { return l.finished.Load() >= n, l.member.Alive() })
}

var registeredLine = regexp.MustCompile(`(?m)^time=(\S+) .*msg=registered`)

// takePartition starts a member that takes the group's partition. It returns the number of that member's first record,
// and the time from its registration to that record.
func (d *daemon) takePartition(ctx context.Context, group string) (number int64, took time.Duration, _ error) {
	member, r, err := d.b.startIntoPipe(d.client("consume", linesTopic(55), "-g", group, "--id", "a"))
	if err != nil {
		return 0, 0, err
	}
	defer r.Close()
	defer member.Kill()
	defer context.AfterFunc(ctx, member.Kill)()
	if _, err := fmt.Fscanf(r, "%d\n", &number); err != nil {
		return 0, 0, member.Explain(err)
	}
	arrived := time.Now()
	line := registeredLine.FindStringSubmatch(readText(member.Log))
	if line == nil {
		return 0, 0, member.Explain(errors.New("it has not logged its registration"))
	}
	registered, err := time.Parse(time.RFC3339, line[1])
	return number, arrived.Sub(registered), err
}

// outliveTime is how long a reader must outlive its last record, before that record is committed.
const outliveTime = 500 * time.Millisecond

// timeHandoffByLines lets a newcomer take the partition from a steady reader.
func (d *daemon) timeHandoffByLines(ctx context.Context, cost time.Duration) error {
	group := newReaderGroup()
	l, err := d.startLineReader(group, func(int64) time.Duration { return cost })
	if err != nil {
		return err
	}
	defer l.close()
	if err := l.awaitLines(ctx, int64(3*time.Second/cost)); err != nil {
		return err
	}
	_, took, err := d.takePartition(ctx, group)
	d.b.figure("readers", fmt.Sprintf("handoff from a reader of %s for each line", cost), "s").target(max(time.Second, 2*cost+outliveTime).Seconds()).addTime(took)
	return err
}

// stopSlowedReader stops the member just after its reader has slowed down, and ends the reader with the member.
func (d *daemon) stopSlowedReader(ctx context.Context) error {
	const quick = 50_000
	group := newReaderGroup()
	l, err := d.startLineReader(group, func(finished int64) time.Duration {
		if finished < quick {
			return 0
		}
		return time.Millisecond
	})
	if err != nil {
		return err
	}
	defer l.close()
	if err := l.awaitLines(ctx, quick+100); err != nil {
		return err
	}
	began := time.Now()
	if err := errors.Join(l.member.Signal(syscall.SIGTERM), l.member.wait(ctx, readLimit)); err != nil {
		return err
	}
	finished := l.finished.Load()
	const name = "a reader that slows down to 1ms for each line"
	d.b.figure("readers", name+", stop", "s").addTime(time.Since(began))
	next, _, err := d.takePartition(ctx, group)
	d.b.figure("readers", name+", committed and not finished", "records").target(1).add(float64(max(next-1-finished, 0)))
	return err
}
