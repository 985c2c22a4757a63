package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"
)

const (
	readcostPackage = "internal/testkit/readcost"
	// blockedTarget is the most memory of a blocked consumer, in MiB.
	blockedTarget = 160
	// blockedQuiet is how long that memory must stay the same to count as the peak.
	blockedQuiet = 1500 * time.Millisecond
)

// A backlogReader is readcost with the consumer of one build.
type backlogReader struct{ program, label string }

// A backlog is a topic with 300 MB, and the ways to read it.
type backlog struct {
	partitions int
	batch      int // records in each of the producer's batches; 0 for small ones
	ways       []string
}

func (c backlog) String() string {
	if c.batch > 0 {
		return fmt.Sprintf("%d partitions with batches of 1 MB", c.partitions)
	}
	return fmt.Sprintf("%d partitions", c.partitions)
}

// backlogs omits the handler for batches where the producer's batches are large, because it keeps one for each partition.
func backlogs() []backlog {
	const megabyte = 4700 // records; the producer's limit is 1,000,012 bytes
	both, singly := []string{"singly", "batches"}, []string{"singly"}
	return []backlog{{200, 0, both}, {8, 0, both}, {240, megabyte, singly}, {1000, megabyte, singly}}
}

// measureBacklog measures consumers that have 300 MB to read.
func (b *bench) measureBacklog(ctx context.Context) error {
	readers, err := b.buildBacklogReaders(ctx)
	if err != nil {
		return err
	}
	p, err := freePorts()
	if err != nil {
		return err
	}
	d, err := b.startDaemon(ctx, filepath.Join(b.dir, "backlog"), p)
	if err != nil {
		return err
	}
	defer d.Kill()
	for _, c := range backlogs() {
		topic := fmt.Sprint("backlog-", c.partitions)
		command := func(r backlogReader, way string) []string {
			return []string{r.program, "-kafka", d.kafka, "-etcd", d.etcd, "-topic", topic, "-records", "1500000", "-size", "200", "-way", way}
		}
		if err := d.createTopic(ctx, topic, c.partitions); err != nil {
			return err
		}
		fill := append(command(readers[0], "fill"), "-batch", fmt.Sprint(c.batch))
		if _, err := b.capture(ctx, readLimit, "readcost", fill...); err != nil {
			return err
		}
		for _, way := range c.ways {
			name := fmt.Sprintf("%s, %s", c, way)
			if err := b.compareReaders(ctx, name, readers, func(r backlogReader) []string { return command(r, way) }); err != nil {
				return err
			}
		}
	}
	return nil
}

// buildBacklogReaders returns this build, and then the baseline if there is one.
func (b *bench) buildBacklogReaders(ctx context.Context) ([]backlogReader, error) {
	if b.baseline != "" && b.baselineSource == "" {
		return nil, errors.New("the baseline's consumer needs -baseline-source DIR")
	}
	ours, err := b.buildAgainst(ctx, "", readcostPackage)
	if err != nil || b.baselineSource == "" {
		return []backlogReader{{ours, ""}}, err
	}
	theirs, err := b.buildAgainst(ctx, b.baselineSource, readcostPackage)
	return []backlogReader{{ours, ""}, {theirs, baselineLabel}}, err
}

func (b *bench) compareReaders(ctx context.Context, name string, readers []backlogReader, command func(backlogReader) []string) error {
	for _, r := range readers {
		peak, err := b.blockedPeak(ctx, command(r))
		if err != nil {
			return err
		}
		f := b.figure("backlog", name+": peak memory while blocked"+r.label, "MiB")
		if r.label == "" {
			f.target(blockedTarget)
		}
		f.add(peak)
	}
	for turn := range b.runs {
		costs := make([]struct{ Micros, Rate float64 }, len(readers))
		for i := range readers {
			i = (i + turn) % len(readers)
			out, err := b.capture(ctx, readLimit, "readcost", command(readers[i])...)
			if err != nil {
				return err
			}
			if err := json.Unmarshal([]byte(out), &costs[i]); err != nil {
				return fmt.Errorf("read the output of readcost: %w", err)
			}
		}
		b.figure("backlog", name+": rate", "records/s").add(costs[0].Rate)
		b.figure("backlog", name+": CPU for a record", "µs").add(costs[0].Micros)
		if len(costs) > 1 {
			b.figure("backlog", name+": rate, this build : baseline", "times").add(costs[0].Rate / costs[1].Rate)
			b.figure("backlog", name+": CPU, this build : baseline", "times").add(costs[0].Micros / costs[1].Micros)
		}
	}
	return nil
}

// blockedPeak returns the resident memory at which a blocked consumer stops growing.
func (b *bench) blockedPeak(ctx context.Context, command []string) (peak float64, _ error) {
	var blocked atomic.Bool
	p, err := b.start(spec{name: "readcost", args: append(slices.Clip(command), "-blocked"), lines: func(string, time.Time) { blocked.Store(true) }})
	if err != nil {
		return 0, err
	}
	defer p.Kill()
	grown := time.Now()
	err = until(ctx, 100*time.Millisecond, readLimit, "the blocked consumer stops growing", func() (bool, error) {
		now, err := p.memory("VmHWM")
		if now > peak+0.5 || !blocked.Load() {
			grown = time.Now()
		}
		peak = now
		return time.Since(grown) >= blockedQuiet, errors.Join(p.Alive(), err)
	})
	return peak, err
}
