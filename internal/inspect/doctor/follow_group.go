package doctor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// GroupFollower reports what happens in one group from now on: what its members do, in
// the words of a Follower, and how the state of the whole group changes.
type GroupFollower struct {
	Store   registry.Store
	Root    registry.Root
	Group   string
	Offsets bool // tell of committed offsets too
	// Started, if not nil, is called with the revision after which all is told.
	Started func(revision int64)
}

// tickEvery is how often to check for partitions that have long had no owner, and to ask
// the coordinator of a classic or consumer group.
const tickEvery = 200 * time.Millisecond

// Follow gives each line to emit, as Follower.Follow does. The first one tells how the
// group stands.
func (f *GroupFollower) Follow(ctx context.Context, emit func(at time.Time, l Line) bool) error {
	if err := registry.ValidateGroupName(f.Group); err != nil {
		return fmt.Errorf("follow a group: %w", err)
	}
	paths := f.Root.Group(f.Group)
	g := &groupLines{queue: queue{root: f.Root, kick: make(chan struct{}, 1)}, group: f.Group, paths: paths, claimed: make(chan struct{}, 1)}
	o := follower.Options{Root: f.Root, Group: f.Group, Tick: tickEvery, OnEvents: g.addEvents,
		Extra: []string{paths.History(), paths.Protocol(), paths.Mixed(), paths.Joinings()},
		View:  registry.ViewOptions{Stall: silenceLimit, Listener: g.viewEvent}}
	if f.Offsets {
		o.Extra = append(o.Extra, paths.Offsets())
	}
	var first follower.Update
	follower, err := follower.Open(ctx, g.reportDenials(f.Store), o, func(u follower.Update) { first = u })
	if err != nil {
		return fmt.Errorf("read the registry: %w", err)
	}
	defer follower.Close()
	g.standIns = countStandIns(first.Picture)
	poller := kafkaPoller{client: kafkagroup.Client{Store: f.Store, Root: f.Root}, lines: g}
	defer poller.client.Close()
	state, classic := poller.start(ctx)
	if !classic {
		state = summary(first)
	}
	if f.Started != nil {
		f.Started(first.Picture.Revision)
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	running.Go(func() { follower.Run(ctx, g.addUpdate) })
	running.Go(func() { poller.run(ctx) })
	// These lines bypass the queue, which may already hold later ones.
	for _, c := range append([]groups.GroupChange{state}, first.Changes...) {
		if !emit(first.At, g.line(c)) {
			return nil
		}
	}
	return g.deliver(ctx, emit)
}

func summary(u follower.Update) groups.GroupChange {
	p, due := u.Picture, 0
	for _, list := range p.Snapshot.Topology {
		due += len(list)
	}
	return groups.GroupChange{Kind: groups.ChangeState, Revision: p.Revision, Text: fmt.Sprintf("%s: %s, strategy %s, %d of %d partitions owned",
		u.State, safetext.Count(len(p.Members), "member"), cmp.Or(p.Strategy(), "none"), len(p.Owners), due)}
}

// groupLines queues the lines about one group.
type groupLines struct {
	queue
	group    string
	paths    registry.GroupPaths
	claimed  chan struct{} // signals a change of the protocol key
	classic  atomic.Bool   // the key existed at the latest event
	standIns int           // in the latest Update
}

// addEvents queues what members did, with the causes that they wrote to the history.
func (g *groupLines) addEvents(s registry.Snapshot, events []registry.Event) {
	type author struct {
		revision int64
		member   string // ZooKeeper members share transactions
	}
	g.fates.learn(g.root, events)
	causes := map[author][]history.Cause{}
	var news []registry.Event
	for _, e := range events {
		switch {
		case strings.HasPrefix(e.Key, g.paths.History()):
			switch rec, err := registry.ParseHistory(e.KV); {
			case err != nil || e.Deleted:
			case rec.Order != nil:
				news = append(news, e)
			default:
				why := g.fates.read(rec)
				causes[author{e.ModRevision, ""}], causes[author{e.ModRevision, rec.Member}] = why, why
				if rec.Generation > 0 && e.CreateRevision == e.ModRevision { // a coordinator completes its entries later
					news = append(news, e)
				}
			}
		case e.Key == g.paths.Protocol():
			news = append(news, e)
			pause.Signal(g.claimed)
		case strings.HasPrefix(e.Key, g.paths.Prefix()), strings.HasPrefix(e.Key, keys.ZooKeeperSessionPrefix(g.root)):
			news = append(news, e)
		}
	}
	there := func(key string) bool {
		found := s.WithPrefix(key)
		return len(found) > 0 && found[0].Key == key
	}
	g.classic.Store(there(g.paths.Protocol()))
	// Sessions explain the other events, and get no lines of their own.
	lines := slices.DeleteFunc(g.fates.narrate(g.root, news, there), func(l Line) bool { return l.Group == nil || g.isBookkeeping(l) })
	for _, l := range lines {
		if l.Kind != KindClaimed && l.Kind != KindReleased {
			continue
		}
		l.draft.causes = causes[author{l.Revision, ""}]
		if l.Member != nil && len(causes[author{l.Revision, *l.Member}]) > 0 {
			l.draft.causes = causes[author{l.Revision, *l.Member}]
		}
	}
	g.add(s.Revision, lines...)
}

// isBookkeeping reports whether a line only says that a key of a mixed group was renewed or tidied.
func (g *groupLines) isBookkeeping(l Line) bool {
	key := g.root.Key(l.Path)
	return l.Detail && (key == g.paths.Mixed() || strings.HasPrefix(key, g.paths.Joinings()))
}

func (g *groupLines) addUpdate(u follower.Update) {
	had := g.standIns
	g.standIns = countStandIns(u.Picture)
	// Between a Kafka group and a mixed one, stand-ins come and go although their clients stay.
	if g.standIns == len(u.Picture.Members) && (g.standIns > 0 || had > 0 && g.classic.Load()) {
		return
	}
	for _, c := range u.Changes {
		if c.Kind == groups.ChangeEmpty && g.classic.Load() { // only the poller knows its other members
			c.Kind, c.Text = groups.ChangeState, "no registered consumers are left in this classic group"
		}
		l, where := g.locate(c)
		if len(c.Causes) > 0 {
			l.draft = &draft{before: where + c.Headline, causes: c.Causes}
		} else {
			l.Text = where + c.Text
		}
		g.add(0, l)
	}
}

func countStandIns(p *groups.Picture) (n int) {
	for _, m := range p.Members {
		if m.StandIn != nil {
			n++
		}
	}
	return n
}

func (g *groupLines) line(c groups.GroupChange) Line {
	l, where := g.locate(c)
	l.Text = where + c.Text
	return l
}

// locate returns the line for a change without its text, and the words that begin the text.
func (g *groupLines) locate(c groups.GroupChange) (l Line, where string) {
	l = Line{Revision: c.Revision, Kind: "group-" + string(c.Kind), Path: strings.TrimSuffix(strings.TrimPrefix(g.paths.Prefix(), string(g.root)), "/"),
		Group: &g.group}
	where = "group=" + g.group + " "
	if c.Topic != "" {
		l.Topic = &c.Topic
		where += "topic=" + c.Topic + " partitions=" + numbers(c.Numbers) + " "
		if len(c.Numbers) == 1 {
			l.Partition = &c.Numbers[0]
		}
	}
	return l, where
}

// numbers shows partitions, not all if they are many.
func numbers(list []int32) string {
	const most = 10
	var parts []string
	for _, n := range list[:min(len(list), most)] {
		parts = append(parts, strconv.Itoa(int(n)))
	}
	text := strings.Join(parts, ",")
	if len(list) > most {
		text += fmt.Sprintf(",… (%d)", len(list))
	}
	return text
}
