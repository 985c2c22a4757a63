package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
)

// targetOfBaseline is the share of an earlier build's throughput that a change must keep.
const targetOfBaseline = 0.98

var buildNames = []string{"baseline", "this build"}

var buildContest = contest{"baseline", "this build : baseline", targetOfBaseline}

// builds returns what starts the programs of buildNames.
func (b *bench) builds() (_ []*bench, err error) {
	earlier := *b
	earlier.binary, err = filepath.Abs(b.baseline)
	return []*bench{&earlier, b}, err
}

// compareCommits runs the loads of section commits at this build and at the one that -baseline names.
func (b *bench) compareCommits(ctx context.Context) error {
	builds, err := b.builds()
	if err != nil {
		return err
	}
	var stores []*store
	for i, build := range builds {
		d, err := build.startCommits(ctx, fmt.Sprint("commits-", i))
		if err != nil {
			return err
		}
		defer d.Kill()
		stores = append(stores, &store{name: buildNames[i], address: d.kafka, server: d.process})
	}
	all := &pairedLoad{name: "all loads of commits"}
	for _, kind := range commitKinds {
		seconds, commits := map[*store]float64{}, map[*store]float64{}
		ratios, err := b.ratiosOfBuilds(stores, kind.name, "commits/s", func(s *store) (float64, error) {
			l := kind.load(s.address, 2)
			r, cpu, err := b.commit(ctx, &l, s.server)
			seconds[s] += cpu.Seconds()
			commits[s] += float64(r.commits)
			return r.rate(), err
		})
		if err != nil {
			return err
		}
		for _, s := range stores {
			b.figure("baseline", kind.name+", CPU for 100,000, "+s.name, "s").add(seconds[s] / commits[s] * 100_000)
		}
		all.ratios = append(all.ratios, ratios...)
	}
	b.conclude(buildContest, all)
	return nil
}

// compareTakeovers runs both builds in turns of one take-over, because the machine's speed drifts. It leaves
// out the kills that only the lease's end reveals.
func (b *bench) compareTakeovers(ctx context.Context) error {
	builds, err := b.builds()
	if err != nil {
		return err
	}
	earlier, this := *builds[0], *builds[1]
	earlier.figures, this.figures = nil, nil
	if err := errors.Join(earlier.useCopy("muster-earlier"), this.useCopy("muster-this")); err != nil {
		return err
	}
	var errEarlier error
	next, finish := iter.Pull(func(yield func(struct{}) bool) {
		earlier.yield = func() { yield(struct{}{}) }
		errEarlier = earlier.timeTakeovers(ctx, "takeover-baseline", true)
	})
	this.yield = func() { next() }
	err = this.timeTakeovers(ctx, "takeover", true)
	finish()
	if err := errors.Join(err, errEarlier); err != nil {
		return err
	}
	b.figures = append(b.figures, this.figures...)
	for _, f := range this.figures {
		b.figure("baseline", f.Name+", of the baseline's time", "times").add(f.Median / earlier.figure(f.Section, f.Name, f.Unit).Median)
	}
	return nil
}

// useCopy makes b run a fresh copy of its program. A killed process must unmap its file before the daemon
// notices its end, and that time depends on how the file came into the page cache.
func (b *bench) useCopy(name string) error {
	program, err := os.ReadFile(b.binary)
	if err != nil {
		return err
	}
	b.binary = filepath.Join(b.dir, name)
	return os.WriteFile(b.binary, program, 0o755)
}

// measureBaseline compares produce and fetch with those of the build that -baseline names.
func (b *bench) measureBaseline(ctx context.Context) error {
	if b.baseline == "" {
		b.progress("baseline needs -baseline FILE")
		return nil
	}
	builds, err := b.builds()
	if err != nil {
		return err
	}
	if _, err := b.goBuild(ctx, "bench", "./transfer"); err != nil {
		return err
	}
	stores := make([]*store, 2)
	for i, build := range builds {
		if stores[i], err = build.startStore(ctx, buildNames[i], fmt.Sprint("baseline-", i)); err != nil {
			return err
		}
		defer stores[i].server.Kill()
	}
	prepared := transfer{100, 10, "1", true}
	for _, row := range []struct {
		transfer
		flush string
	}{{transfer{1000, 1, "all", false}, flushDefault}, {prepared, flushNever}} {
		err := b.compareBuilds(stores, fmt.Sprintf("produce %s, acks=%s", row.transfer, row.acks), recordsMeasure, func(s *store) (float64, error) {
			r, err := b.produceOnce(ctx, s, row.transfer, row.flush)
			return r.thousands(), err
		})
		if err != nil {
			return err
		}
	}
	return b.filled(ctx, stores, prepared, func() error {
		return b.compareBuilds(stores, "fetch "+prepared.String(), recordsMeasure, func(s *store) (float64, error) {
			r, err := b.move(ctx, s, "fetch", prepared, "fetch")
			return r.thousands(), err
		})
	})
}

// startStore starts a daemon with its defaults.
func (b *bench) startStore(ctx context.Context, name, dir string) (*store, error) {
	p, err := freePorts()
	if err != nil {
		return nil, err
	}
	data := filepath.Join(b.dir, dir)
	d, err := b.startDaemon(ctx, data, p)
	if err != nil {
		return nil, err
	}
	return &store{name: name, address: d.kafka, server: d.process, logs: filepath.Join(data, "logs")}, nil
}

func (b *bench) compareBuilds(stores []*store, name, unit string, turn func(*store) (float64, error)) error {
	_, err := b.ratiosOfBuilds(stores, name, unit, turn)
	return err
}

// ratiosOfBuilds enters the figures of a load, and returns the ratio of each round.
func (b *bench) ratiosOfBuilds(stores []*store, name, unit string, turn func(*store) (float64, error)) ([]float64, error) {
	l := &pairedLoad{name: name, unit: unit, rounds: max(b.runs, 2), turn: turn}
	if err := b.alternate(buildContest, l, stores); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	b.conclude(buildContest, l)
	return l.ratios, nil
}
