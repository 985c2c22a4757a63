package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/testkit/rig"
)

// lagParts measure how the daemon judges groups that lag, and what that costs.
var lagParts = []part{
	{"slow", (*bench).findSlowGroups},
	{"lagging", (*bench).weighLaggingGroups},
}

func (b *bench) measureLag(ctx context.Context) error { return b.runParts(ctx, "lag", lagParts) }

// A lagSite is the daemon of one build, with a producer.
type lagSite struct {
	*company
	name     string
	producer *kgo.Client
}

// withLagSites runs f beside a daemon of this build, which follows that of the baseline if there is one.
// The daemons run at the same time, so that both have the same machine.
func (b *bench) withLagSites(ctx context.Context, dir string, topics map[string]int, f func([]*lagSite) error) (err error) {
	builds, names := []*bench{b}, buildNames[1:]
	if b.baseline != "" {
		names = buildNames
		if builds, err = b.builds(); err != nil {
			return err
		}
	}
	var sites []*lagSite
	for i, build := range builds {
		var p, more ports
		if err := findPorts(&p, &more); err != nil {
			return err
		}
		s := &lagSite{company: &company{pprof: loopback(more.peer)}, name: names[i]}
		s.daemon, err = build.startDaemon(ctx, filepath.Join(b.dir, fmt.Sprint(dir, "-", i)), p, "--http", loopback(more.client), "--pprof-listen", s.pprof)
		if err != nil {
			return err
		}
		defer s.Kill()
		if err := createMany(ctx, s.kafka, topics); err != nil {
			return err
		}
		s.producer, err = kgo.NewClient(kgo.SeedBrokers(s.kafka), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MaxBufferedRecords(100_000))
		if err != nil {
			return err
		}
		defer s.producer.Close()
		sites = append(sites, s)
	}
	return f(sites)
}

// problems returns the kinds of problem that muster status reports, by group.
func (s *lagSite) problems(ctx context.Context) (map[string][]string, error) {
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	args := s.client("status", "-o", "json")
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env = childEnv()
	text, exit := cmd.Output() // its exit status is 1 if there is a problem
	var status struct {
		Troubles []struct{ Group, Kind string }
	}
	if err := json.Unmarshal(text, &status); err != nil {
		return nil, fmt.Errorf("muster status of %s: %w", s.name, errors.Join(exit, err))
	}
	found := map[string][]string{}
	for _, t := range status.Troubles {
		found[t.Group] = append(found[t.Group], t.Kind)
	}
	return found, nil
}

// lagValue is the value of each record. A pipe holds few of that size, so that kcat commits about what has been read.
var lagValue = []byte(strings.Repeat("x", 1000))

func appendRecords(records []*kgo.Record, topic string, partition, n int) []*kgo.Record {
	for range n {
		records = append(records, &kgo.Record{Topic: topic, Partition: int32(partition), Value: lagValue})
	}
	return records
}

// eachSecond calls f at once and then each second, until f fails or the time is over.
func eachSecond(ctx context.Context, long time.Duration, f func(second int) error) error {
	began := time.Now()
	for second := range int(long.Seconds()) {
		if err := f(second); err != nil {
			return err
		}
		if err := sleep(ctx, time.Until(began.Add(time.Duration(second+1)*time.Second))); err != nil {
			return err
		}
	}
	return nil
}

// An inflow is a topic of a shape. It has a member for each partition.
type inflow struct {
	topic   string
	arrive  []int // records for each partition, every so many seconds
	every   int
	read    float64 // records that a member can read in a second
	backlog int     // of each partition, at the start
}

// A shape is a group with its traffic.
type shape struct {
	group, name string
	healthy     bool
	inflows     []inflow
}

var shapes = []shape{
	{"even", "40 arrive evenly, 20 are read", false, []inflow{{"even", []int{40}, 1, 20, 0}}},
	{"bursts", "3,000 arrive each minute, 10 a second are read", false, []inflow{{"bursts", []int{3000}, 60, 10, 0}}},
	{"hot", "one partition gets 60, eleven get 30; each can do 35", false, []inflow{{"hot", append([]int{60}, slices.Repeat([]int{30}, 11)...), 1, 35, 0}}},
	{"two", "one topic keeps up with 300; of 20 in another, 1 is read", false, []inflow{{"clicks", []int{300}, 1, 1000, 0}, {"payments", []int{20}, 1, 1, 0}}},
	{"nearly", "100 arrive, 93 are read, from a lag of 5,000", false, []inflow{{"nearly", []int{100}, 1, 93, 5000}}},
	{"clears", "3,000 arrive each minute, 75 a second are read", true, []inflow{{"clears", []int{3000}, 60, 75, 0}}},
}

// lookEvery is the time between two runs of muster status.
const lookEvery = 5 * time.Second

// findSlowGroups gives the time after which each of the shapes has a problem.
func (b *bench) findSlowGroups(ctx context.Context) error {
	topics := map[string]int{}
	for _, g := range shapes {
		for _, in := range g.inflows {
			topics[in.topic] = len(in.arrive)
		}
	}
	return b.withLagSites(ctx, "slow", topics, func(sites []*lagSite) error {
		results := make([]*verdicts, len(sites))
		err := together(len(sites), func(i int) (err error) {
			results[i], err = sites[i].playShapes(ctx, b.slow)
			return err
		})
		if err != nil {
			return err
		}
		for i, s := range sites {
			b.recordVerdicts(s.name, results[i])
		}
		return nil
	})
}

// verdicts are what the looks at one daemon have found, by group.
type verdicts struct {
	first   map[string]time.Duration
	kinds   map[string][]string
	without map[string]int // looks without a problem, after the first with one
	read    map[string]*atomic.Int64
}

func (b *bench) recordVerdicts(build string, v *verdicts) {
	counts := map[bool]float64{}
	for _, g := range shapes {
		first, found := v.first[g.group]
		b.progress("%s, %s: %d records read, problems %v", build, g.name, v.read[g.group].Load(), v.kinds[g.group])
		if found {
			counts[g.healthy]++
			b.figure("lag", g.name+": first problem, "+build, "s").addTime(first)
			b.figure("lag", "… later looks without one, "+g.group+", "+build, "looks").add(float64(v.without[g.group]))
		}
	}
	b.figure("lag", fmt.Sprintf("slow groups with a problem within %s, %s", b.slow, build), "of 5").atLeast(5).add(counts[false])
	b.figure("lag", "healthy groups with a problem, "+build, "of 1").target(0).add(counts[true])
}

// playShapes runs all shapes at once. The time counts from the first records, when all members have their partitions.
func (s *lagSite) playShapes(ctx context.Context, long time.Duration) (*verdicts, error) {
	var reading sync.WaitGroup
	defer reading.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	v := &verdicts{map[string]time.Duration{}, map[string][]string{}, map[string]int{}, map[string]*atomic.Int64{}}
	members := map[string][]*rig.Process{}
	for _, g := range shapes {
		v.read[g.group] = new(atomic.Int64)
		for _, in := range g.inflows {
			for range in.arrive {
				p, records, err := s.startKcat(g.group, in.topic)
				if err != nil {
					return nil, err
				}
				defer p.Kill()
				members[g.group] = append(members[g.group], p)
				reading.Go(func() { readSlowly(ctx, records, in.read, v.read[g.group]) })
			}
		}
	}
	if err := s.awaitOwners(ctx, members); err != nil {
		return nil, err
	}
	began := time.Now()
	produced := make(chan error, 1)
	reading.Go(func() {
		produced <- eachSecond(ctx, long, func(second int) error { return s.produceShapes(ctx, second) })
	})
	for looks := time.Tick(lookEvery); ; {
		select {
		case err := <-produced:
			for _, group := range members {
				for _, p := range group {
					err = cmp.Or(err, p.Alive())
				}
			}
			return v, err
		case <-looks:
		}
		problems, err := s.problems(ctx)
		if err != nil {
			return nil, err
		}
		v.add(time.Since(began), problems)
	}
}

func (v *verdicts) add(at time.Duration, problems map[string][]string) {
	for _, g := range shapes {
		_, before := v.first[g.group]
		switch kinds := problems[g.group]; {
		case len(kinds) > 0:
			v.first[g.group] = cmp.Or(v.first[g.group], at)
			v.kinds[g.group] = slices.Compact(slices.Sorted(slices.Values(append(kinds, v.kinds[g.group]...))))
		case before:
			v.without[g.group]++
		}
	}
}

// startKcat starts a member with librdkafka's default settings, and returns its output.
func (s *lagSite) startKcat(group, topic string) (*rig.Process, *os.File, error) {
	records, out, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer out.Close()
	cmd := exec.Command("kcat", "-b", s.kafka, "-G", group, "-u", "-q", "-X", "auto.offset.reset=earliest", topic)
	cmd.Env, cmd.Stdout = childEnv(), out
	p, err := rig.Start("kcat", cmd, filepath.Join(s.b.dir, fmt.Sprintf("%03d-kcat-%s.log", processNumber.Add(1), group)))
	if err != nil {
		return nil, nil, errors.Join(err, records.Close())
	}
	return p, records, nil
}

// readSlowly reads lines at a rate until they end. A time without lines earns it nothing.
func readSlowly(ctx context.Context, records *os.File, rate float64, count *atomic.Int64) {
	defer records.Close()
	const mayCatchUp = 200 * time.Millisecond // after a late wake-up
	next := time.Now()
	for lines := bufio.NewScanner(records); lines.Scan(); count.Add(1) {
		if least := time.Now().Add(-mayCatchUp); next.Before(least) {
			next = least
		}
		next = next.Add(time.Duration(float64(time.Second) / rate))
		if sleep(ctx, time.Until(next)) != nil {
			return
		}
	}
}

// awaitOwners returns when each member owns one partition.
func (s *lagSite) awaitOwners(ctx context.Context, members map[string][]*rig.Process) error {
	for group, list := range members {
		err := until(ctx, time.Second, 2*startLimit, "the members of "+group+" have their partitions", func() (bool, error) {
			text, err := s.b.capture(ctx, startLimit, "describe", s.client("groups", "describe", group, "-o", "json")...)
			var d struct{ Members []struct{ Owns int } }
			if err != nil || json.Unmarshal([]byte(text), &d) != nil { // the group may not exist yet
				return false, s.Alive()
			}
			even := !slices.ContainsFunc(d.Members, func(m struct{ Owns int }) bool { return m.Owns != 1 })
			return len(d.Members) == len(list) && even, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *lagSite) produceShapes(ctx context.Context, second int) error {
	var records []*kgo.Record
	for _, g := range shapes {
		for _, in := range g.inflows {
			for partition, n := range in.arrive {
				if second == 0 {
					n += in.backlog
				}
				if second%in.every == 0 {
					records = appendRecords(records, in.topic, partition, n)
				}
			}
		}
	}
	return s.producer.ProduceSync(ctx, records...).FirstErr()
}
