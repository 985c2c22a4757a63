package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// group is a consumer group whose members are children of the demo.
type group struct {
	c          *cluster
	role       role // of the next member to start, without its name
	partitions int
	members    map[string]*process
}

func (c *cluster) group(r role, partitions int) *group {
	r.Etcd, r.Broker = c.etcd, c.broker
	g := &group{c: c, role: r, partitions: partitions, members: map[string]*process{}}
	c.groups = append(c.groups, g)
	g.mark()
	return g
}

func (g *group) mark()            { g.c.ledger.mark(g.role.Group, g.partitions) }
func (g *group) outcome() outcome { return g.c.ledger.outcome(g.role.Group) }

func (g *group) start(_ context.Context, name string) (err error) {
	r := g.role
	r.Name = name
	g.members[name], err = g.c.spawnChild(r, g.c.reports)
	return err
}

// ensure starts the members that are missing, one by one, and then marks the ledger.
func (g *group) ensure(ctx context.Context, names ...string) error {
	for _, name := range names {
		if g.members[name] == nil {
			if err := g.start(ctx, name); err != nil {
				return err
			}
		}
		if err := g.settle(ctx); err != nil {
			return err
		}
	}
	g.mark()
	return nil
}

// settle waits until the members have equal shares and records flow in every partition.
func (g *group) settle(ctx context.Context) error {
	return waitFor(ctx, func(context.Context) error {
		o := g.outcome()
		for name := range g.members {
			if owned := o.ownedBy(name); len(owned) != g.partitions/len(g.members) {
				return fmt.Errorf("%s does not have an equal share, but partitions %s", name, list(owned))
			}
		}
		if i := slices.IndexFunc(o, func(p partition) bool { return !p.flowing }); i >= 0 {
			return fmt.Errorf("nobody reads partition %d", i)
		}
		return nil
	})
}

// awaitRecord waits until a member has handled an offset of the first partition.
func (g *group) awaitRecord(ctx context.Context, offset int64) error {
	return waitFor(ctx, func(context.Context) error {
		if g.outcome()[0].next <= offset {
			return fmt.Errorf("nobody has handled record %d", offset)
		}
		return nil
	})
}

// stop asks a member to stop, as Ctrl-C would.
func (g *group) stop(ctx context.Context, name string) error {
	p := g.members[name]
	delete(g.members, name)
	if err := p.signal(ctx, syscall.SIGTERM); err != nil {
		return fmt.Errorf("stop %s: %w", name, err)
	}
	if p.err != nil {
		return p.err
	}
	// Its last reports may still be in the pipe.
	return waitFor(ctx, func(context.Context) error {
		if owned := g.outcome().ownedBy(name); len(owned) > 0 {
			return fmt.Errorf("%s has not given up partitions %s", name, list(owned))
		}
		return nil
	})
}

// kill is kill -9.
func (g *group) kill(ctx context.Context, name string) error {
	// A member asks the daemon to watch it in the background, so it may not be watched yet.
	if runtime.GOOS == "linux" {
		all := fmt.Sprint("muster_vigil_sessions ", g.c.consumers())
		if err := waitFor(ctx, func(ctx context.Context) error { return get(ctx, g.c.page, "metrics", all) }); err != nil {
			return err
		}
	}
	p := g.members[name]
	delete(g.members, name)
	for _, number := range g.outcome().ownedBy(name) {
		g.c.ledger.add(report{Group: g.role.Group, Member: name, Time: time.Now(), Event: eventStopped, Partition: int32(number)})
	}
	return p.signal(ctx, syscall.SIGKILL)
}

// consumers counts the running members that are Muster's own consumers.
func (c *cluster) consumers() (n int) {
	for _, g := range c.groups {
		if !g.role.Kafka {
			n += len(g.members)
		}
	}
	return n
}

// setSpeed tells a member how many records it may handle in a second.
func (g *group) setSpeed(name string, records int) {
	_, _ = fmt.Fprintln(g.members[name].stdin, records) // spawn reports a member that has ended
}

// cause waits until the history has a move in which the member did something, such as
// "joined", and returns the cause in the words of the page.
func (g *group) cause(ctx context.Context, name, did string) (cause string, err error) {
	err = waitFor(ctx, func(ctx context.Context) error {
		history, _, err := groups.History(ctx, g.c.store, root, g.role.Group, groups.HistoryFilter{})
		if err != nil {
			return err
		}
		for _, move := range slices.Backward(groups.MovesOf(history)) {
			cause = move.Cause
			if strings.Contains(cause, name) && strings.Contains(cause, did) {
				return nil
			}
		}
		return fmt.Errorf("the history does not say that %s %s", name, did)
	})
	return strings.ReplaceAll(cause, ", on host 127.0.0.1", ""), err // all members of the demo are on one host
}

// committed returns the offset that the registry has for the first partition.
func (g *group) committed(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	kv, _, err := registry.GetKey(ctx, g.c.store, root.Group(g.role.Group).Offset(registry.Partition{Topic: g.role.Topic, Home: brokerID}))
	if err != nil || kv == nil {
		return "", cmp.Or(err, errors.New("nothing is committed"))
	}
	return string(kv.Value), nil
}

// observe follows the group as the page does, until ctx ends.
func (g *group) observe(ctx context.Context) *groups.Observer {
	o := groups.NewObserver()
	g.c.work.Go(func() {
		_, cancel := o.Subscribe(g.role.Group) // makes it poll as often as for an open page
		defer cancel()
		o.Run(ctx, groups.ObserverOptions{Store: g.c.store, Root: root})
	})
	return o
}

// awaitTrend waits until the group has one of the trends, and at least the given lag.
func (g *group) awaitTrend(ctx context.Context, o *groups.Observer, least int64, trends ...groups.Trend) (f *groups.Facts, err error) {
	err = waitFor(ctx, func(ctx context.Context) error {
		for _, f = range o.Current(ctx, g.role.Group) {
			if f.Lag != nil && *f.Lag >= least && slices.Contains(trends, f.Trend) {
				return nil
			}
		}
		return fmt.Errorf("the group is not %s", trends[0])
	})
	return f, err
}
