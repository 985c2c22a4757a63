// Package demo plays the scenes of muster demo on a real daemon with real members, each in a
// process of its own. The narration reports what the members and the registry say. A scene
// whose outcome differs from its explanation fails.
//
//	demo.go      the order of events
//	scenes.go    what each scene does and says
//	deploy.go    the scene of a rolling restart
//	replace.go   the scene of a trial
//	migrate.go   the scene of a whole migration
//	daemon.go    the scene of a daemon's death
//	once.go      the scenes of idempotence and transactions
//	writer.go    their producers
//	share.go     the scene of a share group
//	group.go     what a scene can do to a group, and wait for
//	ledger.go    what the members have reported
//	cluster.go   the daemon and the producer
//	process.go   child processes, and their end
//	member.go    the program of a child
package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// Config describes one run. All fields are required.
type Config struct {
	// Program is the muster binary. Its command ChildCommand must call Child.
	Program string
	Scenes  []Scene
	// Say prints a paragraph under a label, which may be empty. An error ends the demo.
	Say func(label, text string) error
	// Ready receives the address of the page before the first scene.
	Ready func(page string)
	// Wait returns when the viewer is ready for the next scene, or for the end if next is empty.
	Wait func(ctx context.Context, next string) error
}

// Scene is one lesson.
type Scene struct {
	Name, Title string
	play        func(*show, context.Context) error
}

// Choose returns the named scenes, or all if there are no names. They keep their usual order,
// because a scene may stop a member that an earlier one starts.
func Choose(names []string) ([]Scene, error) {
	var known []string
	var chosen []Scene
	for _, s := range Scenes() {
		known = append(known, s.Name)
		if len(names) == 0 || slices.Contains(names, s.Name) {
			chosen = append(chosen, s)
		}
	}
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("no scene %q: want %s", name, strings.Join(known, ", "))
		}
	}
	return chosen, nil
}

// show is a running demo.
type show struct {
	*cluster
	cfg  Config
	shop *group // of Muster's own consumers; the first scenes share it
}

// Run plays the scenes. When it returns, all its processes and files are gone.
func Run(ctx context.Context, cfg Config) error {
	running, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	s := &show{cfg: cfg, cluster: &cluster{}}
	err := s.start(running, cfg.Program, fail)
	if err == nil {
		err = s.playAll(running)
	}
	// A failure in the background explains more than the wait that it has interrupted.
	err = cmp.Or(ctx.Err(), context.Cause(running), err)
	fail(nil)
	return errors.Join(err, s.close())
}

func (s *show) playAll(ctx context.Context) error {
	s.shop = s.group(role{Group: "shop", Topic: ordersTopic}, ordersPartitions)
	if err := s.shop.ensure(ctx, nodeA, nodeB); err != nil {
		return err
	}
	s.say("", "A daemon now runs in a temporary directory. A producer writes %d records a second to the topic %q, "+
		"which is split into %d partitions. The group \"shop\" reads it: each partition belongs to one member of the group at a time. "+
		"Every member is a real process.", ordersPerSecond, ordersTopic, ordersPartitions)
	s.say("Page", "%s", s.page)
	s.say("Commands", "To run your own in another terminal, add this to each:\n--etcd-endpoints %s", s.etcd)
	s.cfg.Ready(s.page)
	for i, scene := range s.cfg.Scenes {
		if err := s.cfg.Wait(ctx, scene.Title); err != nil {
			return err
		}
		heading := fmt.Sprintf("Scene %d of %d: %s", i+1, len(s.cfg.Scenes), scene.Title)
		s.say("", "%s\n%s", heading, strings.Repeat("-", len(heading)))
		if err := scene.play(s, ctx); err != nil {
			return fmt.Errorf("scene %s failed: %w", scene.Name, err)
		}
	}
	s.say("", "That was all. To start a daemon of your own, run: muster server")
	return s.cfg.Wait(ctx, "")
}

// say prints a paragraph. If that fails, the next wait ends the demo.
func (s *show) say(label, format string, args ...any) {
	if err := s.cfg.Say(label, fmt.Sprintf(format, args...)); err != nil {
		s.fail(err)
	}
}

const (
	// waitLimit is far more than any step takes, even on a machine that stalls.
	waitLimit        = 90 * time.Second
	minPoll, maxPoll = 10 * time.Millisecond, 200 * time.Millisecond
)

// waitFor calls check until it returns nil. Its error says what is still missing.
func waitFor(ctx context.Context, check func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	for poll := minPoll; ; poll = min(poll*5/4, maxPoll) {
		err := check(ctx)
		if err == nil {
			return nil
		}
		if !pause.Sleep(ctx, poll) {
			return fmt.Errorf("after %v: %w", waitLimit, err)
		}
	}
}
