package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// firstWait is how long an empty group waits by default when several members join it:
// group.initial.rebalance.delay.ms, and the same again because members came meanwhile.
const firstWait = 2 * 3 * time.Second

const kafkaLabel = "Kafka 4.4: "

// coordinator is a server of section groups.
type coordinator struct {
	*process
	b       *bench
	label   string // precedes the names of its figures; empty for Muster with its defaults
	address string
	start   func() (*process, error) // again, with the same data
}

// record adds a run to a figure. A target other than 0 applies to Muster.
func (c *coordinator) record(name, unit string, target, value float64) {
	f := c.b.figure("groups", c.label+name, unit)
	if f.add(value); target > 0 && c.label != kafkaLabel {
		f.target(target)
	}
}

var groupParts = []part{
	{"classic", (*bench).measureClassicGroups},
	{"consumer", (*bench).measureConsumerGroups},
	{"join-franz-go", joinsOf(franzGo)},
	{"join-java", joinsOf(javaClient)},
	{"join-librdkafka", joinsOf(librdkafka)},
	{"crash", (*bench).measureCrashes},
	{"assignors", (*bench).measureAssignors},
}

func (b *bench) measureGroups(ctx context.Context) error {
	return b.runParts(ctx, "groups", groupParts)
}

// measureClassicGroups gives the many groups new servers, so that the memory and the log
// are theirs alone.
func (b *bench) measureClassicGroups(ctx context.Context) error {
	// Kafka serves one request of a connection at a time, so 100 first waits would add up.
	err := b.withCoordinators(ctx, "many-groups", nil, b.measureManyGroups, "group.initial.rebalance.delay.ms=0")
	return errors.Join(err, b.withCoordinators(ctx, "groups", nil, func(ctx context.Context, servers []*coordinator) error {
		for _, measure := range []func(context.Context, []*coordinator) error{b.measureJoin, b.measureColdGroup, b.measureMemberCommits} {
			if err := measure(ctx, servers); err != nil {
				return err
			}
		}
		return nil
	}))
}

// variant is a daemon with other flags than the defaults.
type variant struct {
	label string
	flags []string
}

// withCoordinators runs f with the daemon, its variants and, with -kafka, Kafka 4.4.
func (b *bench) withCoordinators(ctx context.Context, dir string, variants []variant, f func(context.Context, []*coordinator) error, kafkaSettings ...string) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var servers []*coordinator
	defer func() {
		for _, s := range servers {
			s.Kill()
		}
	}()
	for i, v := range append([]variant{{}}, variants...) {
		s, err := b.startCoordinator(ctx, filepath.Join(b.dir, fmt.Sprint(dir, "-", i)), v)
		if err != nil {
			return err
		}
		servers = append(servers, s)
	}
	if b.kafkas {
		k, err := b.startKafka44(ctx, commitOf, false, kafkaSettings...)
		if err != nil {
			return err
		}
		defer k.kill()
		servers = append(servers, &coordinator{k.server, b, kafkaLabel, k.address, func() (*process, error) {
			err := k.serve(ctx, b, k.server.Name, k.server.Cmd.Args, k.answers)
			return k.server, err
		}})
	}
	err = inTurns(1, servers, func(_ int, s *coordinator) error {
		if err := s.commitLoad("warm", 1).warm(ctx); err != nil {
			return err
		}
		return s.awaitLoaded(ctx)
	})
	if err != nil {
		return err
	}
	return f(ctx, servers)
}

func (b *bench) startCoordinator(ctx context.Context, dir string, v variant) (*coordinator, error) {
	p, err := freePorts()
	if err != nil {
		return nil, err
	}
	d, err := b.startDaemon(ctx, dir, p, v.flags...)
	if err != nil {
		return nil, err
	}
	if err := d.createTopic(ctx, commitTopic, commitOf); err != nil {
		d.Kill()
		return nil, err
	}
	return &coordinator{d.process, b, v.label, d.kafka, func() (*process, error) {
		again, err := b.startDaemon(ctx, dir, p, v.flags...)
		if err != nil {
			return nil, err
		}
		return again.process, nil
	}}, nil
}

// inTurns calls f for each server in each run.
func inTurns(runs int, servers []*coordinator, f func(run int, s *coordinator) error) error {
	for run := range runs {
		for _, s := range servers {
			if err := f(run, s); err != nil {
				return fmt.Errorf("%s%w", s.label, err)
			}
		}
	}
	return nil
}

// warmedTurns is inTurns after each server has warmed up with the same load. f returns its rate,
// and records its figures only if counted is set.
func (b *bench) warmedTurns(ctx context.Context, load string, runs int, servers []*coordinator, f func(counted bool, s *coordinator) (float64, error)) error {
	for _, s := range servers {
		if err := b.warmServer(ctx, s.process, s.label+load, func(int) (float64, error) { return f(false, s) }); err != nil {
			return err
		}
	}
	return inTurns(runs, servers, func(_ int, s *coordinator) error {
		_, err := f(true, s)
		return err
	})
}

func (c *coordinator) commitLoad(prefix string, groups int) *load {
	return &load{address: c.address, version: 2, topic: commitTopic, connections: groups, groups: groups, partitions: 1, of: commitOf, prefix: prefix}
}

// awaitLoaded waits until all 50 partitions of __consumer_offsets answer OffsetFetch.
func (c *coordinator) awaitLoaded(ctx context.Context) error {
	links, err := dialLinks(ctx, c.address, 1)
	if err != nil {
		return err
	}
	for name := 'A'; name < 'A'+50 && err == nil; name++ { // the hash of one letter is its code
		err = until(ctx, 5*time.Millisecond, answerLimit, "load the groups", func() (bool, error) {
			r, err := exchange[*kmsg.OffsetFetchResponse](links[0], &kmsg.OffsetFetchRequest{Version: 7, Group: string(name)})
			return err == nil && r[0].ErrorCode == 0, err
		})
	}
	return err
}

// team is members with a connection each.
type team struct {
	links   []*link
	members []*member
}

// form connects n new members and joins them all at once. It returns how long the joins took.
func (c *coordinator) form(ctx context.Context, n, partitions int, group func(int) string) (t team, took time.Duration, err error) {
	if t.links, err = dialLinks(ctx, c.address, n); err != nil {
		return t, 0, err
	}
	t.members = make([]*member, n)
	began := time.Now()
	err = together(n, func(i int) error {
		t.members[i] = &member{group: group(i)}
		if err := t.links[i].identify(t.members[i]); err != nil {
			return err
		}
		return t.links[i].join(partitions, t.members[i])
	})
	return t, time.Since(began), err
}

// rebalance has each member join: a new one at once, the others when a heartbeat tells
// them to. It returns the time from the last JoinGroup request to the last SyncGroup answer.
func (t team) rebalance(ctx context.Context, partitions int) (time.Duration, error) {
	sent := make([]time.Time, len(t.members))
	err := together(len(t.members), func(i int) error {
		l, m := t.links[i], t.members[i]
		err := until(ctx, 10*time.Millisecond, answerLimit, "start a rebalance", func() (bool, error) {
			if m.id == "" {
				return true, l.identify(m)
			}
			r, err := exchange[*kmsg.HeartbeatResponse](l, m.heartbeatRequest())
			if err != nil || r[0].ErrorCode == kerr.RebalanceInProgress.Code {
				return true, err
			}
			return false, kerr.ErrorForCode(r[0].ErrorCode)
		})
		if err != nil {
			return err
		}
		sent[i] = time.Now()
		return l.join(partitions, m)
	})
	return time.Since(slices.MaxFunc(sent, time.Time.Compare)), cmp.Or(err, checkAssigned(partitions, t.members...))
}

// measureJoin has one member of 101 leave and a new one join, again and again.
func (b *bench) measureJoin(ctx context.Context, servers []*coordinator) error {
	const size, partitions = 100, 1000
	teams := map[*coordinator]team{}
	return b.warmedTurns(ctx, "joins", 4*b.runs, servers, func(counted bool, s *coordinator) (_ float64, err error) {
		t, formed := teams[s]
		if !formed {
			if t, _, err = s.form(ctx, size+1, partitions, func(int) string { return "join" }); err != nil {
				return 0, err
			}
			teams[s] = t
		}
		leave := &kmsg.LeaveGroupRequest{Version: 5, Group: "join", Members: []kmsg.LeaveGroupRequestMember{{MemberID: t.members[size].id}}}
		if _, err := exchange[*kmsg.LeaveGroupResponse](t.links[size], leave); err != nil {
			return 0, err
		}
		if _, err := (team{t.links, t.members[:size]}).rebalance(ctx, partitions); err != nil {
			return 0, err
		}
		t.members[size] = &member{group: "join", generation: t.members[0].generation}
		took, err := t.rebalance(ctx, partitions)
		if err == nil && counted {
			s.record("one member joins 100", "ms", 50, ms(took))
		}
		return 1 / took.Seconds(), err
	})
}

// measureColdGroup follows measureJoin, which has warmed up the same requests.
func (b *bench) measureColdGroup(ctx context.Context, servers []*coordinator) error {
	const size, partitions = 1000, 5000
	return inTurns(b.runs, servers, func(run int, s *coordinator) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		t, took, err := s.form(ctx, size, partitions, func(int) string { return fmt.Sprint("cold-", run) })
		if err != nil {
			return err
		}
		s.record("1,000 members, cold, beyond the first wait", "s", 2, (took - firstWait).Seconds())
		return checkAssigned(partitions, t.members...)
	})
}

// measureMemberCommits compares the commits of members with those to groups without members.
func (b *bench) measureMemberCommits(ctx context.Context, servers []*coordinator) error {
	const groups, turns = 16, 20 // short turns even out the machine's changing speed
	teams := map[*coordinator]team{}
	return b.warmedTurns(ctx, "commits of members", b.runs, servers, func(counted bool, s *coordinator) (_ float64, err error) {
		// The prefixes have one hash, so both loads use the same partitions.
		loads := []*load{s.commitLoad("Aa", groups), s.commitLoad("BB", groups)}
		if _, formed := teams[s]; !formed {
			if teams[s], _, err = s.form(ctx, groups, commitOf, loads[0].group); err != nil {
				return 0, err
			}
		}
		loads[0].members = teams[s].members
		var rates [2]float64
		for turn := range 2 * turns {
			r, err := loads[turn%2].run(b.commits/turns, 0)
			if err != nil {
				return 0, err
			}
			rates[turn%2] += r.rate() / turns
		}
		if counted {
			s.record("commits of members", "commits/s", 0, rates[0])
			s.record("commits without members", "commits/s", 0, rates[1])
			s.record("… without members : of members", "times", 1.05, rates[1]/rates[0])
		}
		return rates[0] + rates[1], nil
	})
}
