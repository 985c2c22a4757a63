package main

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strconv"
	"time"
)

// readLoad is a topic, and the ways in which internal/testkit/readcost reads it. The first way is
// the base of the others' ratios.
type readLoad struct {
	size, records, partitions int
	ways                      []string
}

// readTargets has the highest ratio for each way.
var readTargets = map[string]float64{"batches": 1, "singly": 1.5, "held": 1.2}

const readLimit = 5 * time.Minute

func (b *bench) measureConsumer(ctx context.Context) error {
	program, err := b.goBuild(ctx, ".", "./internal/testkit/readcost")
	if err != nil {
		return err
	}
	p, err := freePorts()
	if err != nil {
		return err
	}
	d, err := b.startDaemon(ctx, filepath.Join(b.dir, "consumer"), p, "--group-initial-rebalance-delay-ms", "0")
	if err != nil {
		return err
	}
	defer d.Kill()
	besideFranz, withHold := []string{"franz-go", "batches", "singly"}, []string{"singly", "held"}
	for i, l := range []readLoad{
		{100, 4_000_000, 8, besideFranz},
		{1000, 1_000_000, 8, besideFranz},
		{100, 100_000, 1, withHold},
		{100, 1_000_000, 1, withHold},
		{1000, 100_000, 1, withHold},
		{1000, 1_000_000, 1, withHold},
	} {
		if err := b.measureReads(ctx, d, program, fmt.Sprint("reads-", i), l); err != nil {
			return err
		}
	}
	return nil
}

func (b *bench) measureReads(ctx context.Context, d *daemon, program, topic string, l readLoad) error {
	name := fmt.Sprintf("%d records of %d B on %d", l.records, l.size, l.partitions)
	b.progress("consumer: %s …", name)
	run := func(way string) (string, error) {
		return b.capture(ctx, readLimit, "readcost", program, "-kafka", d.kafka, "-etcd", d.etcd, "-topic", topic,
			"-records", strconv.Itoa(l.records), "-size", strconv.Itoa(l.size), "-way", way)
	}
	if err := d.createTopic(ctx, topic, l.partitions); err != nil {
		return err
	}
	if _, err := run("fill"); err != nil {
		return err
	}
	for turn := range b.runs {
		micros := map[string]float64{}
		for i := range l.ways {
			way := l.ways[(i+turn)%len(l.ways)]
			out, err := run(way)
			if err != nil {
				return err
			}
			var cost struct{ Micros, HeapMiB float64 }
			if err := json.Unmarshal([]byte(out), &cost); err != nil {
				return fmt.Errorf("read the output of readcost: %w", err)
			}
			micros[way] = cost.Micros
			b.figure("consumer", name+": CPU for a record, "+way, "µs").add(cost.Micros)
			b.figure("consumer", name+": live heap at the end, "+way, "MiB").add(cost.HeapMiB)
		}
		base := l.ways[0]
		for _, way := range l.ways[1:] {
			b.figure("consumer", name+": CPU, "+way+" over "+base, "times").target(readTargets[way]).add(micros[way] / micros[base])
		}
	}
	return b.call(ctx, "topics-delete", d.client("topics", "delete", topic)...)
}
