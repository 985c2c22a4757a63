package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"sync/atomic"
	"time"
)

// turnPartitions have a backlog. One more partition is quiet.
const turnPartitions = 200

// A slowReading is what readcost prints after a minute with a slow handler.
type slowReading struct {
	Served, Handled float64
	Wait            float64
}

// measureTurns measures consumers of a backlog in batches of 1 MB, with and without compression.
func (b *bench) measureTurns(ctx context.Context) error {
	readers, err := b.buildBacklogReaders(ctx)
	if err != nil {
		return err
	}
	p, err := freePorts()
	if err != nil {
		return err
	}
	d, err := b.startDaemon(ctx, filepath.Join(b.dir, "turns"), p)
	if err != nil {
		return err
	}
	defer d.Kill()
	plainWaits := make([]float64, len(readers))
	for _, codec := range []string{"uncompressed", "zstd"} {
		command := func(r backlogReader, way string) []string {
			return []string{r.program, "-kafka", d.kafka, "-etcd", d.etcd, "-topic", codec, "-records", fmt.Sprint(turnPartitions * 2 * 950), "-size", "1000", "-way", way}
		}
		if err := d.createTopic(ctx, codec, turnPartitions+1); err != nil {
			return err
		}
		fill := append(command(readers[0], "fill"), "-batch", "950", "-quiet", fmt.Sprint("-zstd=", codec == "zstd"))
		if _, err := b.capture(ctx, readLimit, "readcost", fill...); err != nil {
			return err
		}
		if err := b.compareReaders(ctx, codec, readers, func(r backlogReader) []string { return command(r, "singly") }); err != nil {
			return err
		}
		for _, r := range readers {
			peak, err := b.blockedPeak(ctx, command(r, "batches"))
			if err != nil {
				return err
			}
			b.figure("turns", codec+", batches: peak memory while blocked"+r.label, "MiB").add(peak)
		}
		for i, r := range readers {
			got, peak, err := b.readSlowly(ctx, command(r, "slowly"))
			if err != nil {
				return err
			}
			name := codec + ", a handler of 10 ms: "
			served := b.figure("turns", name+"partitions served in 60 s"+r.label, "partitions")
			served.add(got.Served)
			b.figure("turns", name+"records in 60 s"+r.label, "records").add(got.Handled)
			b.figure("turns", name+"peak memory"+r.label, "MiB").add(peak)
			b.figure("turns", name+"wait of a quiet partition's record"+r.label, "s").add(got.Wait)
			if codec != "zstd" {
				plainWaits[i] = got.Wait
				continue
			}
			ratio := b.figure("turns", "that wait, zstd : uncompressed"+r.label, "times")
			ratio.add(got.Wait / plainWaits[i])
			if r.label == "" {
				served.atLeast(turnPartitions)
				ratio.target(1.5)
			}
		}
	}
	return nil
}

// readSlowly also returns the reader's peak memory.
func (b *bench) readSlowly(ctx context.Context, command []string) (got slowReading, peak float64, _ error) {
	var printed atomic.Pointer[string]
	p, err := b.start(spec{name: "readcost", args: command, lines: func(line string, _ time.Time) { printed.Store(&line) }})
	if err != nil {
		return got, 0, err
	}
	defer p.Kill()
	err = until(ctx, 100*time.Millisecond, readLimit, "the slow consumer reports", func() (bool, error) { return printed.Load() != nil, p.Alive() })
	if err != nil {
		return got, 0, err
	}
	peak, err = p.memory("VmHWM")
	return got, peak, errors.Join(err, json.Unmarshal([]byte(*printed.Load()), &got))
}
