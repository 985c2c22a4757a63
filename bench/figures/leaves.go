package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"time"
)

// Targets of the 99th percentile, in seconds.
const (
	targetLeaveSticky = 0.1
	targetLeaveRange  = 0.5
)

// probeLimit bounds all leaves with one strategy.
const probeLimit = 4 * time.Minute

// measureLeaves has members of a large group leave and come back, one after the other.
func (b *bench) measureLeaves(ctx context.Context) error {
	probe, err := b.goBuild(ctx, ".", "./internal/testkit/probe")
	if err != nil {
		return err
	}
	return errors.Join(b.runProbe(ctx, probe, "sticky", targetLeaveSticky), b.runProbe(ctx, probe, "range", targetLeaveRange))
}

// runProbe starts a new daemon, so that no sessions of an earlier group expire meanwhile.
func (b *bench) runProbe(ctx context.Context, probe, strategy string, target float64) error {
	p, err := freePorts()
	if err != nil {
		return err
	}
	d, err := b.startDaemon(ctx, filepath.Join(b.dir, "leaves-"+strategy), p)
	if err != nil {
		return err
	}
	defer d.Kill()
	if err := b.call(ctx, "topics-create", d.client("topics", "create", "t", "--partitions", "1000", "--no-log")...); err != nil {
		return err
	}
	text, err := b.capture(ctx, probeLimit, "probe-"+strategy, probe, "-etcd", d.etcd, "-strategy", strategy, "-topic", "t",
		"-members", "100", "-hosts", "4", "-runs", strconv.Itoa(b.leaves))
	if err != nil {
		return err
	}
	var r struct {
		Leave []float64 `json:"leave_seconds"`
		Join  []float64 `json:"join_seconds"`
	}
	if err := json.Unmarshal([]byte(text), &r); err != nil {
		return fmt.Errorf("read the probe's output %q: %w", text, err)
	}
	figure := func(what string) *figure { return b.figure("leaves", strategy+": "+what, "s") }
	for i := range r.Leave {
		figure("one leaves until all is owned").add(r.Leave[i])
		figure("one joins, from its registration until all is owned").add(r.Join[i])
	}
	figure("one leaves, 99 of 100").target(target).add(percentile99(r.Leave))
	figure("one joins, 99 of 100").add(percentile99(r.Join))
	return d.stop(ctx)
}

// percentile99 is the least value that 99 % of the list do not exceed.
func percentile99(list []float64) float64 {
	return slices.Sorted(slices.Values(list))[(99*len(list)-1)/100]
}
