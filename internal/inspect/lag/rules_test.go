package lag

import (
	"cmp"
	"fmt"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/problem"
	"github.com/muster-io/muster/registry"
)

// These tests follow the rules of the package comment.

// A flow is a partition with a producer and a consumer. Its rates are records in a second.
type flow struct {
	Partition        // without offset, end and lag
	produce, consume int64
	commitEvery      int // seconds; 0 means 1
	neverCommitted   bool

	end, read, committed int64
}

// owned returns a flow of topic "t" that belongs to a member.
func owned(member string, produce, consume int64) *flow {
	return &flow{Partition: Partition{Owned: true, Member: member}, produce: produce, consume: consume}
}

// A group gives its Judge a sample each second.
type group struct {
	t      *testing.T
	judge  Judge
	flows  []*flow
	share  bool
	second int
}

func newGroup(t *testing.T, flows ...*flow) *group {
	for i, f := range flows {
		f.ID = registry.Partition{Topic: cmp.Or(f.ID.Topic, "t"), Number: int32(i)}
	}
	g := &group{t: t, flows: flows}
	g.judge.Step(g.now(), g.sample())
	return g
}

func (g *group) now() time.Time { return time.Unix(1e9+int64(g.second), 0) }

func (g *group) sample() *Sample {
	s := &Sample{Share: g.share, Lag: new(int64)}
	for _, f := range g.flows {
		r := f.Partition
		r.End = new(f.end)
		switch {
		case f.neverCommitted && !f.Owned:
			continue
		case f.neverCommitted:
			r.Uncommitted = true
		default:
			r.Offset, r.Lag = new(f.committed), new(f.end-f.committed)
		}
		if r.Lag != nil && !r.Unsubscribed {
			*s.Lag += *r.Lag
		}
		s.HasMembers = s.HasMembers || f.Owned
		s.Partitions = append(s.Partitions, r)
	}
	s.Empty = !s.HasMembers
	return s
}

// run lets some seconds pass, and returns the last Verdict.
func (g *group) run(seconds int) Verdict {
	for range seconds {
		g.second++
		for _, f := range g.flows {
			f.end += f.produce
			f.read = min(f.read+f.consume, f.end)
			if g.second%max(f.commitEvery, 1) == 0 {
				f.committed = f.read
			}
		}
		g.judge.Step(g.now(), g.sample())
	}
	return g.judge.Verdict(g.sample())
}

// never requires that no Verdict of the next seconds is bad.
func (g *group) never(seconds int, bad func(Verdict) bool) {
	g.t.Helper()
	for range seconds {
		if v := g.run(1); bad(v) {
			g.t.Fatalf("second %d: %+v", g.second, v)
		}
	}
}

// first requires that a Verdict is bad after exactly so many seconds, and returns it.
func (g *group) first(seconds int, bad func(Verdict) bool) Verdict {
	g.t.Helper()
	g.never(seconds-1, bad)
	v := g.run(1)
	if !bad(v) {
		g.t.Fatalf("second %d: only %+v", g.second, v)
	}
	return v
}

func (g *group) wantTrend(seconds int, want Trend) {
	g.t.Helper()
	if got := g.run(seconds).Trend; got != want {
		g.t.Fatalf("second %d: the trend is %q, want %q", g.second, got, want)
	}
}

func stalled(v Verdict) bool        { return len(v.Stalls) > 0 }
func fallingForGood(v Verdict) bool { return !v.FallingSince.IsZero() }

// prompt returns a flow with one record of lag, whose owner has stated that it commits each second.
func prompt() *flow {
	f := owned("a", 0, 0)
	f.Interval, f.end = time.Second, 10
	return f
}

func TestRule1ACommitChangesAnOffset(t *testing.T) {
	f := owned("a", 1, 0)
	g := newGroup(t, f)
	if v := g.run(5); !v.LastCommit.IsZero() {
		t.Errorf("commits of the same offset count at %v", v.LastCommit)
	}
	f.consume = 1
	if v := g.run(1); !v.LastCommit.Equal(g.now()) {
		t.Errorf("the last commit is at %v", v.LastCommit)
	}

	f = owned("a", 1, 0)
	g = newGroup(t, f)
	g.share = true
	f.Finished, f.CommittedAt = 1, g.now()
	if v := g.run(1); !v.LastCommit.Equal(f.CommittedAt) {
		t.Errorf("after a finished record, the last commit is at %v", v.LastCommit)
	}
}

func TestRule2LagIsWhatTheOwnerCouldCommit(t *testing.T) {
	for name, set := range map[string]func(*flow){
		"deleted":                  func(f *flow) { f.Expired = true },
		"withheld":                 func(f *flow) { f.Withheld = true },
		"before the first owner":   func(f *flow) { f.neverCommitted = true },
		"owner that never commits": func(f *flow) { f.neverCommitted, f.Commitless, f.produce = true, true, 1 },
	} {
		t.Run(name, func(t *testing.T) {
			f := prompt()
			set(f)
			newGroup(t, f).never(600, stalled)
		})
	}
	f := prompt()
	f.neverCommitted, f.produce = true, 1
	if s := newGroup(t, f).first(31, stalled).Stalls[0]; !s.NeverCommitted || s.Offset != 10 || s.Lag != 31 {
		t.Errorf("without an offset, the stall is %+v", s)
	}
}

func TestRule2TheGapOfAReplacedLogIsNoLag(t *testing.T) {
	f := prompt()
	f.neverCommitted = true
	g := newGroup(t, f)
	f.end, f.GapEnd = 2e9, 2e9
	g.never(600, stalled)
	f.end += 5
	if v := g.run(600); !stalled(v) || v.Stalls[0].Lag != 5 {
		t.Errorf("with five records after the gap, the stalls are %+v", v.Stalls)
	}
}

func TestRule3ALagOfOneMayBeTheLastRecord(t *testing.T) {
	f, other := prompt(), prompt()
	f.read, f.committed = 9, 9
	other.read, other.committed = 9, 9
	g := newGroup(t, f, other)
	g.never(600, stalled)
	other.consume = 1 // it commits the next offset
	g.first(31, stalled)
}

func TestRule4AStallCountsOnlyOwnedTimeAcrossOwners(t *testing.T) {
	f := prompt()
	g := newGroup(t, f)
	g.never(20, stalled)
	f.Owned = false
	g.never(600, stalled)
	f.Owned, f.Member = true, "b"
	if s := g.first(11, stalled).Stalls[0]; s.Member != "b" || s.Lag != 10 {
		t.Errorf("the stall is %+v", s)
	}
	f.Owned, f.Paused = false, true
	g.run(1)
	f.Owned, f.Paused = true, false
	g.first(31, stalled)
	f.read = 5
	g.never(30, stalled)
}

func TestRule5PatienceFollowsTheOwner(t *testing.T) {
	for want, set := range map[int]func(*flow){
		30:  func(*flow) {},
		60:  func(f *flow) { f.Interval = 40 * time.Second },
		90:  func(f *flow) { f.Interval = 0 },
		100: func(f *flow) { f.Lock = 50 * time.Second },
	} {
		f := prompt()
		set(f)
		newGroup(t, f).first(want, stalled)
	}

	shown := owned("a", 10, 10) // it shows an interval of a second
	g := newGroup(t, shown)
	g.run(10)
	shown.consume = 0
	g.first(31, stalled)

	slow := owned("a", 10, 10)
	slow.commitEvery = 80
	g = newGroup(t, slow)
	g.never(400, stalled)
	slow.consume = 0
	g.first(1+2*79, stalled)
}

func TestRule5AWaitForABatchIsNoStall(t *testing.T) {
	f := owned("a", 1, 1000)
	f.Interval, f.BatchWait = time.Second, 10*time.Minute
	f.commitEvery = 601
	g := newGroup(t, f)
	g.never(3*601, func(v Verdict) bool { return stalled(v) || v.Trend == StandingStill || fallingForGood(v) })

	hung := owned("a", 1, 0)
	hung.Interval, hung.BatchWait = time.Second, 10*time.Minute
	hung.end = 10
	newGroup(t, hung).first(600+30, stalled)
}

// inTurns returns a group whose member works on one batch of each partition in turn, and the function that lets
// it do so for some batches. No Verdict may have a stall meanwhile.
func inTurns(t *testing.T, partitions, batchSeconds int) (*group, func(batches int)) {
	var flows []*flow
	for range partitions {
		f := owned("a", 0, 0)
		f.Interval, f.Batches, f.end = time.Second, true, 1000
		flows = append(flows, f)
	}
	g, turn := newGroup(t, flows...), 0
	return g, func(batches int) {
		for range batches {
			g.never(batchSeconds, stalled)
			flows[turn%partitions].read++
			turn++
		}
	}
}

func TestRule5AWaitForItsTurnIsNoStall(t *testing.T) {
	g, work := inTurns(t, 20, 6)
	work(15)
	if v := g.run(31); len(v.Stalls) == 0 {
		t.Errorf("a command that hangs is not found: %+v", v)
	}
	_, work = inTurns(t, 20, 6)
	work(100)

	g, _ = inTurns(t, 2, 0)
	g.flows[0].consume = 1
	if v := g.first(30, stalled); len(v.Stalls) != 1 || v.Stalls[0].Partition != 1 {
		t.Errorf("the stalls are %+v, want the partition that is passed over", v.Stalls)
	}
}

func TestRule5AWaitForItsStreamIsNoStall(t *testing.T) {
	oneStream := func(partitions, seconds int) (*group, func(int)) {
		g, work := inTurns(t, partitions, seconds)
		for _, f := range g.flows {
			f.Batches, f.Stream = false, "a-0"
		}
		return g, work
	}
	g, work := oneStream(100, 1)
	work(250)
	if v := g.run(31); len(v.Stalls) != 0 {
		t.Errorf("the partitions' usual wait does not count: %d stalls", len(v.Stalls))
	}
	g, work = oneStream(100, 1)
	work(60)
	if v := g.run(31); len(v.Stalls) == 0 {
		t.Errorf("a handler that hangs is not found: %+v", v)
	}

	// The other partitions have many turns, while the first waits for its fetch or is paused.
	for partitions, patience := range map[int]int{2: 30, 200: 100} {
		g, _ = oneStream(partitions, 0)
		for _, f := range g.flows[1:] {
			f.consume = 1
		}
		if v := g.first(patience, stalled); len(v.Stalls) != 1 || v.Stalls[0].Partition != 0 {
			t.Errorf("the stalls are %+v, want the partition that is passed over", v.Stalls)
		}
	}
}

func TestRule6AFailingPartitionHasNoPatience(t *testing.T) {
	f := owned("a", 0, 10)
	f.commitEvery, f.end = 60, 10_000
	g := newGroup(t, f)
	g.wantTrend(180, CatchingUp)
	f.consume, f.Failing = 0, true
	g.wantTrend(10, StandingStill)
}

func TestRule5TheFirstStallIsKnownInAdvance(t *testing.T) {
	for _, stated := range []Partition{{}, {Interval: time.Second}, {Interval: time.Hour, BatchWait: time.Minute}, {Lock: 5 * time.Minute}} {
		f := owned("a", 0, 0)
		f.Interval, f.BatchWait, f.Lock = stated.Interval, stated.BatchWait, stated.Lock
		f.end = 10
		newGroup(t, f).first(int(stated.FirstPatience().Seconds()), func(v Verdict) bool { return len(v.Stalls) > 0 })
	}
}

func TestRule6TheTrendComparesWhatCommitsLeave(t *testing.T) {
	f := owned("a", 100, 1000)
	f.commitEvery = 5
	g := newGroup(t, f)
	g.wantTrend(20, CaughtUp)
	g.wantTrend(4, KeepingUp) // although the lag has grown since the commit
	f.consume = 40
	g.wantTrend(16, FallingBehind)
	f.consume = 95
	g.wantTrend(60, KeepingUp)
	f.consume = 115
	g.wantTrend(25, CatchingUp)
	f.consume = 0
	g.first(10, func(v Verdict) bool { return v.Trend == StandingStill })
}

func TestRule7AMinuteOfGrowthLasts(t *testing.T) {
	g := newGroup(t, owned("a", 100, 40))
	g.first(6, func(v Verdict) bool { return v.Trend == FallingBehind }) // only then has a backlog outlasted 3 s
	began := g.now()
	if v := g.first(60, fallingForGood); !v.FallingSince.Equal(began) || v.TroughsRise {
		t.Errorf("the verdict is %+v", v)
	}
}

func TestRule8RisingTroughsShowBesideBusyPartitions(t *testing.T) {
	g := newGroup(t, owned("a", 10, 5), owned("a", 1000, 1000))
	g.never(120, fallingForGood)
	if v := g.run(80); !v.TroughsRise || v.Trend != FallingBehind || v.Slowest.Partition != 0 {
		t.Errorf("the verdict is %+v", v)
	}

	bursts := owned("a", 0, 60)
	g = newGroup(t, bursts)
	for range 30 {
		bursts.end += 3000
		g.never(60, func(v Verdict) bool { return v.TroughsRise })
	}
}

func TestRule9PartitionsThatAreReadInTimeTellTheCause(t *testing.T) {
	otherTopic := owned("a", 10, 10)
	otherTopic.ID.Topic = "u"
	for want, other := range map[string]*flow{
		SlowPartition: owned("b", 5, 5),
		SlowMember:    owned("b", 10, 10),
		SlowTopic:     otherTopic,
		SlowGroup:     owned("b", 10, 5),
	} {
		if s := newGroup(t, owned("a", 10, 4), other).run(300).Slowest; s == nil || s.Partition != 0 || s.Cause != want {
			t.Errorf("the slowest is %+v, want the cause %s", s, want)
		}
	}
}

func TestRule10TheLastBacklogEndsTheForecast(t *testing.T) {
	soon, late := owned("a", 10, 20), owned("a", 10, 20)
	soon.end, late.end = 2000, 5000
	g := newGroup(t, soon, late)
	end := g.now().Add(500 * time.Second)
	g.never(60, func(v Verdict) bool { return !v.CaughtUpAt.IsZero() })
	if at := g.run(10).CaughtUpAt; at.Sub(end).Abs() > time.Second {
		t.Errorf("the group catches up at %v, want %v", at, end)
	}
}

// The lag turns between the second and the third commit, so that period says nothing of the fall.
func TestRule10ThePeriodOfTheTurnHasNoPartInTheForecast(t *testing.T) {
	for turn := 121; turn < 180; turn++ {
		f := owned("a", 26, 10)
		f.commitEvery = 60
		g := newGroup(t, f)
		g.run(turn)
		f.produce = 2
		end := g.now().Add(time.Duration(2*turn) * time.Second)
		foretold := false
		g.never(2*turn, func(v Verdict) bool {
			foretold = foretold || !v.CaughtUpAt.IsZero()
			return !v.CaughtUpAt.IsZero() && v.CaughtUpAt.Sub(end).Abs() > time.Second
		})
		if !foretold {
			t.Errorf("after a turn at second %d, no end is foretold", turn)
		}
	}
}

func TestRule11ARecordIsAsOldAsItsFirstSample(t *testing.T) {
	old, young := prompt(), owned("a", 0, 0)
	g := newGroup(t, young, old)
	began := g.now()
	g.run(10)
	young.end++
	v := g.run(5)
	want := []Unread{{"t", 0, began.Add(11 * time.Second), false}, {"t", 1, began, true}}
	if fmt.Sprint(v.Unread) != fmt.Sprint(want) || v.Oldest != 1 {
		t.Errorf("the unread records are %v, of which number %d is the oldest", v.Unread, v.Oldest)
	}
}

func TestRule12AStallOutlastsItsOwner(t *testing.T) {
	f := prompt()
	g := newGroup(t, f)
	g.run(30)
	f.Owned = false
	g.first(31, func(v Verdict) bool { return len(v.Silence.Stalls) == 0 })
	// The next problem must begin where this one ends.
	if row, _ := problem.OfKind("no_members"); row.Delay != betweenOwners {
		t.Errorf("a group may be without members for %v, but a stall outlasts its owner by %v", row.Delay, betweenOwners)
	}

	for seconds, want := range map[int]Silence{10: {Doubt: LeftEarly}, 40: {Deserted: make([]Stall, 1)}} {
		f = prompt()
		f.neverCommitted, f.produce = true, 1
		g = newGroup(t, f)
		g.run(seconds)
		f.Owned = false
		if got := g.run(60).Silence; got.Doubt != want.Doubt || len(got.Deserted) != len(want.Deserted) {
			t.Errorf("after an owner of %d s that never committed, the silence is %+v", seconds, got)
		}
	}
}

func TestRule12AJobGivesUpATopicButNoPartition(t *testing.T) {
	for topic, want := range map[string]Silence{"t": {Overdue: make([]registry.Partition, 1)}, "u": {Doubt: DroppedTopic}} {
		idle := &flow{Partition: Partition{ID: registry.Partition{Topic: topic}}, produce: 1}
		v := newGroup(t, &flow{produce: 1, consume: 1}, idle).run(100)
		if got := v.Silence; !v.ByJob || got.Doubt != want.Doubt || len(got.Overdue) != len(want.Overdue) {
			t.Errorf("with an idle partition in topic %s, the verdict is %+v", topic, v)
		}
	}
}

func TestRule13WhatIsSetAsideHasNoPartInTheTrend(t *testing.T) {
	for _, aside := range []Partition{{Paused: true}, {Reserved: true}, {Unsubscribed: true}} {
		f := owned("a", 10, 20)
		f.end = 10_000
		newGroup(t, f, &flow{Partition: aside, produce: 1000}).wantTrend(300, CatchingUp)
	}
}
