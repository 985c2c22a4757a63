package main

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"time"
)

const (
	// targetOfWatched bounds the take-over of a default worker, over that of a worker with Watched.
	targetOfWatched    = 2
	shardworkerPackage = "internal/testkit/shardworker"
)

// compareWorkers kills Go workers that each have a control group of their own, with and without Watched in turns.
// The default worker of the baseline follows, beside the baseline's daemon.
func (b *bench) compareWorkers(ctx context.Context) error {
	if b.baseline != "" && b.baselineSource == "" {
		return errors.New("the baseline's worker needs -baseline-source DIR")
	}
	program, err := b.buildAgainst(ctx, "", shardworkerPackage)
	if err != nil {
		return err
	}
	kinds := []workerKind{{name: "with Watched", watched: true}, {name: "default"}}
	times, err := b.crashWorkers(ctx, "worker", program, kinds, b.stops)
	if err != nil {
		return err
	}
	watched, plain := b.enterWorker(kinds[0], times[0]), b.enterWorker(kinds[1], times[1])
	b.figure("takeover", "Go worker in its own control group, default : with Watched", "times").target(targetOfWatched).add(plain.Median / watched.Median)
	if b.baseline == "" {
		return nil
	}
	builds, err := b.builds()
	if err != nil {
		return err
	}
	if program, err = b.buildAgainst(ctx, b.baselineSource, shardworkerPackage); err != nil {
		return err
	}
	earlier := workerKind{name: "default" + baselineLabel, unnoticed: true}
	if times, err = builds[0].crashWorkers(ctx, "worker-baseline", program, []workerKind{earlier}, b.kills); err != nil {
		return err
	}
	b.enterWorker(earlier, times[0])
	return nil
}

type workerKind struct {
	name      string
	watched   bool
	unnoticed bool // see crash
}

func (b *bench) enterWorker(kind workerKind, times []time.Duration) *figure {
	f := b.figure("takeover", "Go worker in its own control group, kill -9: "+kind.name, "s")
	for _, took := range times {
		f.addTime(took)
	}
	return f
}

// crashWorkers starts a daemon, and returns the times of the take-overs of each kind.
func (b *bench) crashWorkers(ctx context.Context, dir, program string, kinds []workerKind, runs int) ([][]time.Duration, error) {
	p, err := freePorts()
	if err != nil {
		return nil, err
	}
	d, err := b.startDaemon(ctx, filepath.Join(b.dir, dir), p)
	if err != nil {
		return nil, err
	}
	defer d.Kill()
	if err := d.createTopic(ctx, takeoverTopic, partitions); err != nil {
		return nil, err
	}
	var crashes []crash
	for _, kind := range kinds {
		cgroups, err := makeCgroups()
		if err != nil {
			return nil, err
		}
		defer removeCgroups(cgroups)
		command := func(t *takeovers, member string) (spec, error) {
			wrapper, err := renewCgroup(cgroups, member)
			args := slices.Concat(wrapper, []string{program, "-etcd", d.etcd, "-group", t.group, "-topic", takeoverTopic, "-id", member, "-healthy"})
			if kind.watched {
				args = append(args, "-watched")
			}
			return spec{name: "worker", args: args}, err
		}
		crashes = append(crashes, crash{name: kind.name, command: command, kill: killProcess, unnoticed: kind.unnoticed})
	}
	return d.crashInTurns(ctx, "worker", crashes, runs, nil)
}
