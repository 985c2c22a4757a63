package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	laggingGroups, laggingPartitions = 1000, 12
	// Each partition gets so many records in a second, of which the groups read half.
	laggingRate = 10
	// laggingCommits is the time in seconds between two commits of a group, as in Kafka's clients.
	laggingCommits = 5
	// targetOfLagging is how much of the baseline's CPU time and memory the daemon may take.
	targetOfLagging = 1.2
)

// laggingCost is what one daemon has used.
type laggingCost struct {
	cpu      float64 // in percent of a core
	resident runs    // in MiB
	heap     float64 // in MiB
}

// weighLaggingGroups gives the CPU time and the memory of a daemon whose groups all fall behind.
func (b *bench) weighLaggingGroups(ctx context.Context) error {
	return b.withLagSites(ctx, "lagging", map[string]int{commitTopic: laggingPartitions}, func(sites []*lagSite) error {
		ctx, cancel := context.WithCancel(ctx) // which closes the links
		defer cancel()
		links, members := make([][]*link, len(sites)), make([][][]*member, len(sites))
		err := together(len(sites), func(i int) (err error) {
			links[i], members[i], err = sites[i].joinLagging(ctx)
			return err
		})
		if err != nil {
			return err
		}
		costs := make([]laggingCost, len(sites))
		err = together(len(sites), func(i int) (err error) {
			costs[i], err = sites[i].lagBehind(ctx, b.lagging, links[i], members[i])
			return err
		})
		if err != nil {
			return err
		}
		for _, m := range []struct {
			name, unit string
			of         func(laggingCost) float64
		}{
			{"CPU", "% of a core", func(c laggingCost) float64 { return c.cpu }},
			{"resident memory", "MiB", func(c laggingCost) float64 { return c.resident.Median }},
			{"live heap", "MiB", func(c laggingCost) float64 { return c.heap }},
		} {
			name := fmt.Sprintf("%d lagging groups, %s, ", laggingGroups, m.name)
			for i, s := range sites {
				b.figure("lag", name+s.name, m.unit).add(m.of(costs[i]))
			}
			if len(sites) == 2 {
				b.figure("lag", name+buildContest.ratio, "times").target(targetOfLagging).add(m.of(costs[1]) / m.of(costs[0]))
			}
		}
		return nil
	})
}

// joinLagging gives each group one member. The members of a link commit in the same second.
func (s *lagSite) joinLagging(ctx context.Context) ([]*link, [][]*member, error) {
	if err := newRouter(func() string { return s.kafka }).awaitCoordinators(ctx); err != nil {
		return nil, nil, err
	}
	all := make([]*member, laggingGroups)
	for i := range all {
		all[i] = &member{group: fmt.Sprint("lagging-", i)}
	}
	members := slices.Collect(slices.Chunk(all, laggingGroups/laggingCommits))
	links, err := dialLinks(ctx, s.kafka, len(members))
	if err != nil {
		return nil, nil, err
	}
	return links, members, together(len(links), func(i int) error {
		if err := links[i].identify(members[i]...); err != nil {
			return err
		}
		return links[i].join(laggingPartitions, members[i]...)
	})
}

// lagBehind lets the groups fall behind. It measures after the first third of the time, in which the daemon
// comes to know them.
func (s *lagSite) lagBehind(ctx context.Context, long time.Duration, links []*link, members [][]*member) (cost laggingCost, err error) {
	var began time.Time
	var before time.Duration
	warmUp := int(long.Seconds()) / 3
	err = eachSecond(ctx, long, func(second int) (err error) {
		if second == warmUp {
			began = time.Now()
			if before, err = s.cpu(); err != nil {
				return err
			}
		}
		if second >= warmUp {
			resident, err := s.memory("VmRSS")
			if err != nil {
				return err
			}
			cost.resident.add(resident)
		}
		var records []*kgo.Record
		for partition := range laggingPartitions {
			records = appendRecords(records, commitTopic, partition, laggingRate)
		}
		if err := s.producer.ProduceSync(ctx, records...).FirstErr(); err != nil {
			return err
		}
		turn := second % laggingCommits
		return links[turn].commit(int64(second*laggingRate/2), members[turn]...)
	})
	if err != nil {
		return cost, err
	}
	after, err := s.cpu()
	cost.cpu = 100 * (after - before).Seconds() / time.Since(began).Seconds()
	heap, heapErr := s.liveHeap(ctx)
	cost.heap = heap / (1 << 20)
	problems, statusErr := s.problems(ctx)
	s.b.progress("%s: %d groups have a problem", s.name, len(problems))
	return cost, errors.Join(err, heapErr, statusErr)
}
