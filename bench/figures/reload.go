package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strconv"
	"time"
)

const (
	reloadOffsets = 1_000_000
	reloadGroups  = reloadOffsets / commitOf
	targetReload  = 1.0
)

// measureReload fills the topic with a million offsets, and starts the daemon again: the
// time runs from the start of the process, and from its ready line, until groups of
// all partitions of __consumer_offsets have been answered what they committed.
func (b *bench) measureReload(ctx context.Context) error {
	p, err := freePorts()
	if err != nil {
		return err
	}
	free, err := freePorts()
	if err != nil {
		return err
	}
	metrics := fmt.Sprintf("127.0.0.1:%d", free.kafka)
	dir := filepath.Join(b.dir, "reload")
	d, err := b.startDaemon(ctx, dir, p, "--http", metrics)
	if err != nil {
		return err
	}
	defer func() { d.Kill() }()
	if err := d.createTopic(ctx, commitTopic, commitOf); err != nil {
		return err
	}
	warm := load{address: d.kafka, version: 2, topic: commitTopic, connections: 1, groups: 1, partitions: 1, of: commitOf, prefix: "group"}
	if err := warm.warm(ctx); err != nil {
		return err
	}
	restart := func() error {
		if err := d.stop(ctx); err != nil {
			return err
		}
		d, err = b.startDaemon(ctx, dir, p, "--http", metrics)
		return err
	}
	if err := restart(); err != nil {
		return err
	}
	idle, err := d.holds(metrics)
	if err != nil {
		return err
	}
	if err := fillOffsets(d.kafka); err != nil {
		return err
	}
	for range b.runs {
		if err := restart(); err != nil {
			return err
		}
		ready := time.Now()
		if err := d.answered(ctx); err != nil {
			return err
		}
		b.figure("reload", "a million offsets, from the start of the process", "s").target(targetReload).addTime(time.Since(d.Started))
		b.figure("reload", "… from the ready line", "s").addTime(time.Since(ready))
		full, err := d.holds(metrics)
		if err != nil {
			return err
		}
		for i, name := range []string{"heap", "RssAnon"} {
			b.figure("reload", "memory of a million offsets, "+name, "MiB").add(full[i] - idle[i])
		}
	}
	return d.stop(ctx)
}

// fillOffsets commits all partitions for each of the groups.
func fillOffsets(address string) error {
	const at = 500 // connections at a time, each of which commits once
	for from := 0; from < reloadGroups; from += at {
		l := load{address: address, version: 2, topic: commitTopic, connections: at, groups: at, partitions: commitOf, of: commitOf,
			prefix: fmt.Sprintf("filled-%d", from/at)}
		if _, err := l.run(0, at); err != nil {
			return err
		}
	}
	return nil
}

// answered fetches offsets of many groups, until each of them is there.
func (d *daemon) answered(ctx context.Context) error {
	for n := range 500 { // that they are in all of 50 partitions is all but certain
		err := until(ctx, time.Millisecond, startLimit, "answer a fetch", func() (bool, error) {
			return fetched(d.kafka, fmt.Sprintf("filled-0-%d", n))
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// fetched tells whether a fetch is answered with the offset of the first commit. That a
// coordinator loads is no error.
func fetched(address, group string) (bool, error) {
	body := append(text(group), 0, 0, 0, 1)
	body = append(body, text(commitTopic)...)
	body = append(body, 0, 0, 0, 1, 0, 0, 0, 0)
	b, err := ask(address, 9, 1, body)
	if err != nil {
		return false, err
	}
	b = b[4+2+len(commitTopic)+4+4:] // up to the offset
	if len(b) < 8+2+2 {
		return false, fmt.Errorf("fetch of %s: an answer cut off", group)
	}
	code := binary.BigEndian.Uint16(b[len(b)-2:])
	switch offset := int64(binary.BigEndian.Uint64(b)); {
	case code == 14 || code == 16:
		return false, nil
	case code != 0 || offset != 1:
		return false, fmt.Errorf("fetch of %s: offset %d, error code %d", group, offset, code)
	}
	return true, nil
}

// holds are the MiB on the heap, as the daemon's metrics tell after a garbage
// collection or not, and those of RssAnon.
func (d *daemon) holds(metrics string) (mib [2]float64, err error) {
	resp, err := http.Get("http://" + metrics + "/metrics")
	if err != nil {
		return mib, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return mib, err
	}
	heap, err := strconv.ParseFloat(lineAfter(string(body), "go_memstats_heap_alloc_bytes", " "), 64)
	if err != nil {
		return mib, fmt.Errorf("heap in the metrics: %w", err)
	}
	mib[0] = heap / (1 << 20)
	mib[1], err = d.memory("RssAnon")
	return mib, err
}
