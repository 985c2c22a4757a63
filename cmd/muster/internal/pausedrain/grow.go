package pausedrain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/registry"
)

// This file adds partitions to a topic without a log. Its workers map items to partitions by the number
// of partitions, so an item would have two owners while one worker has the old number and another the new.

// A Growth is what Grow has done.
type Growth struct {
	// Partitions is how many partitions the topic has afterwards.
	Partitions int
	// Resumed are the groups that were paused for the growth, also by an earlier call that was cut off.
	Resumed []string
}

// finishLimit bounds the steps that an interrupt must not cut off: the write of the topic, and the resumption.
const finishLimit = time.Minute

// Grow gives a topic without a log total partitions, at a moment when none of its partitions has an
// owner. It pauses the groups that work on the topic, and resumes them whether or not the topic has
// grown. Other pauses stay. If the process dies in between, the same call finishes the work.
func (s Operator) Grow(ctx context.Context, topic string, total int32) (Growth, error) {
	s.Order.Reason = placement.GrowthReason
	all, err := s.readTopics(ctx)
	if err != nil {
		return Growth{}, err
	}
	t := all.only(s.Root.Topic(topic), topic)
	out := Growth{Partitions: len(t.records[topic].Partitions)}
	_, err = registry.GrowTopic(ctx, s.Store, s.Root, topic, registry.Growth{Total: total, ValidateOnly: true}, nil)
	if err == nil {
		err = s.pauseWorkers(ctx, topic, t)
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), finishLimit)
	defer cancel()
	if err == nil {
		_, err = registry.AddPartitions(ctx, s.Store, s.Root, topic, total, nil)
		if err != nil && !errors.Is(err, registry.ErrFewerPartitions) {
			// A write that has timed out may still apply, so no worker may start yet.
			return out, fmt.Errorf("%w; the topic's groups stay paused until you repeat this command", err)
		}
		if err == nil {
			out.Partitions = int(total)
		}
	}
	var unresumed error
	out.Resumed, unresumed = s.resumeWorkers(ctx, topic, t)
	if unresumed != nil {
		return out, errors.Join(err, fmt.Errorf("%w; groups may stay paused until you repeat this command", unresumed))
	}
	if wasCutOff := len(out.Resumed) > 0 && out.Partitions == int(total); wasCutOff {
		return out, nil
	}
	return out, err
}

// pauseWorkers returns once one look at all groups has found each group of the topic paused, and
// without an owner. Groups may start, and an operator may resume one, while others release.
func (s Operator) pauseWorkers(ctx context.Context, topic string, t topics) error {
	scopes := []placement.Scope{{Topic: topic}}
	for began := time.Now(); ; {
		var busy []string
		err := s.eachGroup(ctx, t, func(g *group) {
			hasOwners := len(g.pausedOwners(scopes)) > 0
			mayClaim := slices.ContainsFunc(g.members, func(m member) bool { return m.names(topic) }) && !g.isPausedForGrowth(topic)
			if hasOwners || mayClaim {
				busy = append(busy, g.name)
			}
		})
		if err != nil || len(busy) == 0 {
			return err
		}
		for _, name := range busy {
			r, _, err := s.give(ctx, name, &t, func(g *group) (change, error) { return g.pause(scopes, s.Order) })
			if err != nil && !errors.Is(err, errNoGroup) {
				return fmt.Errorf("no partition is added, because two owners could work on one item: %w", r.fail("pause", err))
			}
		}
		for _, name := range busy {
			r := Result{Group: name}
			err := s.await(ctx, began, &r, func(g *group) ([]string, error) { return g.pausedOwners(scopes), nil })
			switch {
			case ctx.Err() != nil:
				return fmt.Errorf("no partition is added: %w", context.Cause(ctx))
			case len(r.Pending) > 0:
				return fmt.Errorf("no partition is added, because after %s %s; if the workers need longer, first run: muster groups pause %s --topic %s --wait 1h",
					s.Wait, joinSome(r.Pending), safetext.ShellWord(name), topic)
			case err != nil:
				return fmt.Errorf("no partition is added: %w", r.fail("pause", err))
			}
		}
	}
}

// resumeWorkers ends the pauses for the growth of the topic, and returns their groups.
func (s Operator) resumeWorkers(ctx context.Context, topic string, t topics) (resumed []string, err error) {
	var paused []string
	err = s.eachGroup(ctx, t, func(g *group) {
		if slices.ContainsFunc(g.record.Pauses, func(p placement.Pause) bool { return p.IsForGrowthOf(topic) }) {
			paused = append(paused, g.name)
		}
	})
	for _, name := range paused {
		r, _, failure := s.give(ctx, name, &t, func(g *group) (change, error) {
			return change{record: g.record.WithoutGrowthPause(topic), event: history.Resumed, subject: topic}, nil
		})
		if failure == nil {
			resumed = append(resumed, name)
		}
		err = errors.Join(err, r.fail("resume", failure))
	}
	return resumed, err
}

// isPausedForGrowth reports whether a pause of Grow stops all partitions of the topic.
func (g *group) isPausedForGrowth(topic string) bool {
	return slices.ContainsFunc(g.record.Pauses, func(p placement.Pause) bool {
		return p.IsForGrowthOf(topic) && p.TopicID == g.topics[topic].TopicID && len(p.Except) == 0
	})
}
