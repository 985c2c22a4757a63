package demo

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/inspect/groups"
)

const nodeA, nodeB, nodeC = "node-a", "node-b", "node-c"

// Scenes returns all scenes in the order in which they play.
func Scenes() []Scene {
	return []Scene{
		{"join", "a member joins", (*show).join},
		{"leave", "a member leaves", (*show).leave},
		{"kill", "a member is killed", (*show).kill},
		{"slow", "a member is slow", (*show).slow},
		{"deploy", "a deploy restarts all members", (*show).deploy},
		{"eager", "Kafka clients rebalance eagerly", (*show).eager},
		{"cooperative", "Kafka clients rebalance cooperatively", (*show).cooperative},
		{"kip-848", "the daemon assigns the partitions (KIP-848)", (*show).consumerProtocol},
		{"static", "a static member restarts", (*show).static},
		{"commit-after", "commit after the work, then crash", (*show).commitAfter},
		{"commit-before", "commit before the work, then crash", (*show).commitBefore},
		{"replace", "a migration: Kafka clients replace old consumers", (*show).replace},
		{"migrate", "a migration: from ZooKeeper through Muster to Kafka", (*show).migrateToKafka},
		{"lost-response", "a producer's response is lost", (*show).lostResponse},
		{"transaction", "a crash inside a transaction", (*show).crashInTransaction},
		{"zombie", "a producer that seemed dead is fenced", (*show).zombie},
		{"share", "members share one partition (KIP-932)", (*show).shareGroup},
		{"daemon", "a daemon is killed", (*show).daemonDies},
	}
}

// announce says what a scene does, and where to watch it.
func (s *show) announce(g *group, action, watch string) {
	s.say("We do", "%s", action)
	s.say("Watch", "%s?group=%s\n%s", s.page, g.role.Group, watch)
}

// explain ends a scene. It prints the explanation only if it fits what happened.
func (s *show) explain(fits bool, expected, why, command string) error {
	if !fits {
		return errors.New("expected " + expected)
	}
	s.say("Why", "%s", why)
	s.say("Try", "muster %s --etcd-endpoints %s", command, s.etcd)
	return nil
}

// change performs act on a member, waits for the group to settle, and shows what moved.
func (s *show) change(ctx context.Context, g *group, act func(context.Context, string) error, name, did string) (tally, error) {
	if err := act(ctx, name); err != nil {
		return tally{}, err
	}
	if err := g.settle(ctx); err != nil {
		return tally{}, err
	}
	why, err := g.cause(ctx, name, did)
	if err != nil {
		return tally{}, err
	}
	return s.showOutcome(g, why), nil
}

func (s *show) showOutcome(g *group, headline string) tally {
	o := g.outcome()
	t := o.tally()
	s.say("We see", "%s.\n\n%s\n\n%d of %d partitions moved. %d paused, for up to %s.\nRecords handled twice: %d. Records skipped: %d.",
		headline, o.table(), t.moved, len(o), t.paused, brief(o.longestPause()), t.repeated, t.skipped)
	return t
}

func (s *show) join(ctx context.Context) error {
	if err := s.shop.ensure(ctx, nodeA, nodeB); err != nil {
		return err
	}
	s.announce(s.shop, "node-a and node-b share the partitions. We start node-c.", "A third member appears and gets its share.")
	t, err := s.change(ctx, s.shop, s.shop.start, nodeC, history.Joined)
	if err != nil {
		return err
	}
	return s.explain(t.paused == t.moved && t.repeated+t.skipped == 0, "a pause only of what moved, and each record once",
		"Every member sorts the partitions and the members, and takes its own slice. They all use the same rule, so they need no leader. "+
			"A partition that keeps its owner does not pause.", "groups describe shop")
}

func (s *show) leave(ctx context.Context) error {
	if err := s.shop.ensure(ctx, nodeA, nodeB, nodeC); err != nil {
		return err
	}
	s.announce(s.shop, "We ask node-b to stop, as a deployment would (SIGTERM).", "node-b disappears, and the newest move says why.")
	t, err := s.change(ctx, s.shop, s.shop.stop, nodeB, history.Left)
	if err != nil {
		return err
	}
	return s.explain(t.repeated+t.skipped == 0, "each record once",
		"Before it lets go, node-b finishes its record and commits: it stores how far it has read. "+
			"The next owner continues exactly there.", "groups history shop")
}

func (s *show) kill(ctx context.Context) error {
	if err := s.shop.ensure(ctx, nodeA, nodeC); err != nil {
		return err
	}
	s.announce(s.shop, "We kill node-c with kill -9. It cannot commit or say goodbye.", "The newest move says that node-c died.")
	// The daemon records what it saw after the takeover. Until then the history says less.
	died, noticed := history.DiedWatched, "The daemon watches the members on its host, so it frees their partitions at once. "+
		"On a host without a daemon, the group waits for a timeout. "
	if runtime.GOOS != "linux" {
		died, noticed = "died", "The group waits until node-c's session times out. On Linux, the daemon sees the death at once. "
	}
	t, err := s.change(ctx, s.shop, s.shop.kill, nodeC, died)
	if err != nil {
		return err
	}
	return s.explain(t.skipped == 0, "no skipped record",
		noticed+"Members commit once a second, so the next owner repeats what node-c did after its last commit.", "groups history shop")
}

func (s *show) slow(ctx context.Context) error {
	// The trend needs some seconds to turn, and the viewer some more to see it.
	const arriving, slow, fast, behind = ordersPerSecond / 2, 10, 50, 360
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g := s.group(role{Group: "slow", Topic: ordersTopic}, ordersPartitions)
	if err := g.ensure(ctx, nodeA, nodeB); err != nil {
		return err
	}
	s.announce(g, fmt.Sprintf("In the group \"slow\", node-a and node-b each get %d records a second. We slow node-a down to %d.", arriving, slow),
		"The lag counts the records still to do. It grows only in node-a's partitions. This takes a little while.")
	observer, began := g.observe(ctx), time.Now()
	await := func(least int64, trends ...groups.Trend) error {
		f, err := g.awaitTrend(ctx, observer, least, trends...)
		if err == nil {
			s.say("We see", "After %.0f s, the group is %s. Its lag is %d.", time.Since(began).Seconds(), f.Trend, *f.Lag)
		}
		return err
	}
	g.setSpeed(nodeA, slow)
	if err := await(behind, groups.TrendFallingBehind); err != nil {
		return err
	}
	s.say("We do", "We speed node-a up to %d records a second.", fast)
	g.setSpeed(nodeA, fast)
	if err := await(0, groups.TrendCatchingUp); err != nil {
		return err
	}
	if err := await(0, groups.TrendKeepingUp, groups.TrendCaughtUp); err != nil {
		return err
	}
	return s.explain(g.outcome().tally() == tally{}, "that nothing moves",
		"A slow member is still alive, so it keeps its partitions, and node-b cannot help. Only the lag shows the problem. "+
			"Its trend tells you whether to act or to wait.", "groups list --sort lag")
}

// kafkaJoin adds a third Kafka client to a new group of two.
func (s *show) kafkaJoin(ctx context.Context, r role, action, watch string) (tally, error) {
	r.Kafka, r.Topic = true, ordersTopic
	g := s.group(r, ordersPartitions)
	if err := g.ensure(ctx, nodeA, nodeB); err != nil {
		return tally{}, err
	}
	s.announce(g, fmt.Sprintf("%s Each needs %s to finish its work when it gives up partitions, as a real application might.", action, brief(wrapUp)), watch)
	if !r.ConsumerProtocol {
		return s.change(ctx, g, g.start, nodeC, history.Joined)
	}
	// The history knows such a member by the random id that it has chosen.
	if err := g.start(ctx, nodeC); err != nil {
		return tally{}, err
	}
	if err := g.settle(ctx); err != nil {
		return tally{}, err
	}
	return s.showOutcome(g, nodeC+" joined"), nil
}

func (s *show) eager(ctx context.Context) error {
	t, err := s.kafkaJoin(ctx, role{Group: "eager"},
		"Two ordinary Kafka clients (franz-go) form the group \"eager\". We start a third, so they must assign the partitions again. That is a rebalance.",
		"The newest move lists every partition. Its pauses are shorter than those below: the daemon cannot see a client finish its work.")
	if err != nil {
		return err
	}
	return s.explain(t.paused == ordersPartitions, "a pause of every partition",
		"In an eager rebalance, every member first gives up everything. Then they all wait for the slowest one. "+
			"Even a partition that returns to its owner pauses.", "groups history eager")
}

func (s *show) cooperative(ctx context.Context) error {
	t, err := s.kafkaJoin(ctx, role{Group: "cooperative", Cooperative: true},
		"Two Kafka clients with the cooperative-sticky assignor form the group \"cooperative\". We start a third.",
		"The newest move lists only the partitions that changed hands.")
	if err != nil {
		return err
	}
	return s.explain(t.paused == t.moved && t.paused < ordersPartitions, "a pause only of what moved",
		"Unlike eager members, cooperative ones keep reading and give up only what must move. "+
			"That takes a second round, so those partitions may wait longer. The others do not notice.", "groups history cooperative")
}

func (s *show) consumerProtocol(ctx context.Context) error {
	t, err := s.kafkaJoin(ctx, role{Group: "kip-848", ConsumerProtocol: true},
		"Two Kafka clients with the newest protocol (group.protocol=consumer) form the group \"kip-848\". We start a third.",
		"A third member appears. Each member has a random id that it has chosen itself.")
	if err != nil {
		return err
	}
	return s.explain(t.paused == t.moved && t.paused < ordersPartitions, "a pause only of what moved",
		"The daemon computes the assignment, and tells each member its part in the answer to a heartbeat. "+
			"A partition moves as soon as its owner has let go. There are no rounds, so nobody waits for the slowest member.", "groups describe kip-848")
}

func (s *show) static(ctx context.Context) error {
	g := s.group(role{Group: "static", Topic: ordersTopic, Kafka: true, Static: true}, ordersPartitions)
	if err := g.ensure(ctx, nodeA, nodeB); err != nil {
		return err
	}
	const away = 2 * time.Second
	s.announce(g, fmt.Sprintf("Two eager Kafka clients have fixed names (group.instance.id), which makes them static. "+
		"We stop node-b, and start it again after %.0f s.", away.Seconds()), "node-b keeps its partitions while it is offline.")
	before := g.outcome()
	if err := g.stop(ctx, nodeB); err != nil {
		return err
	}
	if !pause.Sleep(ctx, away) {
		return ctx.Err()
	}
	if err := g.start(ctx, nodeB); err != nil {
		return err
	}
	if err := g.settle(ctx); err != nil {
		return err
	}
	after := g.outcome()
	own := after.ownedBy(nodeB)
	rebalances := after[own[0]].generation - before[own[0]].generation
	t := s.showOutcome(g, fmt.Sprintf("node-b is back. Rebalances: %d", rebalances))
	return s.explain(rebalances == 0 && t.moved == 0 && t.paused == len(own), "no rebalance, and a pause only of node-b's partitions",
		"The daemon keeps a static member's partitions for it until its session times out. A restart disturbs nobody else. "+
			"In return, nobody reads those partitions meanwhile.", "groups describe static")
}

// crash kills a member in the middle of its second batch, and lets another finish the topic.
func (s *show) crash(ctx context.Context, r role, when string) (tally, error) {
	const records, crashAt = 3 * batchRecords, batchRecords + 3
	r.Topic, r.HangAt = r.Group, crashAt
	if err := s.createTopic(ctx, r.Topic, 1, brokerID); err != nil {
		return tally{}, err
	}
	s.produce(ctx, r.Topic, 1, records)
	g := s.group(r, 1)
	s.announce(g, fmt.Sprintf("node-a works through records 0 to %d in batches of %d, and commits each batch %s the work. "+
		"We kill it when it reaches record %d, and start node-b.", records-1, batchRecords, when, crashAt),
		"The lag ends at 0. It cannot tell you what was repeated or skipped.")
	if err := g.start(ctx, nodeA); err != nil {
		return tally{}, err
	}
	if err := g.awaitRecord(ctx, crashAt-1); err != nil {
		return tally{}, err
	}
	committed, err := g.committed(ctx)
	if err != nil {
		return tally{}, err
	}
	first := g.outcome()[0]
	if err := g.kill(ctx, nodeA); err != nil {
		return tally{}, err
	}
	g.role.HangAt = 0
	if err := g.start(ctx, nodeB); err != nil {
		return tally{}, err
	}
	if err := g.awaitRecord(ctx, records-1); err != nil {
		return tally{}, err
	}
	o := g.outcome()
	s.say("We see", "node-a had committed \"continue at %s\" when it died.\n\n%s\n%s\n\nHandled twice: %s. Skipped: %s.",
		committed, first.strip(), o[0].strip(), list(o[0].repeated), list(o[0].skipped))
	return o.tally(), nil
}

func (s *show) commitAfter(ctx context.Context) error {
	t, err := s.crash(ctx, role{Group: "commit-after", CommitAfter: true}, "after")
	if err != nil {
		return err
	}
	return s.explain(t.repeated > 0 && t.skipped == 0, "repeated records, and no skipped one",
		"node-b knows only the commit, so it repeats the work that came after it. This is \"at least once\", and Muster's default: "+
			"nothing is lost, but your work must be safe to do twice.", "offsets show commit-after")
}

func (s *show) commitBefore(ctx context.Context) error {
	t, err := s.crash(ctx, role{Group: "commit-before", CommitBefore: true}, "before")
	if err != nil {
		return err
	}
	return s.explain(t.skipped > 0 && t.repeated == 0, "skipped records, and no repeated one",
		"The commit promised work that node-a never did, and node-b believes it. This is \"at most once\": "+
			"nothing happens twice, but a crash loses records without a trace.", "offsets show commit-before")
}
