package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

// options are the flags, which explain them.
type options struct {
	binary    string
	baseline  string
	only      string
	json      bool
	runs      int
	stops     int
	kills     int
	groups    int
	joins     int
	rate      int
	idle      time.Duration
	failing   time.Duration
	slow      time.Duration
	lagging   time.Duration
	limit     time.Duration
	keep      bool
	kafkas    bool
	commits   time.Duration
	seconds   float64
	synced    time.Duration
	transfers string
	parts     string

	baselineSource string
	fleets         fleetOptions
	growth         growthOptions
}

// bench is one run of this program.
type bench struct {
	options
	dir          string // temporary; everything that is written is below
	binary       string
	figures      []*figure
	comparisons  []*comparison
	growthTables []*growthTable
	front        *front // in the section behind
	yield        func() // if set, gives another build its turn
}

// part is a section, or a part of one, that a flag can select.
type part struct {
	name string
	run  func(*bench, context.Context) error
}

// sections in the order in which they run.
var sections = []part{
	{"start", (*bench).measureStart},
	{"memory", (*bench).measureMemory},
	{"takeover", (*bench).measureTakeover},
	{"agents", (*bench).measureAgents},
	{"deploys", (*bench).measureDeploys},
	{"commits", (*bench).measureCommits},
	{"dual", (*bench).measureDual},
	{"groups", (*bench).measureGroups},
	{"compact", (*bench).measureCompact},
	{"zookeeper", (*bench).measureZooKeeper},
	{"produce", (*bench).measureProduce},
	{"consumer", (*bench).measureConsumer},
	{"exec", (*bench).measureExec},
	{"pipe", (*bench).measurePipe},
	{"readers", (*bench).measurePipeReaders},
	{"checkpoints", (*bench).measureCheckpoints},
	{"backlog", (*bench).measureBacklog},
	{"turns", (*bench).measureTurns},
	{"baseline", (*bench).measureBaseline},
	{"behind", (*bench).measureBehind},
	{"cutover", (*bench).measureCutover},
	{"scale", (*bench).measureScale},
	{"lag", (*bench).measureLag},
	{"growth", (*bench).measureGrowth},
}

func main() {
	run := run
	if os.Getenv(herdVariable) != "" {
		run = runHerd
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "figures:", err)
		os.Exit(1)
	}
}

func parseFlags() (o options, err error) {
	var names, parts []string
	for _, s := range sections {
		names = append(names, s.name)
	}
	for _, p := range slices.Concat(takeoverParts, agentParts, dualParts, groupParts, zooKeeperParts, behindParts, cutoverParts, scaleParts, lagParts, growthParts) {
		parts = append(parts, p.name)
	}
	flag.StringVar(&o.binary, "binary", "", "measure this `FILE` in place of one built from the repository")
	flag.StringVar(&o.baseline, "baseline", "", "compare with the muster program in this `FILE`, in the sections takeover, commits, produce, pipe, readers, baseline, zookeeper, cutover, scale, lag and growth")
	flag.StringVar(&o.baselineSource, "baseline-source", "", "the source of -baseline is in this `DIR`; the sections takeover, backlog, turns and scale build its members")
	flag.StringVar(&o.only, "only", "", "`LIST` of sections, comma-separated, out of "+strings.Join(names, ", "))
	flag.BoolVar(&o.json, "json", false, "print JSON in place of a table")
	flag.IntVar(&o.runs, "runs", 5, "runs of each figure of start, memory, commits, dual, groups, compact, zookeeper, produce, consumer, exec, pipe, readers, checkpoints, baseline, behind and cutover, and of the part wide")
	flag.IntVar(&o.stops, "stops", 12, "consumers ended by SIGTERM, with each strategy; also the crashes of each kind in section agents, and the noticed ones of the part peers")
	flag.IntVar(&o.kills, "kills", 6, "consumers ended by SIGKILL, with each strategy, with a daemon that notices and without; also those of Kafka 0.8.2.2 and of franz-go")
	flag.IntVar(&o.groups, "groups", 100_000, "groups of one member in section groups, 100 on each connection")
	flag.IntVar(&o.joins, "joins", 10, "how many of the groups on a connection join at the same time")
	flag.IntVar(&o.rate, "rate", 1000, "records produced in each second of the takeovers, so that there is something to commit; 0 for none")
	flag.DurationVar(&o.idle, "idle", time.Minute, "how long after the start memory is looked at")
	flag.DurationVar(&o.failing, "failing", 5*time.Minute, "how long one partition keeps failing in section deploys")
	flag.DurationVar(&o.slow, "slow", 5*time.Minute, "how long the groups of the part slow run")
	flag.DurationVar(&o.lagging, "lagging", 216*time.Second, "how long the groups of the part lagging run; the first third is not counted")
	flag.BoolVar(&o.kafkas, "kafka", false, "also measure Kafka in takeover, deploys, commits, dual, groups and produce, and run behind; needs java, and mvn to download the jars once")
	flag.DurationVar(&o.commits, "commits", 3*time.Second, "how long each run of commits takes")
	flag.Float64Var(&o.seconds, "seconds", 1, "how long each run of produce, baseline and behind is counted")
	flag.DurationVar(&o.synced, "synced", 30*time.Second, "in place of -seconds, for the runs of produce in which Muster syncs, and for the disk alone")
	flag.StringVar(&o.transfers, "transfers", "", "in commits, produce and behind, measure only the rows whose names match this `REGEXP`, such as '1 KB, 100 partitions' or '1 connection, at (muster|Kafka 4.4)'")
	flag.StringVar(&o.parts, "parts", "", "`LIST` of parts of the sections takeover, agents, dual, groups, zookeeper, behind, cutover, scale, lag and growth, comma-separated, out of "+strings.Join(parts, ", "))
	flag.DurationVar(&o.limit, "limit", 3*time.Hour, "give up after this time")
	flag.BoolVar(&o.keep, "keep", false, "keep the temporary directory, with the logs of all processes")
	o.fleets.defineFlags()
	o.growth.defineFlags()
	flag.Parse()
	if flag.NArg() > 0 {
		return o, fmt.Errorf("unexpected argument %q", flag.Arg(0))
	}
	if min(o.runs, o.stops, o.kills, o.groups, o.joins) < 1 || o.rate < 0 || o.idle < 0 || o.commits <= 0 || o.seconds <= 0 || o.synced <= 0 {
		return o, errors.New("-runs, -stops, -kills, -groups and -joins must be at least 1, -rate and -idle at least 0, -commits, -seconds and -synced more")
	}
	if min(o.slow, o.lagging) < 3*time.Second {
		return o, errors.New("-slow and -lagging must be at least 3s")
	}
	if f := o.fleets; f.rounds < 1 || f.members < 0 || f.bound <= 0 || f.quiet <= 0 {
		return o, errors.New("-rounds must be at least 1, -members at least 0, -bound and -quiet more")
	}
	if _, err := regexp.Compile(o.transfers); err != nil {
		return o, fmt.Errorf("-transfers: %w", err)
	}
	for _, name := range selected(o.only) {
		if !slices.Contains(names, name) {
			return o, fmt.Errorf("-only: no section %q; there are %s", name, strings.Join(names, ", "))
		}
	}
	for _, name := range selected(o.parts) {
		if !slices.Contains(parts, name) {
			return o, fmt.Errorf("-parts: no part %q; there are %s", name, strings.Join(parts, ", "))
		}
	}
	return o, nil
}

func selected(only string) []string {
	return strings.FieldsFunc(only, func(r rune) bool { return r == ',' || r == ' ' })
}

// runParts runs the parts of a section that -parts names, or all if it names none of them.
func (b *bench) runParts(ctx context.Context, section string, parts []part) (failed error) {
	named := func(p part) bool { return slices.Contains(selected(b.parts), p.name) }
	for _, p := range parts {
		if ctx.Err() != nil || !named(p) && slices.ContainsFunc(parts, named) {
			continue
		}
		b.progress("%s: %s …", section, p.name)
		if err := p.run(b, ctx); err != nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", p.name, err))
		}
	}
	return failed
}

func run() (err error) {
	o, err := parseFlags()
	if err != nil {
		return err
	}
	if err := errors.Join(rig.FindProgram("kcat"), rig.FindProgram("etcdctl")); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	ctx, cancel := context.WithTimeoutCause(ctx, o.limit, fmt.Errorf("not done within -limit %s", o.limit))
	defer cancel()
	b := &bench{options: o}
	if b.dir, err = os.MkdirTemp("", "muster-figures-"); err != nil {
		return err
	}
	defer func() {
		if o.keep {
			fmt.Fprintln(os.Stderr, "kept:", b.dir)
			return
		}
		err = errors.Join(err, os.RemoveAll(b.dir))
	}()
	if b.binary, err = b.build(ctx); err != nil {
		return err
	}
	env := describeEnvironment()
	only := selected(o.only)
	var failed []error
	for _, s := range sections {
		if len(only) > 0 && !slices.Contains(only, s.name) {
			continue
		}
		b.progress("%s …", s.name)
		if err := s.run(b, ctx); err != nil {
			// What the others measure, and what this one has, is worth as much.
			failed = append(failed, fmt.Errorf("%s: %w", s.name, err))
			b.progress("%s has failed: %v", s.name, err)
		}
		if ctx.Err() != nil {
			break
		}
	}
	env.LoadAfter = loadAverage()
	print := b.printTable
	if o.json {
		print = b.printJSON
	}
	return errors.Join(append(failed, print(os.Stdout, env))...)
}

// build makes the program as its users get it: without the race detector.
func (b *bench) build(ctx context.Context) (string, error) {
	if b.options.binary != "" {
		return filepath.Abs(b.options.binary)
	}
	return b.goBuild(ctx, ".", "./cmd/muster")
}

// goBuild builds a program of one of the repository's modules and returns its path.
func (b *bench) goBuild(ctx context.Context, module, pkg string) (string, error) {
	root, err := rig.Repository()
	if err != nil {
		return "", fmt.Errorf("%w: run it from bench/, or give -binary", err)
	}
	b.progress("build %s …", pkg)
	out := filepath.Join(b.dir, filepath.Base(pkg))
	cmd := exec.CommandContext(ctx, "go", "build", "-o", out, pkg)
	cmd.Dir = filepath.Join(root, module)
	if text, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("go build %s in %s: %w\n%s", pkg, cmd.Dir, err, text)
	}
	return out, nil
}

// progress goes to stderr, so that stdout holds nothing but the result.
func (b *bench) progress(format string, args ...any) {
	fmt.Fprintf(os.Stderr, format+"\n", args...)
}
