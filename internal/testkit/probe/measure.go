package main

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"time"
)

// calm is the least pause between two changes.
const calm = 300 * time.Millisecond

// scene is a group that has come to rest with all its members.
type scene struct {
	*group
	observer *observer
	all      map[string]bool
}

// fill has all members join at once, and returns when they have settled.
func (s *scene) fill(ctx context.Context) (moments, error) {
	s.observer.expect(s.all)
	for n := range s.o.members {
		if err := s.tell("join", n); err != nil {
			return moments{}, err
		}
	}
	return s.await(ctx)
}

func (s *scene) await(ctx context.Context) (moments, error) {
	return s.observer.await(ctx, s.o.limit, s.trouble)
}

// leave has a member leave, and returns how long it took from the word to the member
// until the others have settled.
func (s *scene) leave(ctx context.Context, n int) (time.Duration, error) {
	rest := maps.Clone(s.all)
	delete(rest, memberID(n))
	s.observer.expect(rest)
	began := time.Now()
	if err := s.tell("leave", n); err != nil {
		return 0, err
	}
	m, err := s.await(ctx)
	if err != nil {
		return 0, fmt.Errorf("without %s: %w", memberID(n), err)
	}
	return m.settled.Sub(began), s.hasLeft(ctx)
}

// join has it come back, and returns how long it took from its registration.
func (s *scene) join(ctx context.Context, n int) (time.Duration, error) {
	s.observer.expect(s.all)
	if err := s.tell("join", n); err != nil {
		return 0, err
	}
	m, err := s.await(ctx)
	if err != nil {
		return 0, fmt.Errorf("with %s: %w", memberID(n), err)
	}
	return m.settled.Sub(m.registered), nil
}

// victim is a member for the i-th run: they are taken from all over the order of ids.
func victim(o options, i int) int {
	const step = 37 // has no divisor in common with usual numbers of members
	return (i*step + o.members/2) % o.members
}

func measureLeaves(ctx context.Context, o options) (r result, err error) {
	w, err := openObserver(ctx, o)
	if err != nil {
		return r, err
	}
	defer w.close()
	g, err := startGroup(ctx, o)
	if err != nil {
		return r, err
	}
	defer g.kill()
	s := &scene{group: g, observer: w, all: map[string]bool{}}
	for n := range o.members {
		s.all[memberID(n)] = true
	}
	if _, err := s.fill(ctx); err != nil {
		return r, err
	}
	for i := range o.runs {
		// Not in step with anything that ticks.
		if err := sleep(ctx, calm+rand.N(100*time.Millisecond)); err != nil {
			return r, err
		}
		left, err := s.leave(ctx, victim(o, i))
		if err != nil {
			return r, err
		}
		if err := sleep(ctx, calm+rand.N(100*time.Millisecond)); err != nil {
			return r, err
		}
		joined, err := s.join(ctx, victim(o, i))
		if err != nil {
			return r, err
		}
		r.Leave, r.Join = append(r.Leave, left.Seconds()), append(r.Join, joined.Seconds())
	}
	return r, nil
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
