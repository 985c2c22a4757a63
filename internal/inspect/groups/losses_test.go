package groups_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/churn"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// agingLog is the one partition of the topics t and u alike. It also takes the daemon's log.
type agingLog struct {
	*churn.World

	mu         sync.Mutex
	start, end int64
	silent     bool
	logged     bytes.Buffer
}

// ListOffsets takes a while, so that commits and deletions fall between the steps of a poll.
func (l *agingLog) ListOffsets(ctx context.Context, partitions []registry.TopicPartition, timestamp int64) (map[registry.TopicPartition]int64, error) {
	pause.Sleep(ctx, 130*time.Millisecond)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.silent {
		return nil, errors.New("no answer")
	}
	found := map[registry.TopicPartition]int64{}
	for _, p := range partitions {
		found[p] = map[int64]int64{groupapi.Earliest: l.start, groupapi.Latest: l.end}[timestamp]
	}
	return found, nil
}

func (l *agingLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.logged.Write(line)
}

// lossStage is the group g, which reads an agingLog under a real Observer.
type lossStage struct {
	*stage
	log      *agingLog
	observer *groups.Observer
}

func newLossStage(t *testing.T) *lossStage {
	s := &lossStage{stage: newStage(t), log: &agingLog{World: churn.New(0)}}
	s.topic("t", 1)
	s.topic("u", 1)
	s.put(root.Broker(1), brokerRecord, 0)
	return s
}

func (s *lossStage) observe(ignore *regexp.Regexp) {
	s.observer = groups.NewObserver()
	s.observer.AskInstead(s.log)
	runObserver(s.t, s.observer, groups.ObserverOptions{Store: s.st, Root: root, Ignore: ignore, Logger: slog.New(slog.NewTextHandler(s.log, nil))})
}

func (s *lossStage) setLog(start, end int64) {
	s.log.mu.Lock()
	defer s.log.mu.Unlock()
	s.log.start, s.log.end = start, end
}

func (s *lossStage) commit(offset int64) {
	s.put(s.paths.Offset(partition("t", 0)), fmt.Sprint(offset), 0)
}

func (s *lossStage) join(id, topic string) {
	s.register(id, reading(topic))
	s.move(registry.ActionClaimed, id, topic, 0, time.Now(), "joined")
	time.Sleep(10 * time.Millisecond)
}

func (s *lossStage) leave(id, topic string) {
	s.move(registry.ActionReleased, id, topic, 0, time.Now(), "closed")
	s.dies(id)
	time.Sleep(10 * time.Millisecond)
}

// reset writes what muster offsets reset does, with the offset at a distance from the record.
func (s *lossStage) reset(topic string, to int64, after time.Duration) {
	s.put(s.paths.LastReset(), fmt.Sprintf(`{"version":1,"timestamp":"%d","registry":{%q:{"1-0":10}}}`, time.Now().UnixMilli(), topic), 0)
	time.Sleep(after)
	s.commit(to)
}

// shown has "problem" and "notice" if the group has them.
func (s *lossStage) shown() string {
	var words []string
	status := s.observer.Latest().Status()
	if slices.ContainsFunc(status.Troubles, func(r groups.Report) bool { return r.Kind == groups.TroubleRecordsLost }) {
		words = append(words, "problem")
	}
	if len(status.Losses) > 0 {
		words = append(words, "notice")
	}
	return strings.Join(words, " ")
}

func (s *lossStage) expect(after time.Duration, want string) {
	s.t.Helper()
	time.Sleep(after)
	if got := s.shown(); got != want {
		s.t.Fatalf("%q, want %q: %+v", got, want, s.observer.Latest().Status())
	}
}

func (s *lossStage) expectLogged(want int) {
	s.t.Helper()
	s.log.mu.Lock()
	defer s.log.mu.Unlock()
	if got := strings.Count(s.log.logged.String(), `may have lost records" group=g`); got != want {
		s.t.Errorf("%d lines, want %d:\n%s", got, want, &s.log.logged)
	}
}

// stoppedAt10 returns a group whose member has read 10 of 100 records of t, and has left.
func stoppedAt10(t *testing.T) *lossStage {
	s := newLossStage(t)
	s.setLog(0, 100)
	s.observe(nil)
	s.join("a", "t")
	s.commit(10)
	time.Sleep(5 * time.Second)
	s.leave("a", "t")
	s.expect(45*time.Second, "")
	return s
}

func TestLostRecordsOfAStoppedGroupStayVisible(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := stoppedAt10(t)
		s.setLog(100, 100)
		s.expect(15*time.Second, "problem")
		s.setLog(100, 200)
		s.expect(time.Hour, "problem")
		if first := s.observer.Latest().Status().Troubles[0]; first.Kind != groups.TroubleRecordsLost || fmt.Sprint(first.Overtaken) != "map[t:[0]]" {
			t.Errorf("the first problem is %+v", first)
		}
		s.expectLogged(0)
		s.join("b", "t")
		s.commit(200)
		s.leave("b", "t")
		for range 20 { // no look finds neither
			if time.Sleep(time.Second / 2); s.shown() == "" {
				t.Fatal("the loss is not shown")
			}
		}
		s.expect(59*time.Minute, "notice")
		if got := s.observer.Latest().Status().Losses[0]; got.Group != "g" || !strings.HasSuffix(got.Text(), "from 10 to 200 in t:0") {
			t.Errorf("%+v", got)
		}
		s.expect(2*time.Minute, "")
		s.expectLogged(1)
	})
}

func TestWhatIsNoLossOfAStoppedGroup(t *testing.T) {
	for name, play := range map[string]func(*lossStage){
		"a deletion up to the committed offset": func(s *lossStage) { s.setLog(10, 100) },
		"a gap of one offset":                   func(s *lossStage) { s.setLog(11, 100) },
		"a topic that the members no longer read": func(s *lossStage) {
			s.join("b", "u")
			time.Sleep(5 * time.Second)
			s.setLog(50, 100)
		},
		"a topic that the last members did not read": func(s *lossStage) {
			s.join("b", "u")
			time.Sleep(5 * time.Second)
			s.leave("b", "u")
			s.setLog(50, 100)
		},
		"the same, if they came and went between two polls": func(s *lossStage) {
			s.join("b", "u")
			s.leave("b", "u")
			time.Sleep(5 * time.Second)
			s.setLog(50, 100)
		},
		"the same, after a restart of the daemon": func(s *lossStage) {
			s.join("b", "u")
			time.Sleep(10 * time.Minute)
			s.leave("b", "u")
			s.setLog(50, 100)
			s.observe(nil)
		},
		"a reset that skips the records before they are deleted": func(s *lossStage) {
			s.reset("t", 100, 0)
			s.setLog(50, 100)
		},
		"a topic that is created again": func(s *lossStage) {
			remove(s.t, s.st, root.Topic("t"))
			remove(s.t, s.st, s.paths.Offsets())
			s.setLog(0, 5)
			time.Sleep(time.Second)
			s.topic("t", 1)
			s.commit(1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				s := stoppedAt10(t)
				play(s)
				for range 60 {
					s.expect(time.Second, "")
				}
				s.commit(100)
				s.expect(time.Minute, "")
				s.expectLogged(0)
			})
		})
	}
}

func TestNamedResetEndsALossWithoutANotice(t *testing.T) {
	for after := time.Duration(0); after < 30*time.Second; after += 2700 * time.Millisecond {
		for topic, want := range map[string]string{"t": "", "u": "notice"} {
			bubble.Test(t, func(t *testing.T) {
				s := stoppedAt10(t)
				s.setLog(50, 100)
				s.expect(15*time.Second+after/7, "problem")
				s.reset(topic, 50, after)
				s.expect(15*time.Second, want)
				s.expectLogged(len(strings.Fields(want)))

				s.setLog(70, 100) // the reset excuses no later loss
				time.Sleep(time.Minute)
				s.commit(100)
				s.expect(15*time.Second, "notice")
			})
		}
	}
}

func TestPollMaySeeAResetBeforeItsRecord(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := stoppedAt10(t)
		s.setLog(50, 100)
		s.expect(15*time.Second, "problem")
		s.st.HoldWatches(true)
		s.reset("t", 50, 0)
		time.Sleep(4 * time.Second)
		s.st.HoldWatches(false)
		s.expect(15*time.Second, "")
		s.expectLogged(0)
	})
}

func TestLossOutlastsASilentBrokerAndARestartOfTheDaemon(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := stoppedAt10(t)
		s.setLog(50, 100)
		s.expect(15*time.Second, "problem")
		for _, silent := range []bool{true, false} {
			s.log.mu.Lock()
			s.log.silent = silent
			s.log.mu.Unlock()
			for range 30 {
				s.expect(time.Second, "problem")
			}
		}
		s.observe(nil)
		s.expect(15*time.Second, "problem")
	})
}

func TestAbandonedGroupHasNoProblemUntilItRunsAgain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newLossStage(t)
		s.join("a", "t")
		s.commit(10)
		s.leave("a", "t")
		time.Sleep(25 * time.Hour)
		s.setLog(50, 100)
		s.observe(nil)
		s.expect(time.Minute, "")
		s.join("b", "t")
		s.expect(5*time.Second, "problem")
		s.commit(100)
		s.expect(5*time.Second, "notice")
	})
}

func TestConsumerThatHangsAtTheEndIsOvertaken(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newLossStage(t)
		s.join("a", "t")
		s.observe(nil)
		for end := int64(100); end <= 1000; end += 100 {
			s.setLog(0, end)
			s.commit(end)
			s.expect(5*time.Second, "")
		}
		s.setLog(1050, 1100)
		s.expect(20*time.Second, "problem")
	})
}

func TestLossDuringAPauseGoesOnAfterIt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := stoppedAt10(t)
		s.orders(`"pauses":[{"topic":"t","by":"ops","timestamp":"1000"}]`)
		time.Sleep(5 * time.Second)
		s.setLog(50, 100)
		s.expect(time.Minute, "") // it has paused_records_lost
		remove(t, s.st, s.paths.Paused())
		s.expect(5*time.Second, "problem")
	})
}

func TestIgnoredGroupHasNoLoss(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newLossStage(t)
		s.setLog(50, 100)
		s.join("a", "t")
		s.commit(10)
		s.observe(regexp.MustCompile("g"))
		s.expect(time.Minute, "")
		s.commit(100)
		s.expect(time.Minute, "")
		s.expectLogged(0)
	})
}

// A race is a running consumer beside a producer of 100 records a second, and whatever deletes them.
type race struct {
	// reads returns how many offsets the consumer can pass in a second.
	reads    func(r *rand.Rand, second int) int64
	behind   int64 // seconds by which the consumer stays behind the producer on purpose
	toLatest bool  // its auto.offset.reset
	// Every so many seconds, the records go that are older than retention. Without a retention, those
	// go that the consumer has committed.
	deleteEvery, retention int
}

func steadily(n int64) func(*rand.Rand, int) int64 { return func(*rand.Rand, int) int64 { return n } }

// run calls look each second, and tells it how often the consumer has skipped records.
func (c race) run(t *testing.T, seed uint64, commitEvery int, look func(s *lossStage, second, skips int)) *lossStage {
	s, r := newLossStage(t), rand.New(rand.NewPCG(seed, 0))
	s.join("a", "t")
	s.commit(0)
	s.observe(nil)
	time.Sleep(time.Duration(r.IntN(3000)) * time.Millisecond)
	var start, position, committed int64
	skips, phase := 0, r.IntN(commitEvery)
	for second := 1; second <= 1200; second++ {
		end := int64(second) * 100
		if position < start {
			position = start
			if c.toLatest {
				position = end
			}
			skips++
		}
		position = max(position, min(position+c.reads(r, second), end-c.behind*100))
		s.setLog(start, end)
		if (second+phase)%commitEvery == 0 {
			committed = position
			s.commit(committed)
		}
		if second%c.deleteEvery == 0 && second > 150 { // until then, the Observer learns the pace
			start = committed
			if c.retention > 0 {
				start = int64(max(second-c.retention, 0)) * 100
			}
			s.setLog(start, end)
		}
		time.Sleep(time.Second)
		look(s, second, skips)
	}
	return s
}

func eachRace(t *testing.T, races map[string]race, test func(t *testing.T, c race, seed uint64, commitEvery int)) {
	for name, c := range races {
		for _, commitEvery := range cadences() {
			t.Run(fmt.Sprintf("%s, with commits each %d s", name, commitEvery), func(t *testing.T) {
				t.Parallel()
				for _, seed := range soak.Seeds(t, soak.Rounds(1, 30), 22325804157192, 18397319636058) {
					bubble.Test(t, func(t *testing.T) { test(t, c, seed, commitEvery) })
				}
			})
		}
	}
}

func TestRunningConsumerThatSkipsRecordsHasTheProblem(t *testing.T) {
	eachRace(t, map[string]race{
		"small segments":           {reads: steadily(40), deleteEvery: 1, retention: 60},
		"larger segments":          {reads: steadily(40), deleteEvery: 20, retention: 60},
		"a check each two minutes": {reads: steadily(40), deleteEvery: 120, retention: 60},
		"a consumer that crawls":   {reads: steadily(1), deleteEvery: 20, retention: 60},
	}, func(t *testing.T, c race, seed uint64, commitEvery int) {
		looks, problems := 0, 0
		s := c.run(t, seed, commitEvery, func(s *lossStage, second, skips int) {
			if verdict := s.shown(); second > 600 {
				looks++
				problems += strings.Count(verdict, "problem")
			}
		})
		if problems < looks*8/10 || !strings.Contains(s.shown(), "notice") {
			t.Errorf("seed %d: a problem at %d of %d looks, and then %q", seed, problems, looks, s.shown())
		}
		s.expectLogged(1)
	})
}

func TestRunningConsumerThatSkipsToTheEndIsFound(t *testing.T) {
	eachRace(t, map[string]race{
		"small segments":  {reads: steadily(40), toLatest: true, deleteEvery: 1, retention: 200},
		"larger segments": {reads: steadily(40), toLatest: true, deleteEvery: 120, retention: 200},
	}, func(t *testing.T, c race, seed uint64, commitEvery int) {
		firstSkip, secondSkip := 0, 0
		c.run(t, seed, commitEvery, func(s *lossStage, second, skips int) {
			if skips < 2 {
				secondSkip = second
			} else if commitEvery < 60 && second > secondSkip+commitEvery+5 && !strings.Contains(s.shown(), "problem") {
				t.Fatalf("seed %d: no problem at second %d, after a second skip at %d", seed, second, secondSkip)
			}
			if skips == 0 {
				firstSkip = second
			} else if second > firstSkip+commitEvery+5 && !strings.Contains(s.shown(), "notice") {
				t.Fatalf("seed %d: no notice at second %d for the skip at %d", seed, second, firstSkip)
			}
		})
	})
}

func TestRunningConsumerThatSkipsNothingHasNoLoss(t *testing.T) {
	unevenly := func(r *rand.Rand, _ int) int64 { return r.Int64N(160) }
	inBursts := func(_ *rand.Rand, second int) int64 { return map[bool]int64{true: 1500, false: 1}[second%90 < 6] }
	// Compaction has left one record in a hundred in some parts of the log.
	overGaps := func(_ *rand.Rand, second int) int64 { return map[bool]int64{true: 2000, false: 20}[second%100 == 0] }
	eachRace(t, map[string]race{
		"just ahead of small segments":      {reads: steadily(200), behind: 115, deleteEvery: 1, retention: 120},
		"just ahead of larger segments":     {reads: steadily(200), behind: 115, deleteEvery: 30, retention: 120},
		"caught up, with short retention":   {reads: steadily(200), deleteEvery: 1, retention: 30},
		"deletes what it has committed":     {reads: steadily(50), deleteEvery: 1},
		"deletes that now and then":         {reads: unevenly, deleteEvery: 30},
		"deletes that, and reads in bursts": {reads: inBursts, deleteEvery: 31},
		"a compacted topic":                 {reads: overGaps, deleteEvery: 1, retention: 1e6},
		"a compacted topic with retention":  {reads: overGaps, deleteEvery: 1, retention: 900},
	}, func(t *testing.T, c race, seed uint64, commitEvery int) {
		if c.behind > 0 && commitEvery == 60 { // otherwise its offset is outside the log most of the time
			c.behind -= 60
		}
		c.run(t, seed, commitEvery, func(s *lossStage, second, skips int) {
			if verdict := s.shown(); verdict != "" || skips > 0 {
				t.Fatalf("seed %d, second %d: %q after %d skips: %+v", seed, second, verdict, skips, s.observer.Latest().Status())
			}
		})
	})
}

// A consumer may hold records that the log has dropped. A reset to the log's start would discard them.
func TestNoResetIsAdvisedWhileAConsumerCommitsBeforeTheStart(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newLossStage(t)
		s.setLog(0, 1000)
		s.commit(0)
		s.join("a", "t")
		s.observe(nil)
		advised := func() (resets int) {
			status := s.observer.Latest().Status()
			for _, r := range status.Troubles {
				resets += len(r.Overtaken)
			}
			for _, l := range status.Losses {
				resets += len(l.Partitions())
			}
			return resets
		}
		for second := range int64(100) {
			s.commit(4 * second)
			if second == 20 {
				s.setLog(1000, 1000)
			}
			time.Sleep(time.Second)
			if advised() > 0 {
				t.Fatalf("second %d: %+v", second, s.observer.Latest().Status())
			}
		}
		s.expect(0, "problem notice")
		s.leave("a", "t")
		s.expect(10*time.Second, "problem notice")
		if advised() == 0 {
			t.Error("no reset is advised for the stopped group")
		}
	})
}
