package main

import (
	"context"
	"fmt"
	"slices"
	"time"
)

const dualClients = 8

// dualParts are the places of __consumer_offsets.
var dualParts = []part{
	{"disk", func(b *bench, ctx context.Context) error { return b.dualOnOne(ctx, "disk", 1.5) }},
	{"etcd", func(b *bench, ctx context.Context) error { return b.dualOnOne(ctx, "etcd", 1.2) }},
	{"cluster", func(b *bench, ctx context.Context) error {
		return b.withDaemons(ctx, withZooKeeper, func(ctx context.Context, c *cluster) error {
			if err := c.createTopics(ctx); err != nil {
				return err
			}
			return c.measureDual(ctx, "three daemons", 1.2)
		})
	}},
	{"upstream", (*bench).dualInFrontOfKafka},
}

func withZooKeeper(p ports) []string { return []string{"--zookeeper-listen", loopback(p.zookeeper)} }

// measureDual takes the latency of commits that a daemon carries to both stores, beside
// that of each store alone.
func (b *bench) measureDual(ctx context.Context) error { return b.runParts(ctx, "dual", dualParts) }

func (b *bench) dualOnOne(ctx context.Context, store string, target float64) error {
	return b.withOffsetsIn(ctx, store, func(c *cluster) error { return c.measureDual(ctx, store, target) })
}

// withOffsetsIn calls f with one daemon that has its offsets topic in that store.
func (b *bench) withOffsetsIn(ctx context.Context, store string, f func(*cluster) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	d, wire, err := b.startWire(ctx, fmt.Sprint("dual-", store, "-", processNumber.Load()))
	if err != nil {
		return err
	}
	defer d.Kill()
	d.zookeeper = wire
	err = b.call(ctx, "topics-create", d.client("topics", "create", "__consumer_offsets", "--partitions", "50", "--config", "muster.store="+store)...)
	if err != nil {
		return err
	}
	c := &cluster{b: b, daemons: []*daemon{d}}
	if err := c.newRouter().awaitCoordinators(ctx); err != nil {
		return err
	}
	return f(c)
}

// dualInFrontOfKafka takes the latency of an old consumer's commit at a daemon with --kafka, before and during a migration.
func (b *bench) dualInFrontOfKafka(ctx context.Context) error {
	if !b.kafkas {
		b.progress("upstream is left out: it needs -kafka")
		return nil
	}
	kafka, err := b.startKafka44(ctx, commitOf, false, "group.initial.rebalance.delay.ms=0")
	if err != nil {
		return err
	}
	defer kafka.kill()
	p, err := freePorts()
	if err != nil {
		return err
	}
	d, err := b.startCommits(ctx, "dual-upstream", append(withZooKeeper(p), "--kafka", kafka.address, "--zookeeper-from", "none")...)
	if err != nil {
		return err
	}
	defer d.Kill()
	d.zookeeper = loopback(p.zookeeper)
	c := &cluster{b: b, daemons: []*daemon{d}}
	if err := c.newRouter().awaitCoordinators(ctx); err != nil {
		return err
	}
	kinds := slices.DeleteFunc(slices.Clone(dualKinds), func(k dualKind) bool { return k.load.zookeeper == 0 })
	commit := func(k dualKind) (loaded, error) {
		l, err := c.dualLoad(ctx, k, fmt.Sprint("run-", processNumber.Add(1)))
		if err != nil {
			return loaded{}, fmt.Errorf("prepare the groups: %w", err)
		}
		return l.run(max(b.commits, 2*time.Second), 0) // a group's first dual commit waits for its hold
	}
	err = b.warmUp(ctx, "Kafka 4.4: dual commits", func(int) (float64, error) {
		r, err := commit(kinds[1])
		return 1 / r.p50.Seconds(), err
	})
	if err != nil {
		return err
	}
	for range b.runs {
		for _, k := range kinds {
			name := "with --kafka: " + k.name
			r, err := commit(k)
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			b.figure("dual", name+", p50", "ms").add(ms(r.p50))
			b.figure("dual", "… "+name+", p99", "ms").add(ms(r.p99))
		}
	}
	return nil
}

// dualKind is a client of the section dual.
type dualKind struct {
	name   string
	load   load
	joined bool   // it is the member of a classic group
	beside string // for a dual commit, the kind that writes only the registry
}

var dualKinds = []dualKind{
	{name: "topic", load: load{version: 2}},
	{name: "registry"},
	{name: "both, version 0", beside: "registry"},
	{name: "both, version 2", load: load{version: 2}, beside: "registry"},
	{name: "both, member", load: load{version: 2}, joined: true, beside: "registry"},
	{name: "registry, ZooKeeper port", load: load{zookeeper: zkSetData}},
	{name: "both, ZooKeeper port", load: load{zookeeper: zkSetData}, beside: "registry, ZooKeeper port"},
}

func (c *cluster) measureDual(ctx context.Context, place string, target float64) error {
	b, loads := c.b, make([]*load, len(dualKinds))
	for run := range b.runs {
		took := map[string]float64{}
		for i, k := range dualKinds {
			name := place + ": " + k.name
			if run == 0 || k.load.zookeeper != 0 { // a session outlasts its connection
				l, err := c.dualLoad(ctx, k, fmt.Sprintf("run-%d-kind-%d", run, i))
				if err != nil {
					return fmt.Errorf("prepare %s: %w", name, err)
				}
				loads[i] = l
			}
			r, err := loads[i].run(b.commits, 0)
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			took[k.name] = ms(r.p50)
			b.figure("dual", name+", p50", "ms").add(ms(r.p50))
			b.figure("dual", "… "+name+", p99", "ms").add(ms(r.p99))
			if k.beside != "" {
				b.figure("dual", name+", of the slower", "times").target(target).add(ms(r.p50) / max(took["topic"], took[k.beside]))
			}
		}
	}
	return nil
}

// dualLoad prepares the groups of one kind. Their coordinators are the daemons in turn, and each
// client connects to its own.
func (c *cluster) dualLoad(ctx context.Context, k dualKind, prefix string) (*load, error) {
	located, err := c.newRouter().locate(ctx, simpleGroups(prefix, 1000, 1))
	if err != nil {
		return nil, err
	}
	l := k.load
	l.address, l.topic, l.connections, l.groups, l.partitions, l.of = "the daemons", commitTopic, dualClients, dualClients, 1, commitOf
	for n := range dualClients {
		d := c.daemons[n%len(c.daemons)]
		if len(located[d.kafka]) < dualClients {
			return nil, fmt.Errorf("%s coordinates too few groups", d.kafka)
		}
		m, address := located[d.kafka][n], d.kafka
		if l.zookeeper != 0 {
			address = d.zookeeper
		}
		l.members, l.addresses = append(l.members, m), append(l.addresses, address)
		if k.beside == "" {
			continue
		}
		err := c.etcdctl(ctx, d, new(any), "put", "/config/groups/"+m.group, `{"version":1,"config":{"offsets.dual.commit":"true"}}`)
		if err != nil {
			return nil, err
		}
	}
	if !k.joined {
		return &l, nil
	}
	return &l, c.forGroups(ctx, dualClients, l.members, func(to *link, i int) error {
		l.members[i].generation = 0
		if err := to.identify(l.members[i]); err != nil {
			return err
		}
		return to.join(commitOf, l.members[i])
	})
}
