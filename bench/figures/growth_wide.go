package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"time"
)

// baselineLimit bounds a command of -baseline, which may take time by the square of the partitions.
const baselineLimit = 25 * time.Second

// measureWide measures two commands on topics with many partitions. The baseline runs once.
func (b *bench) measureWide(ctx context.Context) error {
	ours := wideBuild{b: b, runs: b.runs, limit: stepLimit}
	err := errors.Join(ours.compareConsume(ctx), ours.compareImports(ctx))
	if b.baseline == "" || err != nil {
		return err
	}
	builds, err := b.builds()
	if err != nil {
		return err
	}
	theirs := wideBuild{b: b, baseline: builds[0], runs: 1, limit: baselineLimit}
	return errors.Join(theirs.compareConsume(ctx), theirs.compareImports(ctx))
}

// A wideBuild is this build or the baseline, in the part wide.
type wideBuild struct {
	b        *bench // has the figures
	baseline *bench // nil for this build
	runs     int
	limit    time.Duration // of a command
}

// withTopic calls f with a new daemon that has the topic wide.
func (w wideBuild) withTopic(ctx context.Context, partitions int, flags []string, f func(*site, *daemon) error) error {
	s := &site{b: cmp.Or(w.baseline, w.b)}
	return s.run(ctx, "one", func() error {
		d := s.daemons[0]
		create := d.client(append([]string{"topics", "create", "wide", "--partitions", strconv.Itoa(partitions)}, flags...)...)
		if _, err := w.b.finish(ctx, stepLimit, spec{name: "topics-create", args: create}); err != nil {
			return err
		}
		return f(s, d)
	})
}

// A timing is the processor time of a command. If cut is set, the command was killed at its limit.
type timing struct {
	seconds float64
	cut     bool
}

// timeCommand fails unless the command prints so many lines; -1 stands for any number. Only the baseline may exceed the limit.
func (w wideBuild) timeCommand(ctx context.Context, name string, lines int, args ...string) (timing, error) {
	printed := 0
	p, err := w.b.finish(ctx, w.limit, spec{name: name, args: args, lines: func(string, time.Time) { printed++ }})
	if p == nil {
		return timing{}, err
	}
	seconds, _, _ := p.usedSoFar() // it has ended, so that cannot fail
	switch {
	case w.baseline != nil && p.Ended.Sub(p.Started) >= w.limit:
		return timing{seconds, true}, nil
	case err == nil && lines >= 0 && printed != lines:
		err = p.Explain(fmt.Errorf("has printed %d lines, want %d", printed, lines))
	}
	return timing{seconds: seconds}, err
}

// note adds a value to a figure of this build or of the baseline. target is 0 if there is none.
func (w wideBuild) note(name, unit string, value, target float64, cut bool) {
	if w.baseline != nil {
		name += ", baseline"
	}
	if cut {
		name += fmt.Sprintf(", at least (killed after %s)", w.limit)
	}
	f := w.b.figure("growth", name, unit)
	if target > 0 && w.baseline == nil {
		f.target(target)
	}
	f.add(value)
}

func (w wideBuild) compareConsume(ctx context.Context) error {
	const name = "consume -e of one record in 3,000 partitions"
	return w.withTopic(ctx, 3000, nil, func(_ *site, d *daemon) error {
		if err := d.produce(ctx, "wide", 1); err != nil {
			return err
		}
		for range w.runs {
			ours, err1 := w.timeCommand(ctx, "consume", 1, d.client("consume", "wide", "-e")...)
			kcat, err2 := w.timeCommand(ctx, "kcat", 1, "kcat", "-C", "-b", d.kafka, "-t", "wide", "-e", "-q")
			if err := errors.Join(err1, err2); err != nil {
				return err
			}
			w.note(name+", CPU", "s", ours.seconds, 0, ours.cut)
			w.note("the same with kcat, CPU", "s", kcat.seconds, 0, kcat.cut)
			w.note(name+" : kcat", "ratio", ours.seconds/kcat.seconds, 1.5, ours.cut)
		}
		return nil
	})
}

func (w wideBuild) compareImports(ctx context.Context) error {
	few, err1 := w.timeImports(ctx, 1000, "1,000")
	many, err2 := w.timeImports(ctx, 10_000, "10,000")
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	for i := range w.runs {
		w.note("offsets import, 10,000 : 1,000 partitions", "ratio", many[i].seconds/few[i].seconds, 12, many[i].cut)
	}
	return nil
}

// timeImports imports a group's export. It deletes the offsets before each run, so that all of them are written.
func (w wideBuild) timeImports(ctx context.Context, partitions int, label string) (list []timing, _ error) {
	err := w.withTopic(ctx, partitions, []string{"--no-log"}, func(s *site, d *daemon) error {
		file := filepath.Join(s.dir, "offsets.json")
		if err := w.b.call(ctx, "reset", d.client("offsets", "reset", "g", "--topic", "wide", "--to-offset", "5", "--execute")...); err != nil {
			return err
		}
		if err := w.b.call(ctx, "export", d.client("offsets", "export", "--format", "json", "--file", file)...); err != nil {
			return err
		}
		for range w.runs {
			if err := w.b.call(ctx, "delete", d.client("offsets", "delete", "g")...); err != nil {
				return err
			}
			took, err := w.timeCommand(ctx, "import", -1, d.client("offsets", "import", file)...)
			if err != nil {
				return err
			}
			w.note("offsets import of "+label+" partitions, CPU", "s", took.seconds, 0, took.cut)
			list = append(list, took)
		}
		return nil
	})
	return list, err
}
