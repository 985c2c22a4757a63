package groups_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/churn"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// register writes the registration of a member that obeys, under a new lease.
func (s *stage) register(id string, rec registry.ConsumerRecord) {
	s.t.Helper()
	lease, err := s.st.Grant(s.t.Context(), time.Hour)
	if err != nil {
		s.t.Fatal(err)
	}
	s.leases[id] = lease.ID
	rec.Strategy, rec.Obeys = byRange, true
	value, _ := registry.Encode(rec)
	s.put(s.paths.ID(id), string(value), lease.ID)
}

func reading(topic string) registry.ConsumerRecord {
	return registry.ConsumerRecord{Version: 1, Subscription: map[string]int32{topic: 1}, Pattern: registry.PatternStatic, Timestamp: "1"}
}

func reserved(rec registry.ConsumerRecord) registry.ConsumerRecord {
	rec.Reserved = "2000"
	return rec
}

func drained(former registry.ConsumerRecord) registry.ConsumerRecord {
	return registry.ConsumerRecord{Version: 1, Subscription: map[string]int32{}, Pattern: registry.PatternStatic, Timestamp: "1", Drained: &former}
}

func (s *stage) orders(fields string) { s.put(s.paths.Paused(), `{"version":1,`+fields+`}`, 0) }

const (
	pauseOfOne = `"pauses":[{"topic":"t","partitions":[1],"by":"ops","reason":"bad record","timestamp":"1000"}]`
	drainOfA   = `"drains":[{"member":"a","by":"ops","timestamp":"1000"}]`
)

func TestPausedPartitionIsInOrderOnceReleased(t *testing.T) {
	s := newStage(t)
	s.topic("t", 2)
	s.register("a", reading("t"))
	s.own("a", 0, "t", 0, 1)
	s.orders(pauseOfOne)
	s.says(groups.StateMoving, "t/1 moving: paused, but owned by a-0")
	s.verdict("Owner a-0 for partition [t,1] is not right: paused, but owned by a-0")
	s.disown("t", 1)
	s.says(groups.StateStable, "t/1 paused: paused by an operator")
	s.verdict()
	d := s.describe()
	if f := d.Facts(); f.Partitions != 2 || f.Ownerless != 0 || *d.Members[0].Due != 1 {
		t.Errorf("%d partitions, %d without an owner, %d due", f.Partitions, f.Ownerless, *d.Members[0].Due)
	}
	plan, _, err := groups.MakePlan(t.Context(), s.st, root, "g", groups.Change{Add: 1})
	if err != nil || len(plan.Moves) > 0 {
		t.Errorf("%+v, %v", plan, err)
	}
}

func TestVerifyWaitsForAReservedPlace(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newStage(t)
		s.topic("t", 1)
		s.register("a", reserved(reading("t")))
		s.says("reserved", "t/0 reserved: kept for a, which has stopped and reserved its place")
		s.verdict("Consumer a has stopped, and its place is reserved")
		_, err := groups.Delete(t.Context(), s.st, root, "g", nil)
		if !errors.Is(err, groups.ErrLiveMembers) || !strings.Contains(err.Error(), "muster groups drain g a ends that") {
			t.Error(err)
		}
		time.AfterFunc(30*time.Second, func() {
			s.register("a", reading("t"))
			s.own("a", 0, "t", 0)
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		began := time.Now()
		if v, _, err := groups.VerifyUntil(ctx, s.st, root, "g"); err != nil || !v.Right || time.Since(began) != 30*time.Second {
			t.Errorf("%+v, %v after %v", v, err, time.Since(began))
		}
	})
}

func TestDrainedMemberKeepsItsTopicsInTheLag(t *testing.T) {
	filter := reading("t.*")
	filter.Pattern = registry.PatternWhiteList
	for _, former := range []registry.ConsumerRecord{reading("t"), filter} {
		s := newStage(t)
		for _, topic := range []string{"old", "t"} {
			s.topic(topic, 1)
			s.put(s.paths.Offset(partition(topic, 0)), "5", 0)
		}
		s.orders(drainOfA)
		s.register("a", drained(former))
		if rows := s.describe().Partitions; !rows[0].Unsubscribed || rows[1].Unsubscribed {
			t.Errorf("no longer read: old %v, t %v", rows[0].Unsubscribed, rows[1].Unsubscribed)
		}
		s.says(groups.StateOwnerless, "t/0 ownerless: its only subscribers are drained; the previous owner is unknown")
		s.verdict("Topic t is unread, because its only subscribers are drained: a")
		s.register("b", reading("t"))
		s.own("b", 0, "t", 0)
		s.says(groups.StateStable)
		s.verdict()
	}
}

func TestMembersThatDoNotObeyAreNamed(t *testing.T) {
	s := newStage(t)
	s.topic("t", 2)
	s.topic("u", 1)
	s.member("a", byRange, map[string]int32{"u": 1})
	s.own("a", 0, "u", 0)
	s.register("b", reading("t"))
	s.own("b", 0, "t", 0)
	s.orders(pauseOfOne)
	s.verdict() // the pause does not concern a
	s.orders(pauseOfOne + "," + drainOfA)
	s.verdict("Consumer a (an earlier release) does not obey its drain")
	s.orders(`"pauses":[{"by":"ops","timestamp":"1"}],"drains":[{"member":"b","by":"ops","timestamp":"1"}]`)
	s.disown("t", 0)
	s.disown("u", 0)
	s.verdict("Consumer a (an earlier release) does not obey pauses", "Consumer b has not applied its drain yet")
}

func TestUnreadablePausesFailTheVerdict(t *testing.T) {
	s := newStage(t)
	s.put(s.paths.Paused(), "{", 0)
	v, bad, err := groups.Verify(t.Context(), s.st, root, "g")
	if err != nil || len(bad) != 1 || v.Right || !strings.HasPrefix(v.Reasons[0], "Group g has pauses and drains that cannot be read") {
		t.Errorf("%+v, %v, %v", v, bad, err)
	}
}

func TestGroupWithOnlyAPauseExists(t *testing.T) {
	s := newStage(t)
	s.orders(pauseOfOne)
	if list, _, err := summaries(t.Context(), s.st, root); err != nil || len(list) != 1 {
		t.Errorf("%v, %v", list, err)
	}
	if gone, err := groups.Delete(t.Context(), s.st, root, "g", nil); err != nil || gone.Keys != 1 {
		t.Errorf("%+v, %v", gone, err)
	}
}

// A play writes a history as members and operators do. Each entry is a second after the one before.
type play struct {
	*stage
	now time.Time
}

func (p *play) write(ops ...registry.Op) {
	p.t.Helper()
	if _, err := p.st.Txn(p.t.Context(), registry.Txn{Then: ops}); err != nil {
		p.t.Fatal(err)
	}
	p.now = p.now.Add(time.Second)
}

func (p *play) moves(id, action string, why []history.Cause) {
	key := p.paths.Owner(partition("t", 0))
	op := registry.Delete(key)
	if action == registry.ActionClaimed {
		op = registry.Put(key, []byte(id+"-0"), p.leases[id])
	}
	rec := registry.HistoryRecord{Member: id, Action: action, Partitions: map[string][]string{"t": {"1-0"}}, Causes: why, Snapshot: p.st.Revision()}
	p.write(op, history.Put(p.paths, rec, p.now.UnixMilli(), 1))
}

func (p *play) claims(id, about, event string) {
	p.moves(id, registry.ActionClaimed, history.Of(about, event))
}

func (p *play) releases(id, about, event string) {
	p.moves(id, registry.ActionReleased, history.Of(about, event))
}

func (p *play) reserves(id string) {
	p.releases(id, id, history.Left)
	p.register(id, reserved(reading("t")))
	p.write(history.Departure(p.paths, id, history.Reserved, p.now))
}

func (p *play) withdraws(id, how string) {
	p.write(registry.Delete(p.paths.ID(id)), history.Departure(p.paths, id, how, p.now))
}

func (p *play) tells(f groups.HistoryFilter, want string) {
	p.t.Helper()
	list, bad, err := groups.History(p.t.Context(), p.st, root, "g", f)
	if err != nil || len(bad) > 0 {
		p.t.Fatal(err, bad)
	}
	var got string
	for _, e := range list {
		got += fmt.Sprintf("\n%s: %s", strings.TrimSpace(e.Member+" "+e.Action), show(e.Reason))
	}
	if want := strings.ReplaceAll(want, "\t", ""); got != want {
		p.t.Errorf("history%s\nwant%s", got, want)
	}
}

func newPlay(t *testing.T) *play {
	p := &play{newStage(t), time.Unix(1e9, 0)}
	p.topic("t", 1)
	p.register("a", reading("t"))
	p.register("b", reading("t"))
	p.claims("a", "a", history.Joined)
	return p
}

func TestHistoryOfReservations(t *testing.T) {
	p := newPlay(t)
	p.reserves("a")
	p.register("a", reading("t"))
	p.claims("a", "a", history.Joined)
	p.reserves("a")
	p.dies("a")
	p.claims("b", "a", history.Gone)
	p.tells(groups.HistoryFilter{}, `
		a claimed: a joined
		a released: a left and reserved its place
		a claimed: a joined
		a released: a left and reserved its place
		b claimed: the reservation of a ended`)
}

func TestHistoryOfADrain(t *testing.T) {
	p := newPlay(t)
	p.write(history.Order(p.paths, history.Drained, "member a", "ops", "new disk", p.now))
	p.withdraws("a", history.Drained)
	p.releases("a", "a", history.Drained)
	p.claims("b", "a", history.Gone)
	p.register("a", drained(reading("t")))
	p.write(history.Order(p.paths, history.Undrained, "member a", "ops", "", p.now))
	p.withdraws("a", history.Undrained)
	p.register("a", reading("t"))
	p.releases("b", "a", history.Joined)
	p.claims("a", "a", history.Undrained)
	p.dies("a")
	p.claims("b", "a", history.Gone)
	p.tells(groups.HistoryFilter{}, `
		a claimed: a joined
		drained: member a drained by ops: new disk
		a released: a was drained
		b claimed: a was drained
		undrained: member a undrained by ops
		b released: a is no longer drained
		a claimed: a is no longer drained
		a ended: a died (its session ended)
		b claimed: a died (its session ended)`)
}

func TestHistoryOfAPartitionHasItsPauses(t *testing.T) {
	p := newPlay(t)
	var ops []registry.Op
	for _, subject := range []string{"t:1", "t:0,7", "tt", "t", "all topics"} {
		ops = append(ops, history.Order(p.paths, history.Paused, subject, "ops", "", p.now))
	}
	for _, op := range ops { // they have one time, and must not overwrite each other
		p.write(op)
	}
	p.tells(groups.HistoryFilter{Only: map[string][]int32{"t": {0}}}, `
		a claimed: a joined
		paused: t:0,7 paused by ops
		paused: t paused by ops
		paused: all topics paused by ops`)
	if m := p.describe().LastMove; m.Cause != "a joined" {
		t.Errorf("last move: %s", m.Cause)
	}
}

func TestTrackerTellsOfPausesAndRestarts(t *testing.T) {
	tr := newTracked(t)
	tr.topic("t", 2)
	tr.register("a", reading("t"))
	tr.own("a", 0, "t", 0, 1)
	step := func(want string) {
		t.Helper()
		tr.now = tr.now.Add(20 * time.Second)
		var got []string
		for _, c := range append(tr.tracker.Step(tr.now, tr.now, tr.paint()), tr.tracker.Tick(tr.now.Add(10*time.Second))...) {
			got = append(got, c.Text)
		}
		if n, _ := tr.tracker.Ownerless(tr.now); strings.Join(got, "; ") != want || n != 0 {
			t.Errorf("%q with %d partitions without an owner, want %q", got, n, want)
		}
	}
	step("")
	tr.orders(pauseOfOne)
	step("rebalancing: paused by an operator")
	tr.disown("t", 1)
	step("stable after 20 s: 0 of 1 partitions changed owners")
	tr.disown("t", 0)
	tr.register("a", reserved(reading("t")))
	step("rebalancing: a left and reserved its place")
	step("")
	tr.register("a", reading("t"))
	tr.own("a", 0, "t", 0)
	step("rebalancing again: a joined; stable after 40 s: 0 of 1 partitions changed owners")
}

func TestPauseEndsWithItsTopic(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newStage(t)
		o := observe(t, s.st)
		listed := func(want string) {
			t.Helper()
			time.Sleep(10 * time.Second)
			var got []string
			for _, p := range o.Latest().Status().Placements {
				got = append(got, p.Text())
			}
			if strings.Join(got, "; ") != want {
				t.Errorf("%q, want %q", got, want)
			}
		}
		const first, second = "5f8a21f0-0000-4000-8000-000000000001", "5f8a21f0-0000-4000-8000-000000000002"
		create := func(id string) {
			s.put(root.Topic("t"), `{"version":1,"partitions":{"0":[1],"1":[1]},"topic_id":"`+id+`"}`, 0)
		}
		create(first)
		s.orders(`"pauses":[{"topic":"t","topic_id":"` + first + `","except":[{"topic":"t","partitions":[1]}],"by":"ops","timestamp":"1"}]`)
		listed("t except t:1, by ops")
		remove(t, s.st, root.Topic("t"))
		listed("")
		create(second)
		s.register("a", reading("t"))
		s.own("a", 0, "t", 0, 1)
		listed("")
		s.says(groups.StateStable)
	})
}

func TestTroublesOfPlacements(t *testing.T) {
	for want, setUp := range map[string]func(*stage){
		"": func(s *stage) {
			s.register("a", drained(reading("t")))
			s.register("b", reserved(reading("t")))
			s.orders(pauseOfOne + "," + drainOfA)
		},
		"paused_but_owned: t:1 at a": func(s *stage) {
			s.register("a", reading("t"))
			s.own("a", 0, "t", 0, 1)
			s.orders(pauseOfOne)
		},
		"order_ignored: a (an earlier release) does not obey pauses": func(s *stage) {
			s.member("a", byRange, map[string]int32{"t": 1})
			s.own("a", 0, "t", 0, 1)
			s.orders(pauseOfOne)
		},
		"only_drained: t is unread, because its only subscribers are drained: a": func(s *stage) {
			s.register("a", drained(reading("t")))
			s.orders(drainOfA)
		},
		"orders_unreadable: record /consumers/g/target/paused": func(s *stage) { s.put(s.paths.Paused(), "{", 0) },
	} {
		bubble.Test(t, func(t *testing.T) {
			s := newStage(t)
			s.put(root.Topic("t"), `{"version":1,"partitions":{"0":[],"1":[]},"home":{"0":1,"1":1},"no_log":true}`, 0)
			setUp(s)
			o := observe(t, s.st)
			time.Sleep(5 * time.Minute)
			var got []string
			for _, trouble := range o.Latest().Groups[0].Troubles {
				got = append(got, fmt.Sprint(trouble.Kind, ": ", trouble.Why))
			}
			if len(got) != min(len(want), 1) || !strings.HasPrefix(strings.Join(got, ""), want) {
				t.Errorf("%q, want %q", got, want)
			}
		})
	}
}

// shortLogs tells that each log has the offsets from 15 to 20.
type shortLogs struct{ slowBrokers }

func (shortLogs) ListOffsets(_ context.Context, partitions []registry.TopicPartition, timestamp int64) (map[registry.TopicPartition]int64, error) {
	bounds := map[registry.TopicPartition]int64{}
	for _, p := range partitions {
		bounds[p] = map[int64]int64{groupapi.Earliest: 15, groupapi.Latest: 20}[timestamp]
	}
	return bounds, nil
}

func TestRetentionThatPassesAPausedOffsetIsATrouble(t *testing.T) {
	for offset, want := range map[string]string{"15": "[]", "14": "[paused_records_lost]"} {
		bubble.Test(t, func(t *testing.T) {
			s := newStage(t)
			s.put(root.Topic("t"), `{"version":1,"partitions":{"0":[1],"1":[1]}}`, 0)
			s.put(root.Broker(1), `{"version":1,"host":"h","port":1}`, 0)
			s.register("a", reading("t"))
			s.own("a", 0, "t", 0)
			s.put(s.paths.Offset(registry.Partition{Topic: "t", Home: 1}), "20", 0)
			s.put(s.paths.Offset(registry.Partition{Topic: "t", Home: 1, Number: 1}), offset, 0)
			s.orders(pauseOfOne)
			o := groups.NewObserver()
			o.AskInstead(shortLogs{slowBrokers{churn.New(0)}})
			runObserver(t, o, groups.ObserverOptions{Store: s.st, Root: root})
			time.Sleep(time.Minute)
			var got []groups.TroubleKind
			for _, trouble := range o.Latest().Groups[0].Troubles {
				got = append(got, trouble.Kind)
			}
			if fmt.Sprint(got) != want {
				t.Errorf("at offset %s the troubles are %v, want %s", offset, got, want)
			}
		})
	}
}

func TestKafkaMembersIgnoreAPause(t *testing.T) {
	s := newStage(t)
	s.orders(pauseOfOne)
	s.put(s.paths.Protocol(), `{"version":1,"type":"classic"}`, 0)
	kvs, revision, err := registry.List(t.Context(), s.st, s.paths.Prefix(), 0)
	if err != nil {
		t.Fatal(err)
	}
	answer := groupapi.Classic{State: groupapi.StateStable, ProtocolType: groupapi.ConsumerProtocol, Members: []groupapi.ClassicMember{{ID: "k"}}}
	l, _ := groups.Read(root, "g", revision, kvs, groups.TopicIndex{}, answer)
	if got := fmt.Sprint(l.PlacementFaults()); got != "[Consumer k (a Kafka client) does not obey pauses]" {
		t.Error(got)
	}
}

func TestRestartsWithinTheWindowAreNotRestless(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := newPlay(t)
		o := observe(t, p.st)
		for range 20 {
			time.Sleep(5 * time.Second)
			p.now = time.Now()
			p.reserves("a")
			p.register("a", reading("t"))
			p.claims("a", "a", history.Joined)
		}
		time.Sleep(5 * time.Second)
		if f := o.Latest().Groups[0]; slices.ContainsFunc(f.Troubles, func(t groups.Trouble) bool { return t.Kind == groups.TroubleRebalancing }) {
			t.Errorf("%+v", f.Troubles)
		}
	})
}

// The other tests write the history by hand. Here real members write it.
func TestHistoryOfRealMembers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := &play{stage: newStage(t)}
		p.topic("t", 2)
		start := func(id string) (stop func()) {
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error)
			cfg := membership.Config{Store: p.st, Group: "g", ID: id, RestartWindow: 30 * time.Second, Subscription: membership.Subscription{Topics: map[string]int32{"t": 1}}}
			go func() {
				done <- membership.Run(ctx, cfg, func(ctx context.Context, _ *membership.Ownership) error { <-ctx.Done(); return nil })
			}()
			time.Sleep(10 * time.Second)
			return func() {
				cancel()
				if err := <-done; err != nil {
					t.Error(err)
				}
			}
		}
		order := func(fields, event, subject string) {
			p.write(registry.Put(p.paths.Paused(), []byte(`{`+fields+`}`), 0), history.Order(p.paths, event, subject, "ops", "", time.Now()))
			time.Sleep(10 * time.Second)
			p.verdict()
		}
		stopB := start("b")
		defer stopB()
		stopA := start("a")
		order(pauseOfOne, history.Paused, "t:1")
		order("", history.Resumed, "t:1")
		order(drainOfA, history.Drained, "member a")
		order("", history.Undrained, "member a")
		stopA()
		start("a")()
		time.Sleep(time.Minute)
		p.tells(groups.HistoryFilter{}, `
			b claimed: b joined
			b released: a joined
			a claimed: a joined
			paused: t:1 paused by ops
			b released: paused by an operator
			resumed: t:1 resumed by ops
			b claimed: resumed by an operator
			drained: member a drained by ops
			a released: a was drained
			b claimed: a was drained
			undrained: member a undrained by ops
			b released: a is no longer drained
			a claimed: a is no longer drained
			a released: a left and reserved its place
			a claimed: a joined
			a released: a left and reserved its place
			b claimed: the reservation of a ended`)
	})
}

func TestPlanMovesNoPartitionThatReturnsToItsReservedPlace(t *testing.T) {
	s := newStage(t)
	s.put(root.Topic("t"), `{"version":1,"partitions":{"0":[1],"1":[1]}}`, 0)
	s.register("a", reading("t"))
	s.own("a", 0, "t", 0)
	s.register("b", reserved(reading("t")))
	for without, want := range map[string]int{"": 0, "a": 1, "b": 1} {
		plan, _, err := groups.MakePlan(t.Context(), s.st, root, "g", groups.Change{Without: strings.Fields(without)})
		if err != nil || len(plan.Moves) != want {
			t.Errorf("without %q: %+v, %v; want %d moves", without, plan, err, want)
		}
	}
}

func TestMemberThatStopsSlowlyIsNotTakenForDrained(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newStage(t)
		s.put(root.Topic("t"), `{"version":1,"partitions":{"0":[],"1":[]},"home":{"0":1,"1":1},"no_log":true}`, 0)
		rec := drained(reading("t"))
		rec.Stopping = true
		s.register("a", rec)
		s.own("a", 0, "t", 0)
		o := observe(t, s.st)
		time.Sleep(20 * time.Second)
		troubles := o.Latest().Groups[0].Troubles
		if len(troubles) != 1 || !strings.HasPrefix(troubles[0].Why, "t:1: its only subscribers are stopping") {
			t.Errorf("troubles: %+v", troubles)
		}
	})
}
