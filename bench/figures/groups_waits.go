package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"time"
)

// classicInterval is the heartbeat interval of all three clients in a classic group.
const classicInterval = 3 * time.Second

var withGrace = variant{"disconnect grace: ", []string{"--group-disconnect-grace-ms", "1500"}}

// rest waits for two classic heartbeats, and then for a random point between heartbeats and commits.
func rest(ctx context.Context) error { return sleep(ctx, 2*classicInterval+rand.N(2*classicInterval)) }

// joinsOf returns the part in which members of a client join groups of 100. The servers take turns.
func joinsOf(client string) func(*bench, context.Context) error {
	return func(b *bench, ctx context.Context) error {
		program, err := b.herdProgram(ctx, client)
		if err != nil {
			return err
		}
		return b.withCoordinators(ctx, "joins-"+client, nil, func(ctx context.Context, servers []*coordinator) error {
			if err := b.prepareReaders(ctx, servers); err != nil {
				return err
			}
			for _, protocol := range []string{"consumer", "eager", "cooperative"} {
				for _, s := range servers {
					if err := s.measureJoins(ctx, program, client, protocol); err != nil {
						return err
					}
				}
			}
			return nil
		})
	}
}

func (c *coordinator) measureJoins(ctx context.Context, program []string, client, protocol string) error {
	h, err := c.newHerd(program, protocol, protocol, readTopic, readPartitions)
	if err != nil {
		return err
	}
	defer h.close()
	if err := h.spawn(ctx, groupSize); err != nil {
		return err
	}
	name, target := client+", "+protocol+": ", 0.5
	if protocol == "consumer" {
		target = joinTargets[""]
	}
	for range c.b.runs {
		if err := rest(ctx); err != nil {
			return err
		}
		server, members, began := c.cpuMeter(), h.processes[0].cpuMeter(), time.Now()
		if err := h.grow(ctx, 1); err != nil {
			return err
		}
		_, last := h.reads(nil)
		c.record(name+"one joins 100, until all read", "s", target, last.Sub(began).Seconds())
		c.record(name+"mean pause of a revoked partition", "s", 0, h.meanPause(began).Seconds())
		ofServer, err1 := server()
		ofMembers, err2 := members()
		if err := cmp.Or(err1, err2); err != nil {
			return err
		}
		c.record(name+"the server's CPU time", "s", 0, ofServer.Seconds())
		c.record(name+"the members' CPU time", "s", 0, ofMembers.Seconds())
	}
	return nil
}

// cpuMeter returns a function that reports the CPU time used from now on.
func (p *process) cpuMeter() func() (time.Duration, error) {
	before, failed := p.cpu()
	return func() (time.Duration, error) {
		after, err := p.cpu()
		return after - before, cmp.Or(failed, err)
	}
}

// measureCrashes kills one of three members. All groups run side by side, each with its own topic.
func (b *bench) measureCrashes(ctx context.Context) error {
	type crash struct {
		server           *coordinator
		client, protocol string
		interval         time.Duration
		program          []string
	}
	return b.withCoordinators(ctx, "crashes", []variant{withGrace}, func(ctx context.Context, servers []*coordinator) error {
		servers = servers[1:] // by default, Muster waits for the session like Kafka
		var all []crash
		for _, client := range []string{franzGo, javaClient, librdkafka} {
			program, err := b.herdProgram(ctx, client)
			if err != nil {
				return err
			}
			for _, s := range servers {
				all = append(all, crash{s, client, "consumer", heartbeatInterval, program}, crash{s, client, "cooperative", classicInterval, program})
			}
		}
		times := make([][]time.Duration, len(all))
		err := together(len(all), func(i int) (err error) {
			kills := b.runs
			if all[i].server.label == kafkaLabel { // each takes a whole session
				kills = 1
			}
			times[i], err = all[i].server.timeCrashes(ctx, all[i].program, fmt.Sprint("crash-", i), all[i].protocol, kills)
			return err
		})
		for i, c := range all {
			for _, d := range times[i] {
				c.server.record(fmt.Sprintf("%s, %s: kill -9, until all read", c.client, c.protocol), "s", c.interval.Seconds()+2, d.Seconds())
			}
		}
		return err
	})
}

func (c *coordinator) timeCrashes(ctx context.Context, program []string, group, protocol string, kills int) (times []time.Duration, err error) {
	const survivors, partitions = 2, 12
	if err := (&store{name: c.Name, address: c.address}).create(ctx, group, partitions, flushNever); err != nil {
		return nil, err
	}
	h, err := c.newHerd(program, group, protocol, group, partitions)
	if err != nil {
		return nil, err
	}
	defer h.close()
	if err := h.spawn(ctx, survivors); err != nil {
		return nil, err
	}
	for range kills {
		if err := h.spawn(ctx, 1); err != nil {
			return nil, err
		}
		if err := rest(ctx); err != nil {
			return nil, err
		}
		began := time.Now()
		h.processes[len(h.processes)-1].Kill()
		h.members = h.members[:survivors]
		if err := h.settle(ctx); err != nil {
			return nil, err
		}
		_, last := h.reads(nil)
		times = append(times, last.Sub(began))
	}
	return times, nil
}
