package main

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"time"
)

// A contender is a kind of group whose members are killed. kills returns the time of each take-over.
type contender struct {
	name  string
	kills func() ([]time.Duration, error)
}

// comparePeers takes the time of a take-over after kill -9 for Muster's consumer, for that of Kafka 0.8.2.2,
// and for a current client. All have their default settings.
func (b *bench) comparePeers(ctx context.Context) error {
	if !b.kafkas {
		b.progress("peers is left out: it needs -kafka")
		return nil
	}
	s := &site{b: b}
	return s.run(ctx, "one", func() error {
		d := s.daemons[0]
		if err := d.createTopic(ctx, takeoverTopic, partitions); err != nil {
			return err
		}
		stopTrickle, err := d.startTrickle(ctx)
		if err != nil {
			return err
		}
		defer stopTrickle()
		// These take milliseconds, so they run before any JVM does.
		if err := s.killNoticed(ctx); err != nil {
			return err
		}
		return b.withKeepers(ctx, "takeover-old", func(ctx context.Context, keepers []*keeper) error {
			return b.withCoordinators(ctx, "takeover-current", nil, func(ctx context.Context, coordinators []*coordinator) error {
				return d.killUnnoticed(ctx, keepers[0], keepers[1], coordinators[0], coordinators[1])
			})
		})
	})
}

func (b *bench) peerFigure(name string) *figure {
	return b.figure("takeover", "kill -9 of one of three: "+name, "s")
}

// killNoticed kills Muster's consumers beside the daemon and beside an agent, in turns.
func (s *site) killNoticed(ctx context.Context) error {
	a, err := s.launchAgent("agent")
	if err != nil {
		return err
	}
	defer a.Kill()
	if err := a.awaitReady(ctx); err != nil {
		return err
	}
	crashes := []crash{
		{name: "Muster's consumer beside a daemon", command: consumeWith("", nil), kill: killProcess},
		{name: "Muster's consumer beside an agent", command: consumeWith(a.socket, nil), kill: killProcess},
	}
	times, err := s.daemons[0].crashInTurns(ctx, "noticed", crashes, s.b.stops, nil)
	for i, c := range crashes {
		for _, took := range times[i] {
			s.b.peerFigure(c.name).target(targetNoticed).addTime(took)
		}
	}
	return err
}

// killUnnoticed runs the groups that wait for a session timeout. They only wait, so they run side by side.
func (d *daemon) killUnnoticed(ctx context.Context, port, zooKeeper *keeper, muster, kafka *coordinator) error {
	b := d.b
	program, err := b.herdProgram(ctx, franzGo)
	if err != nil {
		return err
	}
	alone := crash{name: "Muster's consumer alone", command: consumeWith(filepath.Join(b.dir, "nobody.sock"), nil), kill: killProcess, unnoticed: true}
	all := []contender{
		{alone.name, func() ([]time.Duration, error) {
			times, err := d.crashInTurns(ctx, "alone", []crash{alone}, b.kills, nil)
			return times[0], err
		}},
		{"0.8.2.2 at ZooKeeper 3.8", func() ([]time.Duration, error) { return zooKeeper.killOldConsumers(ctx) }},
		{"0.8.2.2 at Muster", func() ([]time.Duration, error) { return port.killOldConsumers(ctx) }},
		{"franz-go at Kafka 4.4", func() ([]time.Duration, error) { return kafka.killInManyGroups(ctx, program) }},
		{"franz-go at Muster", func() ([]time.Duration, error) { return muster.killInManyGroups(ctx, program) }},
	}
	times := make([][]time.Duration, len(all))
	err = together(len(all), func(i int) (err error) {
		if times[i], err = all[i].kills(); err != nil {
			return fmt.Errorf("%s: %w", all[i].name, err)
		}
		return nil
	})
	for i, c := range all {
		for _, took := range times[i] {
			b.peerFigure(c.name).addTime(took)
		}
	}
	return err
}

// killInManyGroups gives each kill a group of its own, because a session lasts 45 s.
func (c *coordinator) killInManyGroups(ctx context.Context, program []string) ([]time.Duration, error) {
	times := make([][]time.Duration, c.b.kills)
	err := together(len(times), func(i int) (err error) {
		times[i], err = c.timeCrashes(ctx, program, "crash-"+strconv.Itoa(i), "cooperative", 1) // franz-go's default
		return err
	})
	return slices.Concat(times...), err
}
