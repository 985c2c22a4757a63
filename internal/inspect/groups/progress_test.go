package groups

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// flow is a partition with a producer and a consumer, in whole seconds.
type flow struct {
	produce, consume int64 // records in a second
	commitEvery      int
	unowned          bool
	phase            int    // of its commits
	member           string // "a" if empty
	uncommitted      bool   // it has no offset before its first commit that moves
	unsubscribed     bool
	standing         Standing
	topic            string // "t" if empty
	start            int64  // of its log
	down             bool   // its broker does not answer
	// From second heldAt on, it waits for transactions that each last heldFor.
	heldAt, heldFor int
	pending         bool // they hold its offset, not its log

	end, read, committed int64
}

// flows is a group with a partition for each flow, as a observerState would judge it.
type flows struct {
	list      []*flow
	pollEvery int
	second    int
	progress  progress
	troubles  troubles
	symptoms  []symptom
	facts     *Facts
	move      *GroupMove
	resetAt   time.Time
}

func newFlows(pollEvery int, list ...*flow) *flows {
	g := &flows{list: list, pollEvery: pollEvery, symptoms: symptoms()}
	g.poll()
	return g
}

func (g *flows) now() time.Time { return time.Unix(1e9+int64(g.second), 0) }

func (g *flows) run(seconds int, each ...func()) *Facts {
	for range seconds {
		g.second++
		for _, f := range g.list {
			f.end += f.produce
			if f.read = min(f.read+f.consume, f.end); (g.second+f.phase)%max(f.commitEvery, 1) == 0 {
				f.committed, f.uncommitted = f.read, f.uncommitted && f.read == 0
			}
		}
		if g.second%g.pollEvery == 0 {
			g.poll()
			for _, f := range each {
				f()
			}
		}
	}
	return g.facts
}

func (g *flows) poll() {
	d := &Description{Group: "g", State: StateEmpty, LastMove: g.move, resetAt: g.resetAt}
	for i, f := range g.list {
		if f.uncommitted && f.unowned {
			continue
		}
		r := Row{Topic: cmp.Or(f.topic, "t"), Partition: int32(i), Offset: new(f.committed), LogEnd: new(f.end), Lag: new(f.end - f.committed)}
		if id := cmp.Or(f.member, "a"); !f.unowned {
			r.Owner, r.Member, d.State, d.Members = new(id+"-0"), &id, StateStable, []Member{{ID: id}}
		}
		if f.uncommitted {
			r.Offset, r.Lag = nil, nil
		}
		if f.down {
			r.LogEnd, r.Lag, r.endUnknown = nil, nil, true
		}
		r.Unsubscribed, r.expired = f.unsubscribed, f.start > 0 && f.start == f.end
		r.Standing = f.standing
		g.hold(&r, f)
		d.Partitions = append(d.Partitions, r)
	}
	g.facts = d.Facts()
	g.progress.update(g.now(), g.facts, true, nil)
	g.facts.Troubles = g.troubles.step(g.now(), g.facts, g.symptoms)
}

func (g *flows) expect(t *testing.T, seconds int, want string) {
	t.Helper()
	f := g.run(seconds)
	got := string(f.Trend)
	for _, trouble := range f.Troubles {
		got += " " + string(trouble.Kind)
	}
	if got != want {
		t.Fatalf("second %d, lag %v: %q, want %q", g.second, f.Topics, got, want)
	}
}

func TestTrendsFollowAConsumerThatSlowsDownAndRecovers(t *testing.T) {
	f := &flow{produce: 100, consume: 1000, commitEvery: 5}
	g := newFlows(1, f)
	g.expect(t, 20, "caught up")
	g.expect(t, 4, "keeping up")
	f.consume = 40
	g.expect(t, 16, "falling behind")
	g.expect(t, 70, "falling behind falling_behind")
	f.consume = 100
	g.expect(t, 30, "keeping up")
	f.consume = 200
	g.expect(t, 15, "catching up")
	g.expect(t, 100, "caught up")
}

func TestCommitsOfTheLastRecordAreNoStall(t *testing.T) {
	stalled := func(g *flows, seconds int) bool { return len(g.run(seconds).Troubles) > 0 }
	oneBehind := func(end int64) *flow { return &flow{end: end, read: end - 1, committed: end - 1} }

	f := oneBehind(10)
	g := newFlows(1, f, oneBehind(1), &flow{})
	if stalled(g, 600) {
		t.Errorf("a quiet topic: %+v", g.facts.Troubles)
	}
	if f.end++; !stalled(g, 100) {
		t.Error("a record that it does not read is no stall")
	}

	f = oneBehind(10)
	g = newFlows(1, f, &flow{end: 5, read: 5, committed: 5})
	if !stalled(g, 100) {
		t.Error("a client that commits the end of another partition does not stall on the last record")
	}
	f.produce, f.consume = 3, 3 // that other offset is from a reset
	g.run(3)
	if f.produce, f.consume = 0, 0; stalled(g, 600) {
		t.Errorf("after three commits of the last record: %+v", g.facts.Troubles)
	}

	f = &flow{produce: 1, consume: 1}
	g = newFlows(1, f)
	g.run(5)
	f.produce, f.consume, f.end = 0, 0, f.end+1
	if !stalled(g, 100) {
		t.Error("a client that has committed the end does not stall on the last record")
	}
}

func TestABacklogIsCaughtUpFromTheSecondCommit(t *testing.T) {
	g := newFlows(1, &flow{consume: 1000, end: 1e9})
	g.expect(t, 0, "")
	g.expect(t, 1, "catching up")
	g.expect(t, 600, "catching up")
}

func TestAShortPauseIsNotFallingBehind(t *testing.T) {
	f := &flow{produce: 100, consume: 100, end: 30}
	g := newFlows(1, f)
	g.expect(t, 10, "keeping up")
	f.consume = 10
	g.expect(t, 2, "keeping up")
}

func TestAStallNeeds30Seconds(t *testing.T) {
	f := &flow{produce: 100_000, consume: 100_000}
	g := newFlows(1, f, &flow{})
	g.expect(t, 100, "caught up")
	f.consume = 0
	g.expect(t, 10, "keeping up")
	g.expect(t, 1, "standing still")
	g.expect(t, 19, "standing still")
	g.expect(t, 1, "standing still stalled")
	want := Trouble{TroubleStalled, "is stalled", "no commit from a for t:0; lag 3,100,000", g.now().Add(-30 * time.Second), nil}
	if got := g.facts; got.Troubles[0] != want || len(got.Stalls) != 1 || !got.LastCommit.Equal(g.now().Add(-31*time.Second)) {
		t.Errorf("%+v", got)
	}
	f.consume = 1e7
	g.expect(t, 1, "caught up")
}

func TestAStallNeedsTwiceTheUsualInterval(t *testing.T) {
	f := &flow{produce: 10, consume: 10, commitEvery: 60}
	g := newFlows(1, f)
	g.run(60)
	g.run(600, func() {
		if len(g.facts.Troubles) > 0 || g.facts.Trend == TrendStandingStill {
			t.Fatalf("second %d: %+v", g.second, g.facts)
		}
	})
	f.consume = 0
	g.expect(t, 115, "keeping up")
	g.expect(t, 5, "standing still stalled")
}

func TestQuietTimeNeitherCausesNorHidesAStall(t *testing.T) {
	f := &flow{consume: 10, commitEvery: 5}
	g := newFlows(1, f)
	for range 10 {
		g.run(3600)
		f.end++
		g.run(5, func() {
			if len(g.facts.Troubles) > 0 {
				t.Fatalf("%+v", g.facts)
			}
		})
	}
	f.consume, f.end = 0, f.end+1
	g.expect(t, 90, "keeping up") // commits an hour apart do not rule out an interval of a minute
	g.expect(t, 1, "standing still stalled")
}

func TestOnlyOwnedTimeCountsForAStall(t *testing.T) {
	f := &flow{end: 100, unowned: true}
	g := newFlows(1, f)
	g.expect(t, 3600, "standing still") // it has never had members
	for range 10 {                      // a crash loop
		f.unowned = false
		g.expect(t, 9, "standing still")
		f.unowned = true
		g.expect(t, 5, "standing still")
	}
	f.unowned = false
	g.expect(t, 10, "standing still")
	g.expect(t, 1, "standing still stalled")
	f.unowned = true
	g.expect(t, 31, "standing still no_members")
	g.expect(t, int(abandonedAfter.Seconds()), "standing still")
}

func TestOneStalledPartitionAmongMovingOnes(t *testing.T) {
	g := newFlows(3, &flow{produce: 1000, consume: 1000}, &flow{end: 1})
	g.expect(t, 33, "keeping up stalled")
	if s := g.facts.Stalls; len(s) != 1 || s[0].Partition != 1 || s[0].Lag != 1 {
		t.Errorf("%+v", s)
	}
}

func TestAConsumerThatKeepsUpNeverNeedsHelp(t *testing.T) {
	t.Parallel()
	seed := soak.Seed(t)
	for run := range soak.Choose(100, 300) {
		r := rand.New(rand.NewPCG(uint64(seed), uint64(run)))
		var list []*flow
		every := 1 + r.IntN(60)
		for i := range 1 + r.IntN(4) {
			list = append(list, &flow{consume: 1e6, commitEvery: every, phase: r.IntN(every), member: fmt.Sprint(i), uncommitted: r.IntN(2) == 0})
		}
		g := newFlows(1+r.IntN(6), list...)
		g.run(1000, func() {
			if len(g.facts.Troubles) > 0 || g.facts.Trend == TrendStandingStill {
				t.Fatalf("run %d, second %d: %+v", run, g.second, g.facts)
			}
			list[r.IntN(len(list))].produce = r.Int64N(1000) * r.Int64N(2)
		})
	}
}

// calm runs the flows, which must have no trouble at any time.
func (g *flows) calm(t *testing.T, seconds int) {
	t.Helper()
	g.run(seconds, func() {
		if len(g.facts.Troubles) > 0 {
			t.Fatalf("second %d: %+v", g.second, g.facts)
		}
	})
}

func TestCommitsOfRebalancesAreNoInterval(t *testing.T) {
	f := &flow{produce: 10, consume: 10}
	g := newFlows(1, f)
	for revision := range int64(20) {
		g.move = &GroupMove{Revision: revision + 1, Time: g.now()}
		f.commitEvery, f.phase = 60, 59-g.second%60 // at once, and then once a minute
		g.calm(t, 3)
	}
	g.calm(t, 600)
}

func TestAPartitionWithoutACommit(t *testing.T) {
	f := &flow{end: 700, uncommitted: true}
	g := newFlows(1, f, &flow{})
	if g.calm(t, 3600); g.facts.NeverCommitted != 1 {
		t.Errorf("%+v", g.facts)
	}
	f.produce = 5
	g.expect(t, 90, "caught up")
	g.expect(t, 1, " stalled")
	if s := g.facts.Stalls[0]; s.Offset != 700 || s.Lag != 455 || g.facts.Troubles[0].Why != "a never committed t:0; lag 455 or more" {
		t.Errorf("%+v", g.facts)
	}
	look := g.facts.Description.Facts()
	if look.Adopt(g.facts); len(look.Troubles) != 1 || look.Trend != "" {
		t.Errorf("a tool has %+v", look)
	}
	f.consume = 1e6
	g.expect(t, 1, "caught up")
}

// wantUnknown requires that the status has one sentence about what it cannot tell, with that text.
func (g *flows) wantUnknown(t *testing.T, text string) {
	t.Helper()
	got := (&Observation{At: g.now(), Groups: []*Facts{g.facts}}).Status().Unknown
	if len(got) != 1 || !strings.Contains(got[0], text) {
		t.Errorf("unknown: %q, want %q", got, text)
	}
}

// needy runs the flows, which must have one trouble at all times, for a tool too.
func (g *flows) needy(t *testing.T, seconds int) {
	t.Helper()
	g.run(seconds, func() {
		look := g.facts.Description.Facts()
		if look.Adopt(g.facts); len(g.facts.Troubles) != 1 || len(look.Troubles) != 1 {
			t.Fatalf("second %d: %+v; a tool has %+v", g.second, g.facts.Troubles, look.Troubles)
		}
	})
}

func TestACrashLoopIsReportedWithoutABreak(t *testing.T) {
	for _, uncommitted := range []bool{false, true} {
		for _, away := range []int{10, 300} {
			t.Run(fmt.Sprint(uncommitted, away), func(t *testing.T) {
				f := &flow{produce: 1, uncommitted: uncommitted}
				g := newFlows(1, f)
				for round := range 10 {
					for i, seconds := range []int{40, away} {
						f.unowned, f.member = i == 1, fmt.Sprint("m", round)
						if round < 3 {
							g.run(seconds)
						} else {
							g.needy(t, seconds)
						}
					}
				}
				f.unowned, f.consume = false, 1e6
				g.calm(t, 100)
			})
		}
	}
}

// A client leaves its group when it has hung for max.poll.interval.ms.
func TestAMemberHangsBeforeItsFirstCommitAndLeaves(t *testing.T) {
	f := &flow{produce: 1, uncommitted: true}
	g := newFlows(1, f)
	g.expect(t, 300, " stalled")
	f.unowned = true
	g.needy(t, 3600)
	g.expect(t, 1, " no_members")

	f.unowned, f.produce = false, 0 // the next member may have started at the end
	g.run(30)
	g.calm(t, 600)
	f.unowned = true
	g.calm(t, 600)
}

func TestAShortLookWithoutACommit(t *testing.T) {
	f := &flow{produce: 1, uncommitted: true}
	g := newFlows(1, f)
	for range 5 {
		f.unowned = false
		g.calm(t, 60)
		f.unowned = true
		g.calm(t, 60)
		g.wantUnknown(t, "left without a commit")
		g.calm(t, 3600)
	}
}

// librdkafka commits nothing when it skips records that retention has deleted.
func TestDeletedRecordsAreNothingToRead(t *testing.T) {
	f := &flow{start: 10, end: 10}
	g := newFlows(1, f)
	g.calm(t, 600)
	g.wantUnknown(t, "deleted")
	f.unowned = true
	g.calm(t, 600)
	f.unowned, f.end = false, 11
	g.calm(t, 90)
	g.expect(t, 1, "standing still stalled")
}

func TestAJobStopsCommittingSomePartitions(t *testing.T) {
	for _, topic := range []string{"t", "u"} {
		other := &flow{topic: topic, produce: 10, consume: 1e6, commitEvery: 5, unowned: true}
		first := &flow{produce: 10, consume: 10, commitEvery: 5, unowned: true}
		g := newFlows(1, first, other)
		g.calm(t, 60)
		other.consume = 0
		if topic == "t" { // one of its tasks has died
			g.expect(t, 200, "falling behind falling_behind")
			if why := g.facts.Troubles[0].Why; why != "nobody commits t:1; lag 2,000" {
				t.Error(why)
			}
			continue
		}
		g.calm(t, 600)
		g.wantUnknown(t, "some of its topics")
		first.consume = 0
		g.expect(t, 45, "standing still no_members")
	}
}

func TestAJobWithoutMembership(t *testing.T) {
	for every, silence := range map[int]int{5: 40, 60: 150, 300: 630} {
		f := &flow{produce: 10, consume: 10, commitEvery: every, unowned: true, uncommitted: true}
		g := newFlows(1, f)
		g.run(2 * every) // an interval above a minute is unknown before the second commit
		g.calm(t, 10*every)
		f.consume = 0
		g.calm(t, silence-5)
		g.expect(t, 10, "standing still no_members")
	}
}

func TestOneCommitIsAJobUnlessAResetExplainsIt(t *testing.T) {
	for reset, want := range map[bool]string{true: "standing still", false: "standing still no_members"} {
		f := &flow{end: 100, unowned: true}
		g := newFlows(1, f)
		g.run(600)
		if f.read = 50; reset {
			g.resetAt = g.now()
		}
		g.expect(t, 125, want)
	}
}

func TestATopicThatIsNoLongerRead(t *testing.T) {
	read, old := &flow{produce: 10, consume: 10, commitEvery: 5}, &flow{produce: 1000, unowned: true, unsubscribed: true}
	g := newFlows(1, read, old)
	g.calm(t, 600)
	g.expect(t, 4, "keeping up")
	if *g.facts.Lag != 40 {
		t.Errorf("lag %d, want 40", *g.facts.Lag)
	}
	read.produce = 0
	g.run(5)
	read.unowned, old.unsubscribed = true, false // the last member has left
	g.calm(t, 600)
	read.produce, read.consume = 1, 0
	g.expect(t, 45, "standing still no_members")
}

func TestTheTrendOutlastsADeadBroker(t *testing.T) {
	away := &flow{produce: 100, consume: 100}
	g := newFlows(1, &flow{produce: 100, consume: 40}, away)
	g.expect(t, 100, "falling behind falling_behind")
	away.down, away.produce = true, 0
	g.expect(t, 5, "falling behind falling_behind")
	g.expect(t, 60, "falling behind unknown falling_behind")
	away.down = false
	g.expect(t, 1, "falling behind falling_behind")
}

func TestTheTopicTellsTheTimeOfACommit(t *testing.T) {
	now, at := time.Unix(1e9, 0), time.Unix(1e9-500, 0)
	f := (&Description{Partitions: []Row{{Topic: "t", Offset: new(int64(7)), Lag: new(int64(1))}}}).Facts()
	var inTopic, inRegistry progress
	a, b := *f, *f
	inTopic.update(now, &a, true, map[registry.TopicPartition]groupapi.Offset{{Topic: "t"}: {Offset: 7, At: &at}})
	inTopic.update(now, &a, true, map[registry.TopicPartition]groupapi.Offset{{Topic: "t"}: {Offset: 7, At: &now}}) // the same offset again
	inRegistry.update(now, &b, true, nil)
	if !a.LastCommit.Equal(at) || b.LastCommit != nil || !b.Observed.Equal(now) {
		t.Errorf("%+v, %+v", a.Progress, b.Progress)
	}
}

func TestTroublesOfADescription(t *testing.T) {
	members := []Member{{ID: "a"}}
	row := func(s Standing) []Row { return []Row{{Topic: "t", Standing: s, Why: new("because")}} }
	for _, c := range []struct {
		d     Description
		after time.Duration
		want  string
	}{
		{Description{State: StateUnknown, Classic: &Classic{Error: new("down")}}, 10, "cannot be described by its coordinator: down"},
		{Description{Members: members, TopicError: new("down"), Partitions: []Row{{OffsetUnknown: true}}}, 10, "cannot be described by its coordinator: down"},
		{Description{Members: members, Partitions: []Row{{Topic: "t", Offset: new(int64(1)), endUnknown: true}}}, 10, "reads from a daemon that does not answer: the end of t:0 is unknown"},
		{Description{State: StateShared, Partitions: row(StandingShared)}, 10, "has partitions with several owners: t:0: because"},
		{Description{State: StateRefused, Refusal: new("because")}, 0, "cannot assign its partitions: because"},
		{Description{State: StateOwnerless, Partitions: row(StandingOwnerless)}, 10, "has partitions without an owner: t:0: because"},
		{Description{State: StateMoving, Partitions: row(StandingMoving)}, 30, "is stuck in a rebalance: t:0: because"},
		{Description{State: StateMoving, Consumer: &Consumer{Rebalance: new("waiting")}}, 30, "is stuck in a rebalance: waiting"},
		{Description{Partitions: []Row{{Topic: "t", Lag: new(int64(-1))}}}, 10, "has an offset past the end of the log: t:0: the log has lost records, or the offset is from another log"},
		{Description{Waiting: []string{"topic odrers does not exist"}}, 0, "waits for a topic that does not exist: topic odrers does not exist"},
	} {
		var seen troubles
		start, grace := time.Unix(1e9, 0), c.after*time.Second
		step := func(d *Description, after time.Duration) []Trouble {
			return seen.step(start.Add(after), d.Facts(), symptoms())
		}
		step(&c.d, -time.Hour)
		step(&Description{}, -time.Second) // it has passed, so the wait starts again
		if step(&c.d, 0); grace > 0 && len(step(&c.d, grace-1)) > 0 {
			t.Errorf("%s: too early", c.want)
		}
		if got := step(&c.d, grace); len(got) != 1 || got[0].What+": "+got[0].Why != c.want || !got[0].Since.Equal(start) {
			t.Errorf("%+v, want %s", got, c.want)
		}
	}
}

func TestClaimsThatAreTakenBackLeaveAPartitionOwnerless(t *testing.T) {
	var seen troubles
	var got []Trouble
	for second := range int64(11) {
		d := Description{State: StateOwnerless, Members: []Member{{ID: "a"}}, Partitions: []Row{{Topic: "t", Standing: StandingOwnerless}}}
		if second%2 == 1 {
			d.State, d.Partitions = StateStable, nil
		}
		got = seen.step(time.Unix(1e9+second, 0), d.Facts(), symptoms())
	}
	if len(got) != 1 || got[0].Kind != TroubleOwnerless {
		t.Errorf("troubles: %+v", got)
	}
}

func TestWorstFirst(t *testing.T) {
	var want []*Facts
	add := func(members int, lag int64, trend Trend, troubles ...Trouble) {
		want = append(want, &Facts{Group: fmt.Sprint(99 - len(want)), Members: members, Lag: &lag, Progress: Progress{Trend: trend}, Troubles: troubles})
	}
	add(1, 5, TrendStandingStill, Trouble{Kind: TroubleStalled})
	add(1, 900, TrendKeepingUp, Trouble{Kind: TroubleMissingTopic})
	add(1, 1, TrendStandingStill)
	add(1, 900, TrendFallingBehind)
	add(1, 1e6, TrendCatchingUp)
	add(1, 1e3, TrendCatchingUp)
	add(1, 0, TrendCaughtUp)
	add(0, 1e9, TrendStandingStill)
	got := slices.Clone(want)
	slices.Reverse(got)
	if worstFirst(got, symptoms()); !slices.Equal(got, want) {
		for _, f := range got {
			t.Error(f.Group, f.Trend)
		}
	}
}

// The Observer has seen a stall. By the time of a tool's look, the members read another topic.
func TestAdoptDropsAStallInATopicThatIsNoLongerRead(t *testing.T) {
	observed := newFlows(1, &flow{produce: 1}).run(120)
	if len(observed.Stalls) != 1 {
		t.Fatalf("want a stall: %+v", observed)
	}
	for _, other := range []*flow{{topic: "u", uncommitted: true}, {topic: "u", end: 5}} {
		look := newFlows(1, &flow{end: 120, unowned: true, unsubscribed: true}, other).facts.Description.Facts()
		look.Adopt(observed)
		if len(look.Stalls)+len(look.Troubles) > 0 {
			t.Errorf("stalls %+v, troubles %+v", look.Stalls, look.Troubles)
		}
	}
}

func TestReportNamesTheStallThatBlocksAMove(t *testing.T) {
	var f Facts
	f.Troubles = []Trouble{{Kind: TroubleStalled}}
	f.Stalls = []Stall{{Topic: "t"}, {Topic: "t", Partition: 3}}
	f.Description = &Description{Partitions: []Row{{Topic: "t"}, {Topic: "t", Partition: 3, Standing: StandingMoving}}}
	if got := f.Reports()[0].Stall.Partition; got != 3 {
		t.Errorf("the report names partition %d, want 3", got)
	}
}

func TestSeveralStallsOfOneMemberPointToItsLog(t *testing.T) {
	for second, want := range map[string]bool{"a": true, "b": false} {
		var f Facts
		f.Stalls = []Stall{{Topic: "t", Member: "a"}, {Topic: "t", Partition: 3, Member: second}}
		if _, why := findStalled(&f); strings.Contains(why, "the handler is slow") != want {
			t.Errorf("members a and %s: %s", second, why)
		}
	}
}

func TestLagOfPausedAndReservedPartitionsIsNoTrouble(t *testing.T) {
	for _, standing := range []Standing{StandingPaused, StandingReserved} {
		g := newFlows(1, &flow{produce: 10, consume: 100}, &flow{produce: 100, unowned: true, standing: standing})
		g.expect(t, 300, "keeping up")
		alone := newFlows(1, &flow{produce: 100, unowned: true, standing: standing})
		alone.expect(t, 300, "")
	}
}

func TestPauseEndsAStall(t *testing.T) {
	f := &flow{produce: 10}
	g := newFlows(1, f, &flow{})
	g.expect(t, 120, "standing still stalled")
	f.unowned, f.standing = true, StandingPaused
	if facts := g.run(1); len(facts.Troubles) > 0 || facts.doubt() != noDoubt {
		t.Errorf("paused: %+v, doubt %d", facts.Troubles, facts.doubt())
	}
	f.unowned, f.standing = false, StandingRight
	if facts := g.run(10); len(facts.Troubles) > 0 {
		t.Errorf("resumed: %+v", facts.Troubles)
	}
}
