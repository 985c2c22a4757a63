//go:build integration

package broker

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// migrateAndRun migrates the group, runs it at Kafka, and stops it. It returns the offset of the first partition.
func (a *app) migrateAndRun() int64 {
	a.request(cutover.ActionTake)
	a.e.must(a.tryMigration(migrate.Options{}))
	a.deploy(cutover.Kafka)
	a.stop()
	return a.offsetAtKafka(estateLogs[0])
}

// wantAlarm checks whether the doctor, and with it "muster status", fails and names the recommit.
func (a *app) wantAlarm(want bool) {
	a.e.t.Helper()
	report, err := (&doctor.Doctor{Store: a.e.store, Ask: doctor.Network(a.e.options().Dialer)}).Examine(a.e.ctx)
	a.e.must(err)
	alarm := false
	for _, f := range report.Findings {
		alarm = alarm || (f.Severity != doctor.Notice && strings.Contains(f.What, "muster cutover recommit "+a.group))
	}
	a.e.want("the alarm", alarm, want)
}

func TestCutoverRestoresExpiredOffsets(t *testing.T) {
	wantRestored := func(e *estate, a *app, offset int64) {
		e.t.Helper()
		e.want("Kafka has expired the offset", a.hasExpired(), true)
		e.want("Kafka's offset", a.offsetAtKafka(estateLogs[0]), offset)
		e.want("the offset that does not expire", a.lastingOffsets()[estateLogs[0]], offset)
		a.wantObstacles()
		a.wantAlarm(false)
	}
	cases := map[string]func(*estate, *app){
		"while no daemon runs": func(e *estate, a *app) {
			a.migrateAndRun()
			time.Sleep(10 * time.Second)
			e.killAll()
			time.Sleep(2 * retention)
			e.restartAll()
			time.Sleep(20 * time.Second)
			wantRestored(e, a, a.keyOffset())
		},
		"Kafka refuses for a while": func(e *estate, a *app) {
			offset := a.migrateAndRun()
			refusal := e.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.TopicAuthorizationFailed, Count: -1})
			time.Sleep(3 * retention)
			e.want("the failure is reported", strings.Contains(e.failingWork(), "shop"), true)
			a.wantAlarm(true)
			e.restartAll()
			refusal.Remove()
			time.Sleep(time.Minute)
			wantRestored(e, a, offset)
		},
		"a later deletion stays": func(e *estate, a *app) {
			a.migrateAndRun()
			time.Sleep(2 * retention)
			a.deleteOffsetAtKafka(estateLogs[0])
			a.wantOffsetAtKafka(estateLogs[0], -1)
			a.wantAlarm(true)
		},
		"finish still asks about the retention": func(e *estate, a *app) {
			e.acceptsRetention = false
			a.migrateAndRun()
			time.Sleep(2 * retention)
			e.wantFinish(false, "offsets.retention.minutes")
		},
	}
	for name, run := range map[string]func(*app){
		"in phase topic":    func(a *app) { a.migrateAndRun() },
		"in phase registry": (*app).runAtKafkaAndStop,
		"in phase dual": func(a *app) {
			a.deploy(cutover.Muster)
			a.migrate(migrate.Migrate, nil)
			a.deploy(cutover.Kafka)
			a.stop()
		},
		"after a partition was added": func(a *app) {
			a.migrateAndRun()
			time.Sleep(50 * time.Second)
			a.e.addPartitionTo("quiet")
		},
	} {
		cases[name] = func(e *estate, a *app) {
			run(a)
			offset, repeats := a.offsetAtKafka(estateLogs[0]), a.repeats()
			time.Sleep(2 * retention)
			wantRestored(e, a, offset)
			a.deploy(cutover.Kafka)
			e.want("repeated records", a.repeats(), repeats)
			a.wantMoves(cutover.Intact, cutover.Intact)
		}
	}
	playCases(t, cases)
}

func TestCutoverReportsVanishedOffsets(t *testing.T) {
	cases := map[string]func(*estate, *app){
		"the registry has no offset in the topic": func(e *estate, a *app) {
			e.raiseRetention()
			a.migrateAndRun()
			later := registry.TopicPartition{Topic: "later"}
			e.must(e.kafka.CreateTopic(later.Topic, 1, nil))
			e.produceAnew(later)
			_, err := e.direct.Request(e.ctx, kafkaCommit(a.group, "", -1, later, 2))
			e.must(err)
			a.wantOffsetAtKafka(later, 2)
			a.deleteOffsetAtKafka(later)
			a.wantOffsetAtKafka(later, -1)
			e.want("the alarm", strings.Contains(e.findings(), "kafka-offsets-missing"), true)
			a.followNext()
			e.want("the alarm", strings.Contains(e.findings(), "kafka-offsets-missing"), false)
		},
		"the retention is unknown": func(e *estate, a *app) {
			e.hidesRetention.Store(true)
			a.migrateAndRun()
			time.Sleep(2 * retention)
			a.wantOffsetAtKafka(estateLogs[0], -1)
			a.wantAlarm(true)
		},
	}
	for name, end := range map[string]func(*estate, *app){
		"until a recommit":           func(_ *estate, a *app) { a.followNext() },
		"until the loss is accepted": func(e *estate, a *app) { e.must(e.accept(a.group, survey.MissingAtKafka)) },
		"until the group is ignored": func(e *estate, a *app) {
			pattern, err := cutover.ParsePattern(a.group)
			e.must(err)
			_, err = cutover.Ignore(e.ctx, e.store, "", cutover.Patterns{pattern}, false)
			e.must(err)
		},
	} {
		cases[name] = func(e *estate, a *app) {
			e.raiseRetention()
			a.migrateAndRun()
			time.Sleep(2 * retention)
			a.wantAlarm(false)
			a.deleteOffsetAtKafka(estateLogs[0])
			a.wantOffsetAtKafka(estateLogs[0], -1)
			a.wantAlarm(true)
			end(e, a)
			a.wantAlarm(false)
		}
	}
	playCases(t, cases)
}

func (a *app) hasExpired() bool {
	a.e.mu.Lock()
	defer a.e.mu.Unlock()
	return a.expired[estateLogs[0]]
}

func (a *app) keyOffset() int64 {
	offset, err := strconv.ParseInt(a.key(), 10, 64)
	a.e.must(err)
	return offset
}
