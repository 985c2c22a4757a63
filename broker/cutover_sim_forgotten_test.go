//go:build integration

package broker

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/migrate"
)

// This file has the rolls to Kafka for which the operator has forgotten "muster offsets migrate".

func (a *app) membersInKafka() int {
	if g := a.e.kafka.GroupInfo(a.group); g != nil {
		return len(g.Members)
	}
	return 0
}

// runHeld runs the group at Muster in phase registry, and returns when the daemons hold it.
func (a *app) runHeld() {
	a.deploy(cutover.Muster)
	a.e.await("the daemons hold "+a.group, func() bool { return a.membersInKafka() == 1 })
}

// beginForgottenRoll starts a consumer at Kafka beside the one at Muster.
func (a *app) beginForgottenRoll() {
	a.runHeld()
	a.start(cutover.Kafka)
	time.Sleep(20 * time.Second)
	a.wantReader(cutover.Muster)
}

func (a *app) wantReader(want string) {
	a.e.t.Helper()
	for at, p := range a.pods {
		a.e.want("it reads at "+at, p.reads.Load(), at == want)
	}
}

var forgottenCases = map[string]func(*estate, *app){
	"the roll repeats nothing": func(e *estate, a *app) {
		a.beginForgottenRoll()
		e.want("the next step", *a.status().Next, "finish the roll to Kafka")
		a.wantObstacles()
		e.produce(estateLogs...)
		time.Sleep(3 * time.Second)
		a.stopAt(cutover.Muster)
		e.await("it reads at Kafka", a.reads)
		time.Sleep(10 * time.Second)
		e.want("repeated records", a.repeats(), int64(0))
		a.wantMoves(cutover.Intact, cutover.Intact)
		e.finishByNext()
	},
	"the migration comes late": func(e *estate, a *app) {
		a.beginForgottenRoll()
		a.migrate(migrate.Migrate, nil)
		e.want("the phase", *a.status().Phase, "dual")
		a.wantReader(cutover.Muster)
		e.finishByNext()
		e.want("repeated records", a.repeats(), int64(0))
	},
	"each daemon dies during the roll": func(e *estate, a *app) {
		a.beginForgottenRoll()
		for n := range e.daemons {
			e.kill(n)
			time.Sleep(30 * time.Second)
			e.start(n)
			time.Sleep(30 * time.Second)
			a.wantReader(cutover.Muster)
		}
		before := a.repeats()
		a.stopAt(cutover.Muster)
		e.await("it reads at Kafka", a.reads)
		e.want("repeated records", a.repeats(), before)
	},
	"the release waits for the last copy": func(e *estate, a *app) {
		a.beginForgottenRoll()
		refusal := e.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.TopicAuthorizationFailed, Count: -1})
		time.Sleep(10 * time.Second)
		a.stopAt(cutover.Muster)
		time.Sleep(time.Minute)
		e.want("it reads at Kafka", a.reads(), false)
		a.wantObstacles(survey.NotCopied, survey.StillHeld)
		refusal.Remove()
		e.await("it reads at Kafka", a.reads)
		e.want("repeated records", a.repeats(), int64(0))
	},
	"the hold ends after the last member": func(e *estate, a *app) {
		a.runHeld()
		a.stop()
		time.Sleep(2 * time.Second)
		e.want("the members in Kafka", a.membersInKafka(), 0)
		e.pause()
		a.wantObstacles()
		a.deploy(cutover.Kafka)
		e.want("repeated records", a.repeats(), int64(0))
	},
	"another client's offsets prevent the hold": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		e.raiseRetention()
		_, err := e.direct.Request(e.ctx, kafkaCommit(a.group, "", -1, formerLog, 10))
		e.must(err)
		a.deploy(cutover.Muster)
		time.Sleep(time.Minute)
		e.want("the group has had members in Kafka", e.kafka.GroupInfo(a.group).Epoch > 0, false)
	},
	"a commit just before the join ends the hold": func(e *estate, a *app) {
		e.raiseRetention()
		joins := make(chan struct{})
		e.kafka.ControlKey(int16(kmsg.JoinGroup), func(kmsg.Request) (kmsg.Response, error, bool) {
			e.kafka.DropControl()
			e.kafka.SleepControl(func() { _, _ = e.direct.Request(e.ctx, kafkaCommit(a.group, "", -1, formerLog, 10)) }) // the hold would stay after a failure
			close(joins)
			return nil, nil, false
		})
		a.deploy(cutover.Muster)
		<-joins
		time.Sleep(time.Minute)
		e.want("the members in Kafka", a.membersInKafka(), 0)
		a.wantReader(cutover.Muster)
	},
	"the holder does not hide offsets that another program raises": func(e *estate, a *app) {
		a.runHeld()
		a.stop()
		e.await("the hold ends", func() bool { return a.membersInKafka() == 0 })
		a.commitAtKafka(e.kafka.PartitionInfo("busy", 0).HighWatermark)
		time.Sleep(10 * time.Second)
		a.wantMoves(cutover.Intact, cutover.Unknown)
		e.want("it has run at Kafka", a.status().RanAtKafka, false)
	},
	"a return is refused while a client waits": func(e *estate, a *app) {
		a.beginForgottenRoll()
		a.start(cutover.ZooKeeper)
		e.want("the refusal names Kafka", strings.Contains(a.request(cutover.ActionReturn), "it has consumers at Kafka"), true)
		a.wantReader(cutover.Muster)
		a.stopAt(cutover.Muster)
		time.Sleep(time.Minute)
		a.wantReader(cutover.Kafka)
		e.want("repeated records", a.repeats(), int64(0))
	},
	"a return releases the hold": func(e *estate, a *app) {
		a.runHeld()
		a.start(cutover.ZooKeeper)
		e.want("the refusal", a.request(cutover.ActionReturn), "")
		e.want("the members in Kafka", a.membersInKafka(), 0)
		time.Sleep(time.Minute)
		a.wantReader(cutover.ZooKeeper)
		e.want("the members in Kafka", a.membersInKafka(), 0)
		// While the daemons still see the member that waits, they would move the group to it once more.
		a.stopAt(cutover.Muster)
		time.Sleep(time.Second)
		a.stop()
		a.wantObstacles()
		a.wantMoves(cutover.Intact, cutover.Intact)
	},
	"a roll back releases the hold": func(e *estate, a *app) {
		a.runHeld()
		a.deploy(cutover.ZooKeeper)
		a.wantReader(cutover.ZooKeeper)
		e.want("the members in Kafka", a.membersInKafka(), 0)
		a.stop()
		a.wantObstacles()
		e.want("repeated records", a.repeats(), int64(0))
	},
	"a refused hold is only reported": func(e *estate, a *app) {
		refusal := e.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.JoinGroup}, Err: kerr.GroupMaxSizeReached, Count: -1})
		a.deploy(cutover.Muster)
		for range 120 {
			time.Sleep(time.Second)
			a.wantReader(cutover.Muster)
		}
		e.want("the failure is reported", strings.Contains(e.failingWork(), "holding"), true)
		a.wantObstacles()
		refusal.Remove()
		e.await("the daemons hold it", func() bool { return a.membersInKafka() == 1 })
		time.Sleep(time.Minute)
		e.want("the failure is reported", strings.Contains(e.failingWork(), "holding"), false)
	},
	"a lost hold stops no consumer": func(e *estate, a *app) {
		a.beginForgottenRoll()
		e.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Heartbeat}, Err: kerr.CoordinatorNotAvailable, Count: -1,
			When: func(req kmsg.Request) bool { return req.(*kmsg.HeartbeatRequest).InstanceID != nil }})
		for range 180 {
			time.Sleep(time.Second)
			e.want("it reads at Muster", a.pods[cutover.Muster].reads.Load(), true)
		}
	},
	"a reset is followed": func(e *estate, a *app) {
		a.runHeld()
		a.reset()
		a.deploy(cutover.Kafka)
		e.await("it reads at Kafka", a.reads)
	},
}

func TestCutoverWithoutAMigration(t *testing.T) { playCases(t, forgottenCases) }

// The operator slips in the middle of such a roll. The consumers check that they skip nothing.
func TestCutoverSlipsWithoutAMigration(t *testing.T) {
	t.Parallel()
	for _, seed := range soak.Seeds(t, soak.Rounds(2, 60)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inEstate(t, seed, func(e *estate) {
				a := e.newApp("service", false)
				e.takeBackup()
				a.runHeld()
				if seed%3 > 0 {
					a.start(cutover.Kafka)
				}
				for i := 0; i < 4 && !e.t.Failed(); i++ {
					a.slip()
					e.checkStatus()
				}
				a.deploy(cutover.Kafka)
				e.checkStatus()
				e.finishByNext()
			})
		})
	}
}
