package groups_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/churn"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// A rate is the number of records in a second of a run.
type rate func(second int) float64

func even(n float64) rate { return func(int) float64 { return n } }

func bursts(n float64, every, over int) rate {
	return func(second int) float64 {
		if second%every < over {
			return n / float64(over)
		}
		return 0
	}
}

// from returns a rate that changes to next at a second.
func (r rate) from(start int, next rate) rate {
	return func(second int) float64 {
		if second < start {
			return r(second)
		}
		return next(second - start)
	}
}

// A queue is a partition with a producer and a consumer. Both rates vary by a fifth.
type queue struct {
	arrive, can rate
	end         float64 // at first its lag
	topic       string  // "t" if empty
	member      string  // "a" if empty

	number          int32
	read            float64
	committed       int64
	stopped, silent bool
	pendingSince    time.Time // of the transaction that holds its offset
}

func (q *queue) partition() registry.TopicPartition {
	return registry.TopicPartition{Topic: q.topic, Number: q.number}
}

// A mill is the group g with its queues, the brokers of those, and a real Observer.
type mill struct {
	*churn.World
	stage       *stage
	random      *rand.Rand
	commitEvery int
	phase       int // of the commits
	second      int
	observer    *groups.Observer
	stop        func()

	mu     sync.Mutex
	queues []*queue

	alarms []span // of the trouble falling_behind
	rises  int    // seconds for which the rule for single partitions has held
}

// A span has the first second of an alarm, and the first after it, or 0 while it lasts.
type span struct{ from, to int }

func newMill(t *testing.T, seed uint64, commitEvery int, queues ...queue) *mill {
	m := &mill{World: churn.New(0), stage: newStage(t), random: rand.New(rand.NewPCG(seed, 1)), commitEvery: commitEvery}
	m.phase = m.random.IntN(commitEvery)
	sizes, members := map[string]int{}, map[string]map[string]int32{}
	for _, q := range queues {
		q.topic, q.member = cmp.Or(q.topic, "t"), cmp.Or(q.member, "a")
		q.number = int32(sizes[q.topic])
		sizes[q.topic]++
		if members[q.member] == nil {
			members[q.member] = map[string]int32{}
		}
		members[q.member][q.topic] = 1
		m.queues = append(m.queues, &q)
	}
	m.stage.put(root.Broker(1), brokerRecord, 0)
	m.stage.topic("__consumer_offsets", 1)
	for topic, size := range sizes {
		m.stage.topic(topic, size)
	}
	for id, subscription := range members {
		m.join(id, subscription)
	}
	for _, q := range m.queues {
		m.stage.own(q.member, 0, q.topic, q.number)
	}
	m.startObserver()
	t.Cleanup(func() { m.stop() })
	time.Sleep(time.Duration(m.random.IntN(3000))*time.Millisecond + time.Microsecond) // polls come at any moment of a second
	return m
}

func (m *mill) join(id string, subscription map[string]int32) {
	lease, err := m.stage.st.Grant(m.stage.t.Context(), 24*time.Hour)
	if err != nil {
		m.stage.t.Fatal(err)
	}
	m.stage.leases[id] = lease.ID
	value, _ := registry.Encode(registry.ConsumerRecord{Version: 1, Subscription: subscription, Pattern: registry.PatternStatic, Timestamp: "1", Strategy: byRange, Obeys: true})
	m.stage.put(m.stage.paths.ID(id), string(value), lease.ID)
}

func (m *mill) startObserver() {
	ctx, cancel := context.WithCancel(m.stage.t.Context())
	o := groups.NewObserver()
	o.AskInstead(m)
	var running sync.WaitGroup
	running.Go(func() { o.Run(ctx, groups.ObserverOptions{Store: m.stage.st, Root: root}) })
	m.observer = o
	m.stop = func() {
		cancel()
		running.Wait()
	}
}

func (m *mill) ListOffsets(_ context.Context, _ []registry.TopicPartition, timestamp int64) (map[registry.TopicPartition]int64, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	bounds := map[registry.TopicPartition]int64{}
	for _, q := range m.queues {
		if !q.silent {
			bounds[q.partition()] = map[int64]int64{groupapi.Latest: int64(q.end)}[timestamp]
		}
	}
	return bounds, nil
}

func (m *mill) FetchPending(context.Context, ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, map[string]groupapi.Pending, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	offsets, pending := map[registry.TopicPartition]groupapi.Offset{}, groupapi.Pending{}
	for _, q := range m.queues {
		offsets[q.partition()] = groupapi.Offset{Offset: q.committed}
		if !q.pendingSince.IsZero() {
			pending[q.partition()] = &groupapi.OpenTransaction{ProducerID: 7, Since: q.pendingSince, Age: time.Since(q.pendingSince)}
		}
	}
	return map[string]map[registry.TopicPartition]groupapi.Offset{"g": offsets}, map[string]groupapi.Pending{"g": pending}, nil
}

// change edits a queue between two seconds.
func (m *mill) change(i int, edit func(*queue)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	edit(m.queues[i])
}

func (m *mill) tick() {
	m.mu.Lock()
	defer m.mu.Unlock()
	vary := func(r rate) float64 { return r(m.second) * (0.8 + 0.4*m.random.Float64()) }
	for _, q := range m.queues {
		q.end += vary(q.arrive)
		if q.stopped {
			continue
		}
		q.read = min(float64(int64(q.end)), q.read+vary(q.can))
		if (m.second+m.phase)%m.commitEvery == 0 && q.pendingSince.IsZero() {
			q.committed = int64(q.read)
		}
	}
	m.second++
}

func (m *mill) facts() *groups.Facts {
	if list := m.observer.Latest().Groups; len(list) > 0 {
		return list[0]
	}
	return &groups.Facts{}
}

func (m *mill) trouble(kind groups.TroubleKind) *groups.Trouble {
	list := m.facts().Troubles
	if i := slices.IndexFunc(list, func(t groups.Trouble) bool { return t.Kind == kind }); i >= 0 {
		return &list[i]
	}
	return nil
}

func (m *mill) alarmLasts() bool { return len(m.alarms) > 0 && m.alarms[len(m.alarms)-1].to == 0 }

func (m *mill) run(seconds int) {
	m.stage.t.Helper()
	for range seconds {
		m.tick()
		time.Sleep(time.Second)
		f, alarm := m.facts(), m.trouble(groups.TroubleFallingBehind) != nil
		if f.TroughsRise() {
			m.rises++
		}
		switch {
		case alarm && f.Trend != groups.TrendFallingBehind && f.Members > 0:
			m.stage.t.Fatalf("second %d: the group is falling behind, but its trend is %q", m.second, f.Trend)
		case alarm && !m.alarmLasts():
			m.alarms = append(m.alarms, span{from: m.second})
		case !alarm && m.alarmLasts():
			m.alarms[len(m.alarms)-1].to = m.second
		}
	}
}

// wantAlarm requires one alarm, which has begun between two seconds and lasts.
func (m *mill) wantAlarm(after, by int) {
	m.stage.t.Helper()
	if len(m.alarms) != 1 || !m.alarmLasts() || m.alarms[0].from <= after || m.alarms[0].from > by {
		m.stage.t.Fatalf("alarms %v at second %d, want one that begins between %d and %d, and lasts", m.alarms, m.second, after, by)
	}
}

func (m *mill) wantNoRise() {
	m.stage.t.Helper()
	if m.rises > 0 {
		m.stage.t.Fatalf("the troughs have risen for %d s; alarms %v", m.rises, m.alarms)
	}
}

// cadences returns the seconds between two commits.
func cadences() []int { return soak.Size([]int{5}, []int{1, 5, 60}, []int{1, 5, 60}) }

// eachCadence runs a test in virtual time for each of the cadences.
func eachCadence(t *testing.T, name string, test func(t *testing.T, seed uint64, commitEvery int)) {
	for _, commitEvery := range cadences() {
		t.Run(fmt.Sprintf("%s/commit each %d s", name, commitEvery), func(t *testing.T) {
			for _, seed := range soak.Seeds(t, soak.Rounds(1, 10)) {
				bubble.Test(t, func(t *testing.T) { test(t, seed, commitEvery) })
			}
		})
	}
}

func TestEverySlowShapeHasOneAlarm(t *testing.T) {
	t.Parallel()
	fine := queue{arrive: even(30), can: even(35)}
	busy := queue{arrive: even(300), can: even(400)}
	for _, c := range []struct {
		name   string
		queues []queue
		by     int // the second
		want   string
	}{
		{"40 arrive, 20 are read", []queue{{arrive: even(40), can: even(20)}}, 200, "group t:0 a"},
		{"a burst each minute, a fifth is read", []queue{{arrive: bursts(3000, 60, 1), can: even(10)}}, 200, "group t:0 a"},
		{"a burst each 5 minutes, 80 % are read", []queue{{arrive: bursts(3000, 300, 1), can: even(8)}}, 2000, "group t:0 a"},
		{"a deficit of 7 %", []queue{{arrive: even(100), can: even(93), end: 5000}}, 370, "group t:0 a"},
		{"a record each 10 s, one is read in 20 s", []queue{{arrive: bursts(1, 10, 1), can: even(0.05)}}, 300, "group t:0 a"},
		{"half is read of a large backlog", []queue{{arrive: even(100), can: even(50), end: 1e7}, busy, busy}, 250, "group t:0 a"},
		{"a hot partition", append(slices.Repeat([]queue{fine}, 11), queue{arrive: even(60), can: even(35)}), 250, "partition t:11 a"},
		{"a slow topic beside a busy one", []queue{{topic: "clicks", arrive: even(300), can: even(400)}, {topic: "payments", arrive: even(20), can: even(1)}}, 200, "topic payments:0 a"},
		{"a slow member", []queue{busy, busy, {member: "b", arrive: even(300), can: even(140)}, {member: "b", arrive: even(300), can: even(100)}}, 200, "member t:3 b"},
		{"slow members", []queue{{arrive: even(300), can: even(140)}, {member: "b", arrive: even(300), can: even(100)}}, 200, "group t:1 b"},
	} {
		eachCadence(t, c.name, func(t *testing.T, seed uint64, commitEvery int) {
			m := newMill(t, seed, commitEvery, c.queues...)
			m.run(c.by + soak.Choose(300, 1800))
			m.wantAlarm(0, c.by)
			s, why := m.facts().Slowest, m.trouble(groups.TroubleFallingBehind).Why
			where := fmt.Sprintf("%s:%d", s.Topic, s.Partition)
			if got := s.Cause + " " + where + " " + s.Member; got != c.want || !strings.Contains(why, where+" of "+s.Member) {
				t.Errorf("the slowest is %q, want %q: %s", got, c.want, why)
			}
		})
	}
}

func TestHealthyShapesRaiseNoTroughs(t *testing.T) {
	t.Parallel()
	stops := func(second int) float64 { return 130 - bursts(130*40, 600, 40)(second) }
	for name, q := range map[string]queue{
		"keeps up":                             {arrive: even(100), can: even(120)},
		"clears each minute's burst":           {arrive: bursts(3000, 60, 1), can: even(60)},
		"clears an hour's burst in 30 minutes": {arrive: bursts(180_000, 3600, 20), can: even(100)},
		"clears a later burst beside a stream": {arrive: even(20).from(700, even(9000).from(20, even(20))), can: even(100)},
		"catches up from a lag of 100,000":     {arrive: even(100), can: even(120), end: 100_000},
		"catches up between bursts":            {arrive: bursts(3000, 60, 1), can: even(60), end: 30_000},
		"stops for 40 s, each 10 minutes":      {arrive: even(100), can: stops},
		"stays 5 minutes behind":               {arrive: even(100), can: even(100), end: 30_000},
	} {
		t.Run(name, func(t *testing.T) {
			var risen, alarmed []string
			seeds := soak.Seeds(t, soak.Size(1, 3, 100))
			for i, seed := range seeds {
				commitEvery := cadences()[i%len(cadences())]
				run := fmt.Sprintf("seed %d with a commit each %d s", seed, commitEvery)
				bubble.Test(t, func(t *testing.T) {
					m := newMill(t, seed, commitEvery, q)
					m.run(soak.Choose(1200, 4000))
					if m.rises > 0 {
						risen = append(risen, run)
					}
					if len(m.alarms) > 0 {
						alarmed = append(alarmed, run)
					}
				})
			}
			t.Logf("of %d seeds, %d have rising troughs, and %d an alarm of either rule", len(seeds), len(risen), len(alarmed))
			if len(risen) > len(seeds)/100 {
				t.Errorf("the troughs rise for %q", risen)
			}
		})
	}
}

// beside returns a partition that hides another from the rule for the group's sum.
func beside(q queue) []queue { return []queue{q, {arrive: even(10_000), can: even(20_000)}} }

func TestHalfTheRateAlarmsWithin200Seconds(t *testing.T) {
	t.Parallel()
	for name, lag := range map[string]float64{"without lag": 0, "ten minutes behind": 60_000} {
		eachCadence(t, name, func(t *testing.T, seed uint64, commitEvery int) {
			onset := 900 + rand.New(rand.NewPCG(seed, 2)).IntN(600)
			before := map[bool]float64{true: 150, false: 100}[lag == 0]
			m := newMill(t, seed, commitEvery, beside(queue{arrive: even(100), can: even(before).from(onset, even(50)), end: lag})...)
			m.run(onset + 300)
			m.wantAlarm(onset, onset+200)
		})
	}
}

func TestTheAlarmEndsWhenTheTroughsStopRising(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		can float64
		by  int
	}{"at the same lag": {101, 480}, "while it catches up": {150, 200}} {
		eachCadence(t, name, func(t *testing.T, seed uint64, commitEvery int) {
			const slowFor = 2000 // every look back has seen the rise
			m := newMill(t, seed, commitEvery, beside(queue{arrive: even(100), can: even(50).from(slowFor, even(c.can))})...)
			m.run(slowFor + 1200)
			if len(m.alarms) != 1 || m.alarms[0].to <= slowFor || m.alarms[0].to > slowFor+c.by {
				t.Errorf("alarms %v, want one that ends within %d s of second %d", m.alarms, c.by, slowFor)
			}
		})
	}
}

func TestInterruptionsRaiseNoTroughs(t *testing.T) {
	t.Parallel()
	for name, interrupt := range interruptions() {
		eachCadence(t, name, func(t *testing.T, seed uint64, commitEvery int) {
			m := newMill(t, seed, commitEvery, queue{arrive: even(100), can: even(130)}, queue{arrive: even(100), can: even(130)})
			m.run(300)
			interrupt(m)
			m.run(900)
			m.wantNoRise()
		})
	}
}

// interruptions returns what may befall the partition t:1.
func interruptions() map[string]func(*mill) {
	release := func(m *mill, seconds int) {
		m.change(1, func(q *queue) { q.stopped = true })
		m.stage.disown("t", 1)
		m.run(seconds)
	}
	claim := func(m *mill) {
		m.stage.own("a", 0, "t", 1)
		m.change(1, func(q *queue) { q.stopped = false })
	}
	return map[string]func(*mill){
		"a pause": func(m *mill) {
			m.stage.orders(pauseOfOne)
			release(m, 600)
			m.stage.orders(`"pauses":[]`)
			claim(m)
		},
		"a reset": func(m *mill) {
			m.change(1, func(q *queue) { q.read, q.committed = 0, 0 })
		},
		"a rebalance": func(m *mill) {
			release(m, 8)
			claim(m)
		},
		"an open transaction": func(m *mill) {
			m.change(1, func(q *queue) { q.pendingSince = time.Now() })
			m.run(300)
			m.change(1, func(q *queue) { q.pendingSince = time.Time{} })
		},
		"a silent broker": func(m *mill) {
			m.change(1, func(q *queue) { q.stopped, q.silent = true, true })
			m.run(300)
			m.change(1, func(q *queue) { q.stopped, q.silent = false, false })
		},
		"a restart of the daemon": func(m *mill) {
			m.stop()
			m.startObserver()
		},
	}
}

func TestASlowPartitionAlarmsAgainAfterAnInterruption(t *testing.T) {
	t.Parallel()
	for name, interrupt := range interruptions() {
		eachCadence(t, name, func(t *testing.T, seed uint64, commitEvery int) {
			m := newMill(t, seed, commitEvery, queue{arrive: even(10_000), can: even(20_000)}, queue{arrive: even(100), can: even(50)})
			m.run(300)
			m.wantAlarm(0, 200)
			interrupt(m)
			m.run(250) // with commits a minute apart, the first may come a minute late
			outlasts := name == "a rebalance" || name == "a silent broker"
			if !m.alarmLasts() || len(m.alarms) > 2 || outlasts && len(m.alarms) > 1 {
				t.Errorf("alarms %v at second %d", m.alarms, m.second)
			}
		})
	}
}

// The older part of a compacted log has few records for its offsets, so its reader slows down as it goes.
func TestACompactedTopicRaisesNoTroughs(t *testing.T) {
	t.Parallel()
	eachCadence(t, "a backlog", func(t *testing.T, seed uint64, commitEvery int) {
		m := newMill(t, seed, commitEvery, queue{arrive: even(100), can: even(5000).from(200, even(500).from(200, even(120))), end: 1_100_000})
		m.run(1800)
		m.wantNoRise()
	})
}

func TestAGroupThatCatchesUpTellsItsAgeAndItsEnd(t *testing.T) {
	t.Parallel()
	eachCadence(t, "after a standstill", func(t *testing.T, seed uint64, commitEvery int) {
		// It reads nothing for 600 s, and then gains a second in each second.
		m := newMill(t, seed, commitEvery, queue{arrive: even(0).from(10, even(100)), can: even(0).from(610, even(200))})
		m.run(610)
		if u := m.facts().OldestUnread; u == nil || u.AtLeast || time.Since(u.Since).Round(20*time.Second) != 600*time.Second || m.facts().CaughtUpAt != nil {
			t.Fatalf("after 600 s, the oldest unread record is %+v, and the end %v", u, m.facts().CaughtUpAt)
		}
		m.run(300)
		f := m.facts()
		if f.Trend != groups.TrendCatchingUp || f.CaughtUpAt == nil || (time.Until(*f.CaughtUpAt)-300*time.Second).Abs() > 100*time.Second {
			t.Fatalf("trend %q with the end %v at %v, want one in about 300 s", f.Trend, f.CaughtUpAt, time.Now())
		}
		m.stop()
		m.startObserver()
		m.run(30)
		if u := m.facts().OldestUnread; u == nil || !u.AtLeast || len(m.facts().Unread) != 1 {
			t.Errorf("after a restart, the oldest unread record is %+v", u)
		}
	})
}

func TestTheEndOfCatchingUpIsNotForetoldWrongly(t *testing.T) {
	t.Parallel()
	eachCadence(t, "a group that recovers", func(t *testing.T, seed uint64, commitEvery int) {
		const end = 130 + 260 // the lag rises by 16 a second, and then falls by 8
		m := newMill(t, seed, commitEvery, queue{arrive: even(26).from(130, even(2)), can: even(10)})
		foretold := 0
		for m.second < end-20 {
			m.run(1)
			if at := m.facts().CaughtUpAt; at != nil {
				foretold++
				if left := time.Duration(end-m.second) * time.Second; (time.Until(*at) - left).Abs() > left/3+20*time.Second {
					t.Fatalf("second %d: done in %s, want about %s", m.second, time.Until(*at), left)
				}
			}
		}
		if foretold < 60 {
			t.Errorf("the end is foretold for %d s", foretold)
		}
	})
	eachCadence(t, "bursts that add up", func(t *testing.T, seed uint64, commitEvery int) {
		m := newMill(t, seed, commitEvery, queue{arrive: bursts(300, 30, 1), can: even(5)})
		for range 300 {
			m.run(1)
			if at := m.facts().CaughtUpAt; at != nil {
				t.Fatalf("second %d: done in %s", m.second, time.Until(*at))
			}
		}
	})
}
