package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"syscall"
	"time"
)

const (
	groupsPerLink   = 100
	offsetsPerGroup = 10
)

// crowd is many groups of one member each.
type crowd struct {
	*coordinator
	links   []*link
	members [][]*member // by link
}

// beat is a way to send heartbeats.
type beat struct {
	name     string
	depth    int           // requests in flight on a connection
	interval time.Duration // of each member; 0 is as fast as possible
}

var beats = []beat{{"one at a time, every 3 s", 1, 3 * time.Second}, {"one at a time, at full speed", 1, 0}, {"pipelined", groupsPerLink, 0}}

func (b *bench) measureManyGroups(ctx context.Context, servers []*coordinator) error {
	crowds := map[*coordinator]*crowd{}
	for _, s := range servers {
		crowds[s] = &crowd{coordinator: s}
	}
	for _, step := range []struct {
		name string
		runs int
		run  func(*crowd, context.Context) error
	}{{"join", 1, (*crowd).join}, {"heartbeat", b.runs, (*crowd).measureHeartbeats}, {"commit", 1, (*crowd).commit},
		{"restart", b.runs, (*crowd).measureRestart}, {"verify", 1, (*crowd).verify}} {
		b.progress("%d groups: %s …", b.groups, step.name)
		if err := inTurns(step.runs, servers, func(_ int, s *coordinator) error { return step.run(crowds[s], ctx) }); err != nil {
			return err
		}
	}
	return nil
}

func (c *crowd) join(ctx context.Context) (err error) {
	all := make([]*member, c.b.groups)
	for i := range all {
		all[i] = &member{group: fmt.Sprint("group-", i)}
	}
	c.members = slices.Collect(slices.Chunk(all, groupsPerLink))
	if c.links, err = dialLinks(ctx, c.address, len(c.members)); err != nil {
		return err
	}
	began := time.Now()
	err = together(len(c.links), func(i int) error {
		for members := range slices.Chunk(c.members[i], c.b.joins) {
			if err := c.links[i].identify(members...); err != nil {
				return err
			}
			if err := c.links[i].join(offsetsPerGroup, members...); err != nil {
				return err
			}
		}
		return nil
	})
	for _, m := range all {
		err = cmp.Or(err, checkAssigned(offsetsPerGroup, m))
	}
	if err != nil {
		return err
	}
	c.record(fmt.Sprintf("%d groups join, %d at a time on a connection", len(all), c.b.joins), "s", 0, time.Since(began).Seconds())
	// A daemon needs this too, because it writes the history of the joins meanwhile.
	err = c.b.warmUp(ctx, c.label+"heartbeats", func(int) (float64, error) {
		began := time.Now()
		err := c.heartbeat(beats[1])
		return float64(len(all)) / time.Since(began).Seconds(), err
	})
	if err != nil {
		return err
	}
	return c.recordMemory("… peak memory", "VmHWM", 0)
}

func (c *crowd) recordMemory(name, field string, target float64) error {
	mib, err := c.memory(field)
	if err == nil {
		c.record(name+", "+field, "MB", target, mib*(1<<20)/1e6)
	}
	return err
}

func (c *crowd) measureHeartbeats(context.Context) error {
	for _, way := range beats {
		before, err1 := c.cpu()
		err2 := c.heartbeat(way)
		after, err3 := c.cpu()
		if err := cmp.Or(err1, err2, err3); err != nil {
			return err
		}
		c.record("CPU for a heartbeat, "+way.name, "µs", 15, (after-before).Seconds()*1e6/float64(c.b.groups))
		if way.interval > 0 {
			err1 = cmp.Or(c.recordMemory("memory with heartbeats", "VmRSS", 300), c.recordMemory("… with heartbeats", "RssAnon", 0))
		}
		if err1 != nil {
			return err1
		}
	}
	return nil
}

// heartbeat sends one heartbeat for each member, from prepared frames. All must succeed.
func (c *crowd) heartbeat(way beat) error {
	accepted := append([]byte{0, 0, 0, 12}, make([]byte, 12)...)
	frames := make([][][]byte, len(c.links))
	for i, members := range c.members {
		for _, m := range members {
			frames[i] = append(frames[i], appendFrame(nil, m.heartbeatRequest()))
		}
	}
	began, gap := time.Now(), way.interval/groupsPerLink
	return together(len(c.links), func(i int) error {
		l, answer := c.links[i], make([]byte, len(accepted))
		if err := l.SetDeadline(began.Add(answerLimit)); err != nil {
			return err
		}
		due := began.Add(gap * time.Duration(i) / time.Duration(len(c.links)))
		for batch := range slices.Chunk(frames[i], way.depth) {
			time.Sleep(time.Until(due))
			due = due.Add(gap)
			if _, err := l.Write(slices.Concat(batch...)); err != nil {
				return err
			}
			for range batch {
				if _, err := io.ReadFull(l.in, answer); err != nil {
					return err
				}
				if !bytes.Equal(answer, accepted) {
					return fmt.Errorf("a heartbeat was answered with % x", answer)
				}
			}
		}
		return nil
	})
}

// commit has each member commit its partitions, with the number of its link as the offset.
func (c *crowd) commit(context.Context) error {
	return together(len(c.links), func(i int) error {
		return c.links[i].commit(int64(i), c.members[i]...)
	})
}

func (c *crowd) measureRestart(ctx context.Context) error {
	for _, l := range c.links {
		_ = l.Close()
	}
	err := cmp.Or(c.Signal(syscall.SIGTERM), c.wait(ctx, answerLimit))
	if c.Kill(); err != nil && c.Cmd.ProcessState.ExitCode() != 143 { // Java's status after SIGTERM
		return err
	}
	p, err := c.start()
	if err != nil {
		return err
	}
	c.process = p
	serving := time.Now()
	if err := c.awaitLoaded(ctx); err != nil {
		return err
	}
	c.record(fmt.Sprintf("restart with %d offsets", c.b.groups*offsetsPerGroup), "s", 2, time.Since(c.Started).Seconds())
	c.record("… since it serves", "s", 0, time.Since(serving).Seconds())
	if c.links, err = dialLinks(ctx, c.address, len(c.members)); err != nil {
		return err
	}
	return cmp.Or(c.heartbeat(beats[0]), c.recordMemory("… with these offsets", "VmRSS", 0))
}

// verify checks that every offset has survived the restarts.
func (c *crowd) verify(context.Context) error {
	return together(len(c.links), func(i int) error {
		return c.links[i].checkOffsets(int64(i), c.members[i]...)
	})
}
