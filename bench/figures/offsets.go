package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"
)

// commitTopic is what offsets are committed for, with commitOf partitions.
const (
	commitTopic = "committed"
	commitOf    = 100
)

// A commitKind is a load of section commits. Its target is of commits, or of offsets
// where a commit has several.
type commitKind struct {
	name                            string
	registry                        bool // version 0
	connections, groups, partitions int
	target                          float64
}

// load returns the load for a server that takes commits to the topic in a version.
func (k commitKind) load(address string, version int16) load {
	if k.registry {
		version = 0
	}
	return load{address: address, version: version, topic: commitTopic, connections: k.connections, groups: k.groups,
		partitions: k.partitions, of: commitOf, prefix: "group"}
}

var commitKinds = []commitKind{
	{"topic, 1 connection", false, 1, 1, 1, 0},
	{"topic, 16 connections, 16 groups", false, 16, 16, 1, 10_000},
	{"topic, 16 connections, 1 group", false, 16, 1, 1, 0},
	{"topic, 64 connections, 64 groups", false, 64, 64, 1, 20_000},
	{"topic, 64 connections, 1 group", false, 64, 1, 1, 0},
	{"topic, 16 connections, 16 groups, 100 partitions", false, 16, 16, 100, 500_000},
	{"registry, 1 connection", true, 1, 1, 1, 4_000},
	{"registry, 16 connections, 16 groups", true, 16, 16, 1, 15_000},
	{"registry, 16 connections, 1 group", true, 16, 1, 1, 0},
}

// The rates of commits in many groups, as multiples of a peer's.
const (
	targetRegistry = 2   // Kafka 0.8.2.2
	targetTopic    = 1.2 // Kafka 4.4 without fsync
)

// server is what commits go to.
type server struct {
	name     string
	address  string
	version  int16 // of commits to the topic
	registry bool  // version 0 is served
	process  *process
}

// takes reports whether the server can answer a kind of commits.
func (s server) takes(kind commitKind) bool {
	if kind.registry {
		return s.registry
	}
	return kind.partitions == 1 || s.name != floorName
}

// measureCommits commits to the daemon and, if that is wanted, to the real Kafka. The
// runs of one kind follow each other, so that what else the machine does hits all alike.
// All of them run all the time; who is not asked is idle.
func (b *bench) measureCommits(ctx context.Context) error {
	if b.baseline != "" {
		return b.compareCommits(ctx)
	}
	d, err := b.startCommits(ctx, "commits")
	if err != nil {
		return err
	}
	defer d.Kill()
	floor, err := b.startFloor(ctx)
	if err != nil {
		return err
	}
	defer floor.kill()
	servers := []server{{"muster", d.kafka, 2, true, d.process}, {floorName, floor.address, 2, false, floor.server}}
	if b.kafkas {
		peers, err := b.startKafkas(ctx)
		for _, p := range peers {
			defer p.kill()
		}
		if err != nil {
			return err
		}
		servers = append(servers, server{"Kafka 0.8.2.2", peers[0].address, 1, true, peers[0].server},
			server{"Kafka 4.4, fsync", peers[1].address, 2, false, peers[1].server}, server{"Kafka 4.4", peers[2].address, 2, false, peers[2].server})
	}
	for _, kind := range commitKinds {
		asked := slices.DeleteFunc(slices.Clone(servers), func(s server) bool { return !s.takes(kind) || !b.wanted(kind.name+", at "+s.name) })
		for _, s := range asked {
			err := b.warmServer(ctx, s.process, s.name+": "+kind.name, func(int) (float64, error) {
				l := kind.load(s.address, s.version)
				r, _, err := b.commit(ctx, &l, s.process)
				return r.rate(), err
			})
			if err != nil {
				return err
			}
		}
		for range b.runs {
			rates := map[string]float64{}
			for _, s := range asked {
				l := kind.load(s.address, s.version)
				r, cpu, err := b.commit(ctx, &l, s.process)
				if err != nil {
					return fmt.Errorf("%s: %s: %w", s.name, kind.name, err)
				}
				b.addCommits("commits", s.name, kind.name, kind.partitions, kind.target, r, cpu)
				rates[s.name] = r.rate()
			}
			b.addCommitRatios(kind, asked, rates)
		}
	}
	return d.stop(ctx)
}

// addCommitRatios compares Muster's rate in one round with that of each Kafka.
func (b *bench) addCommitRatios(kind commitKind, asked []server, rates map[string]float64) {
	own, measured := rates["muster"]
	for _, s := range asked {
		if !measured || !s.process.isJVM() {
			continue
		}
		f := b.figure("commits", kind.name+", of "+s.name, "times")
		f.add(own / rates[s.name])
		switch {
		case kind.groups == 1 || kind.partitions > 1:
		case kind.registry:
			f.atLeast(targetRegistry)
		case s.name == "Kafka 4.4":
			f.atLeast(targetTopic)
			if floor, ok := rates[floorName]; ok {
				b.figure("commits", floorName+": "+kind.name+", of "+s.name, "times").add(floor / rates[s.name])
			}
		}
	}
}

func (b *bench) addCommits(section, server, kind string, partitions int, target float64, r loaded, cpu time.Duration) {
	name := kind
	if server != "muster" {
		name, target = server+": "+kind, 0
	}
	unit := "commits/s"
	if partitions > 1 {
		unit = "offsets/s"
	}
	f := b.figure(section, name, unit)
	if f.add(r.rate() * float64(partitions)); target > 0 {
		f.atLeast(target)
	}
	b.figure(section, "… "+name+", p50", "ms").add(ms(r.p50))
	b.figure(section, "… "+name+", p99", "ms").add(ms(r.p99))
	b.figure(section, "… "+name+", CPU for 100,000", "s").add(cpu.Seconds() / float64(r.commits) * 100_000)
}

func ms(d time.Duration) float64 { return d.Seconds() * 1000 }

// startCommits starts a daemon with the topic.
func (b *bench) startCommits(ctx context.Context, dir string, more ...string) (*daemon, error) {
	p, err := freePorts()
	if err != nil {
		return nil, err
	}
	d, err := b.startDaemon(ctx, filepath.Join(b.dir, dir), p, more...)
	if err != nil {
		return nil, err
	}
	if err := d.createTopic(ctx, commitTopic, commitOf); err != nil {
		d.Kill()
		return nil, err
	}
	return d, nil
}

const floorName = "floor"

// startFloor runs the server of ../floor, with the answer to a commit of one partition.
func (b *bench) startFloor(ctx context.Context) (*peer, error) {
	program, err := b.goBuild(ctx, "bench", "./floor")
	if err != nil {
		return nil, err
	}
	ports, err := freePorts()
	if err != nil {
		return nil, err
	}
	var c loadConn
	(&load{topic: commitTopic, partitions: 1, of: 1}).request(&c, &member{}, 0)
	p := &peer{address: loopback(ports.kafka)}
	if err := p.serve(ctx, b, floorName, []string{program, p.address, program + ".data", fmt.Sprint(len(c.answer) - 4)}, p.answers); err != nil {
		p.kill()
		return nil, err
	}
	return p, nil
}

// startKafkas starts 0.8.2.2, 4.4 with fsync, and 4.4 as it comes.
func (b *bench) startKafkas(ctx context.Context) (peers []*peer, err error) {
	starts := []func() (*peer, error){
		func() (*peer, error) { return b.startKafka082(ctx, commitOf, "") },
		func() (*peer, error) { return b.startKafka44(ctx, commitOf, true) },
		func() (*peer, error) { return b.startKafka44(ctx, commitOf, false) },
	}
	for _, start := range starts {
		p, err := start()
		if err != nil {
			return peers, err
		}
		peers = append(peers, p)
	}
	return peers, nil
}

// commit runs a load for -commits, once all its groups can commit, and returns the CPU
// time that the server took for it.
func (b *bench) commit(ctx context.Context, l *load, p *process) (r loaded, cpu time.Duration, err error) {
	if err := l.warm(ctx); err != nil {
		return r, 0, err
	}
	before, err := p.cpu()
	if err != nil {
		return r, 0, err
	}
	if r, err = l.run(b.commits, 0); err != nil {
		return r, 0, err
	}
	after, err := p.cpu()
	return r, after - before, err
}

// warm commits until nothing is refused: topics are made, coordinators load.
func (l *load) warm(ctx context.Context) error {
	if l.zookeeper != 0 {
		return nil // each connection creates its nodes
	}
	var refused *refusedError
	err := until(ctx, 100*time.Millisecond, 2*time.Minute, "commit for the first time", func() (bool, error) {
		refused = nil
		// Kafka makes the topic, and the one of the offsets, for whoever asks.
		if _, err := ask(l.address, 3, 0, append([]byte{0, 0, 0, 1}, text(l.topic)...)); err != nil {
			return false, err
		}
		if l.version > 0 {
			if _, err := ask(l.address, 10, 0, text(l.group(0))); err != nil {
				return false, err
			}
		}
		_, err := l.run(0, 20*l.connections)
		if errors.As(err, &refused) {
			return false, nil
		}
		return true, err
	})
	if err != nil && refused != nil {
		return fmt.Errorf("%w (%w)", err, refused)
	}
	return err
}
