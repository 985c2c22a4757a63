package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// The daemons are throttled until the floor's start takes between these numbers of seconds. That is near the
// edge of the cliff: with a much faster start, even members that stampede keep their sessions.
const floorLeast, floorMost = 3.8, 4.2

// fleetOptions are the flags of the parts that measure fleets. An empty or zero one leaves the choice to the part.
type fleetOptions struct {
	clusters, kinds, scenarios []string
	members, rounds, pprof     int
	cores                      float64
	bound, quiet               time.Duration
	methods                    bool
}

func (o *fleetOptions) defineFlags() {
	list := func(to *[]string, name string, known ...string) {
		choice := strings.Join(known, ", ")
		flag.Func(name, "`LIST` of "+name+" for the parts fleet, small and frozen, out of "+choice, func(text string) error {
			*to = selected(text)
			if slices.ContainsFunc(*to, func(item string) bool { return !slices.Contains(known, item) }) {
				return errors.New("there are " + choice)
			}
			return nil
		})
	}
	list(&o.clusters, "clusters", slices.Sorted(maps.Keys(siteLaunchers))...)
	list(&o.kinds, "kinds", "floor", "worker", "consumer", "old")
	list(&o.scenarios, "scenarios", "start", "idle", "return", "cut", "follower", "leader", "election")
	flag.IntVar(&o.members, "members", 0, "members in the parts fleet, small, frozen and claims, in place of each part's own number")
	flag.IntVar(&o.rounds, "rounds", 1, "runs of the parts fleet, small, frozen, claims and distant")
	flag.IntVar(&o.pprof, "pprof", 0, "the first daemon of a fleet serves its profiles at this `PORT` of loopback")
	flag.Float64Var(&o.cores, "cores", -1, "each daemon's share of a core in the part fleet; 0 is no limit, and -1 finds it by the floor's start")
	flag.DurationVar(&o.bound, "bound", 90*time.Second, "how long a fleet may take until all members work")
	flag.DurationVar(&o.quiet, "quiet", 30*time.Second, "how long an idle fleet is measured")
	flag.BoolVar(&o.methods, "methods", false, "also print a fleet's requests by method")
}

// A fleetPlan says what a part measures on one kind of cluster.
type fleetPlan struct {
	cluster             string
	kinds, scenarios    []string
	members, bystanders int
	cores               float64            // as in -cores
	ofFloor             map[string]float64 // the targets for multiples of the floor, by kind and figure
	ofBaseline          map[string]float64 // those for shares of the baseline's processor time
	targets             map[string]float64 // those for the figures themselves
}

func listOr(list []string, otherwise ...string) []string {
	if len(list) > 0 {
		return list
	}
	return otherwise
}

// measureFleets overloads the daemons with a start and with a return.
func (b *bench) measureFleets(ctx context.Context) (err error) {
	for _, cluster := range listOr(b.fleets.clusters, "one", "secure") {
		err = errors.Join(err, b.runPlan(ctx, fleetPlan{
			cluster:    cluster,
			kinds:      []string{"floor", "worker", "consumer", "old"},
			scenarios:  []string{"start", "idle", "return"},
			members:    300,
			bystanders: 20,
			cores:      b.fleets.cores,
			ofFloor: map[string]float64{
				"worker, start: " + untilAllWork:   5,
				"consumer, start: " + untilAllWork: 9,
				"worker, return: " + untilAllWork:  6,
				"worker, idle: " + requestsOfOne:   1.7,
				"consumer, idle: " + requestsOfOne: 6,
			},
			ofBaseline: map[string]float64{"consumer, start: " + cpuOfARush: 0.75, "consumer, idle: " + cpuWhenIdle: 0.7},
		}))
	}
	return err
}

// measureSmallFleets shows what a start and a return take if etcd is not crowded.
func (b *bench) measureSmallFleets(ctx context.Context) (err error) {
	for _, cluster := range listOr(b.fleets.clusters, "one") {
		plan := fleetPlan{
			cluster:   cluster,
			kinds:     []string{"floor", "worker", "consumer"},
			scenarios: []string{"start", "return"},
			members:   40,
			ofFloor:   map[string]float64{"worker, start: " + requestsOfOne: 5, "worker, return: " + requestsOfOne: 5},
		}
		if cluster == "one" { // a consumer asks each daemon about its own partitions
			plan.targets = map[string]float64{"consumer, start: " + requestsOfOne: 24}
		}
		err = errors.Join(err, b.runPlan(ctx, plan))
	}
	return err
}

// freezeNodes stops one node of three, under many workers with TLS and under few without.
func (b *bench) freezeNodes(ctx context.Context) (err error) {
	for _, cluster := range listOr(b.fleets.clusters, "secure", "plain") {
		plan := fleetPlan{cluster: cluster, kinds: []string{"worker"}, scenarios: []string{"follower", "leader"}, members: 30}
		if cluster == "secure" {
			plan.members = 500
		}
		err = errors.Join(err, b.runPlan(ctx, plan))
	}
	return err
}

// A fleetBuild is a build's daemon with that build's members.
type fleetBuild struct {
	*bench
	crowd string // the members' program
	label string // what follows the kind in a figure's name
}

const baselineLabel = " (baseline)"

// fleetBuilds returns this build, and then the baseline if there is one.
func (b *bench) fleetBuilds(ctx context.Context) ([]fleetBuild, error) {
	ours, err := b.buildCrowd(ctx, "")
	if err != nil || b.baseline == "" {
		return []fleetBuild{{b, ours, ""}}, err
	}
	if b.baselineSource == "" {
		return nil, errors.New("the baseline's members need -baseline-source DIR")
	}
	builds, err1 := b.builds()
	theirs, err2 := b.buildCrowd(ctx, b.baselineSource)
	return []fleetBuild{{b, ours, ""}, {builds[0], theirs, baselineLabel}}, errors.Join(err1, err2)
}

// runPlan applies the flags to a plan, and runs a trial for each kind and build.
func (b *bench) runPlan(ctx context.Context, plan fleetPlan) (failed error) {
	plan.kinds = listOr(b.fleets.kinds, plan.kinds...)
	plan.scenarios = listOr(b.fleets.scenarios, plan.scenarios...)
	plan.members = cmp.Or(b.fleets.members, plan.members)
	builds, err := b.fleetBuilds(ctx)
	if err != nil {
		return err
	}
	if plan.cores < 0 && (plan.has("start") || plan.has("return")) {
		if plan.cores, err = b.findThrottle(ctx, plan, builds[0]); err != nil {
			return fmt.Errorf("find the throttle: %w", err)
		}
	}
	if plan.cores > 0 {
		b.figure("scale", plan.name("each daemon's limit"), "cores").add(plan.cores)
	}
	for range b.fleets.rounds {
		results := map[string][]fleetResult{}
		for _, kind := range plan.kinds {
			for _, build := range builds {
				repeatsFloor := kind == "floor" && build.label != ""
				if repeatsFloor || ctx.Err() != nil {
					continue
				}
				t := &trial{fleetPlan: plan, build: build, kind: kind}
				if err := t.run(ctx); err != nil {
					failed = errors.Join(failed, fmt.Errorf("%s: %w", plan.name(kind+build.label), err))
				}
				results[kind+build.label] = t.results
			}
		}
		for _, kind := range plan.kinds {
			b.addFleetFigures(plan, kind, results)
			b.addFleetFigures(plan, kind+baselineLabel, results)
		}
	}
	return failed
}

func (p fleetPlan) has(scenario string) bool { return slices.Contains(p.scenarios, scenario) }
func (p fleetPlan) name(rest string) string {
	return fmt.Sprintf("%d on %s, %s", p.members, p.cluster, rest)
}

// findThrottle returns the share of a core with which the floor's start takes long enough, or 0 if it
// does so without a limit. After a few tries it returns its best guess.
func (b *bench) findThrottle(ctx context.Context, plan fleetPlan, build fleetBuild) (cores float64, _ error) {
	const aim, tries = (floorLeast + floorMost) / 2, 5
	for range tries {
		t := &trial{fleetPlan: plan, build: build, kind: "floor"}
		t.cores = cores
		took, used, err := t.probeStart(ctx)
		if err != nil {
			return 0, err
		}
		b.progress("%s with -cores %.3f: %.1f s", plan.name("the floor's start"), cores, took)
		switch {
		case took >= floorLeast && (took <= floorMost || cores == 0):
			return cores, nil
		case cores == 0:
			cores = used / aim
		default:
			// The step is damped, because a slower start also has more renewals to serve.
			cores *= (1 + 2*took/aim) / 3
		}
	}
	return cores, nil
}

// addFleetFigures adds the results of one trial, with their multiples of the floor and their targets.
func (b *bench) addFleetFigures(plan fleetPlan, who string, results map[string][]fleetResult) {
	for _, r := range results[who] {
		sameOf := func(other string) (float64, bool) {
			for _, o := range results[other] {
				if o.scenario == r.scenario && o.name == r.name {
					return o.value, true
				}
			}
			return 0, false
		}
		name := who + ", " + r.scenario + ": " + r.name
		f := b.figure("scale", plan.name(name), r.unit)
		f.add(r.value)
		if most, ok := plan.targets[name]; ok {
			f.target(most)
		}
		judged := who != "floor" && !strings.HasSuffix(who, baselineLabel)
		if judged && (r.unit == "sessions" || r.unit == "members" || r.name == refusedConnections) {
			f.target(0)
		}
		if theirs, ok := sameOf(who + baselineLabel); ok && r.scenario == "leader" && r.unit == "sessions" {
			f.Target = nil
			b.figure("scale", plan.name(name+", beyond the baseline's"), r.unit).target(0).add(r.value - theirs)
		}
		isCPU := r.name == cpuOfARush || r.name == cpuWhenIdle
		if theirs, ok := sameOf(who + baselineLabel); ok && isCPU && theirs > 0 {
			f := b.figure("scale", plan.name(name+", of the baseline's"), "times")
			f.add(r.value / theirs)
			if most, ok := plan.ofBaseline[name]; ok {
				f.target(most)
			}
		}
		compared := who != "floor" && (r.name == untilAllWork || r.name == requestsOfOne)
		if floor, ok := sameOf("floor"); ok && compared && floor > 0 {
			f := b.figure("scale", plan.name(name+", of the floor's"), "times")
			f.add(r.value / floor)
			if most, ok := plan.ofFloor[name]; ok {
				f.target(most)
			}
		}
	}
}
