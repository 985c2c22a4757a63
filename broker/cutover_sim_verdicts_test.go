//go:build integration

package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/testkit/fault"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// These cases begin like cutoverCases. They check that verify and finish are true in both directions.
var verdictCases = map[string]func(*estate, *app){
	"lasting offsets under a short retention": func(e *estate, a *app) {
		e.acceptsRetention = false
		a.deploy(cutover.Muster)
		a.migrate(migrate.Migrate, nil)
		a.start(cutover.Kafka)
		a.stop(cutover.Kafka)
		e.await("it reads", a.reads)
		e.wantFinish(false, "recommit --expire shop")
		e.want("the warnings", len(e.survey().Warnings), 1)
		a.expire()
		e.wantFinish(true, "offsets.retention.minutes=1")
		e.finishByNext()
	},
	"a resting job under a short retention": func(e *estate, a *app) {
		e.acceptsRetention = false
		a.request(cutover.ActionTake)
		a.migrate(migrate.Migrate, nil)
		a.deploy(cutover.Kafka)
		a.expire()
		e.wantFinish(false, "known to rest for long")
		e.raiseRetention()
		e.want("the warnings", len(e.wantFinish(true, "").Warnings), 0)
		e.want("fragile", a.status().Fragile, false)
		e.finishByNext()
	},
	"an unknown retention is short": func(e *estate, a *app) {
		e.acceptsRetention = false
		e.raiseRetention()
		e.hidesRetention.Store(true)
		a.request(cutover.ActionTake)
		e.wantFinish(false, "DescribeConfigs")
		e.must(e.accept("", cutover.ShortRetention))
		e.wantFinish(true, "")
		e.longRetention.Store(false)
		e.hidesRetention.Store(false)
		e.wantFinish(false, "offsets.retention.minutes=1")
	},
	"finish names a group that has never run at Kafka": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		a.migrate(migrate.Migrate, nil)
		e.want("the place and the step", fmt.Sprint(a.status().At, " ", *a.status().Next), "muster start at Kafka")
		e.wantFinish(true, "group shop has never run at Kafka")
		a.deploy(cutover.Kafka)
		a.stop()
		e.want("the groups that never ran", len(e.wantFinish(true, "").NeverAtKafka), 0)
	},
	"a group rests at Kafka without a migration": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		a.deploy(cutover.Kafka)
		a.stop()
		a.wantObstacles()
		e.want("the place", a.status().At, survey.AtKafka)
	},
	"rewind at Kafka in phase dual": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.migrate(migrate.Migrate, nil)
		a.rollBackBadRelease()
		e.want("it reads", a.reads(), true)
		e.want("repeated records besides those of the rewind", a.repeats(), int64(0))
		a.wantMoves(cutover.Intact, cutover.Intact, cutover.Intact)
	},
	"rewind at Kafka in phase registry": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.rollBackBadRelease()
		e.want("verify fails", a.verifyFails(), false)
	},
	"rewind at Kafka before a Go member": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.migrate(migrate.Migrate, nil)
		a.deploy(cutover.Kafka)
		a.stop()
		a.rewindAtKafka()
		e.want("its offset", a.keyAtStartOfGoMember(e.store), "0")
	},
	"rewind at Kafka while the copier's state is unreadable": func(e *estate, a *app) {
		a.runAtKafkaAndStop()
		e.faults.readsOfCopies.On(e.t)
		a.rewindAtKafka()
		a.wantNoOffsetButTheRewound()
		e.faults.readsOfCopies.Off()
		a.deploy(cutover.Muster)
	},
	"rewind at Kafka while no key can be lowered": func(e *estate, a *app) {
		a.runAtKafkaAndStop()
		e.faults.writesOfOffsets.On(e.t)
		a.rewindAtKafka()
		a.wantNoOffsetButTheRewound()
		time.AfterFunc(20*time.Second, e.faults.writesOfOffsets.Off)
		e.want("the offset of a Go member", a.keyAtStartOfGoMember(e.store), "0")
	},
	"rewind at Kafka before a consumer of 0.8, while no key can be lowered": func(e *estate, a *app) {
		a.runAtKafkaAndStop()
		e.faults.writesOfOffsets.On(e.t)
		a.rewindAtKafka()
		time.AfterFunc(20*time.Second, e.faults.writesOfOffsets.Off)
		a.deploy(cutover.Muster)
		e.await("it reads", a.reads)
	},
	"rewind at Kafka while the logs are unknown": func(e *estate, a *app) {
		a.runAtKafkaAndStop()
		until := time.Now().Add(20 * time.Second)
		e.kafka.ControlKey(int16(kmsg.ListOffsets), func(req kmsg.Request) (kmsg.Response, error, bool) {
			e.kafka.KeepControl()
			return req.ResponseKind(), nil, time.Now().Before(until)
		})
		a.rewindAtKafka()
		a.wantNoOffsetButTheRewound()
		e.want("the offset of a Go member", a.keyAtStartOfGoMember(e.store), "0")
	},
	"rewind at Kafka before a worker": func(e *estate, a *app) {
		a.runAtKafkaAndStop()
		for _, flag := range []bool{true, false} { // a reader that does not register leaves the group at Kafka
			e.setFlag(flag)
			ctx, cancel := context.WithTimeout(e.ctx, time.Minute)
			_, err := cutover.Admit(ctx, workerStore{e.store, fault.On(e.t)}, "", a.group)
			cancel()
			e.must(err)
		}
		e.faults.writesOfOffsets.On(e.t)
		a.rewindAtKafka()
		time.AfterFunc(20*time.Second, e.faults.writesOfOffsets.Off)
		e.want("its offset", a.keyAtStartOfGoMember(workerStore{e.store, fault.On(e.t)}), "0")
	},
	"rewind at Kafka before a migration": func(e *estate, a *app) {
		a.runAtKafkaAndStop()
		a.rewindAtKafka()
		a.migrate(migrate.Migrate, nil)
		a.wantPhaseAndKafkasOffset(registry.StorageTopic, 0)
	},
	"rewind at Kafka before an advance": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.migrate(migrate.Migrate, nil)
		a.deploy(cutover.Kafka)
		a.stop()
		a.rewindAtKafka()
		a.migrate(migrate.Advance, nil)
		a.wantPhaseAndKafkasOffset(registry.StorageTopic, 0)
	},
	"rewind at Kafka before a migration, while no key can be lowered": func(e *estate, a *app) {
		a.runAtKafkaAndStop()
		e.faults.writesOfOffsets.On(e.t)
		a.rewindAtKafka()
		a.migrate(migrate.Migrate, migrate.Force{migrate.ByAhead: true})
		a.wantPhaseAndKafkasOffset(registry.StorageRegistry, 0)
	},
	"rewind at Kafka beyond the log before a migration": func(e *estate, a *app) {
		a.runAtKafkaAndStop()
		a.rewindAtKafka()
		e.must(e.kafka.DeleteRecords("busy", 0, 1))
		a.migrate(migrate.Migrate, nil)
		a.wantPhaseAndKafkasOffset(registry.StorageRegistry, 0)
	},
	"rewind at Kafka before a copy to another name": func(e *estate, a *app) {
		a.runAtKafkaAndStop()
		a.rewindAtKafka()
		e.withMigrator(func(m *migrate.Migrator) {
			_, err := m.Copy(e.ctx, a.group, "other", migrate.Options{Timeout: 30 * time.Second})
			e.must(err)
		})
		e.want("the copy", e.kafka.GroupInfo("other").Commits["busy"][0].Offset, int64(0))
	},
	"a partition is added while the group rests in ZooKeeper": func(e *estate, a *app) {
		a.loseOffset()
		a.wantObstacles(survey.NoOffset)
	},
	"rewind at Kafka before a return": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.deploy(cutover.Kafka)
		a.stop()
		a.rewindAtKafka()
		e.want("the refusal", a.request(cutover.ActionReturn), "")
		a.deploy(cutover.ZooKeeper)
	},
	"an offset that expires at Kafka deletes no key": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.deploy(cutover.Kafka)
		a.stop()
		key := a.key()
		time.Sleep(2 * retention)
		e.want("the key", a.key(), key)
	},
	"a topic is created again": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		e.must(e.kafka.DeleteTopic("quiet"))
		time.Sleep(2 * time.Minute)
		e.must(e.kafka.CreateTopic("quiet", 1, nil))
		time.Sleep(time.Minute)
		a.wantObstacles(survey.StaleNode)
		producer := e.kafkaClient() // the estate's own knows the old id
		defer producer.Close()
		e.must(producer.ProduceSync(e.ctx, &kgo.Record{Topic: "quiet"}).FirstErr())
		e.wantFinish(false, "records and no offset")
		a.wantObstacles(survey.NoOffset, survey.StaleNode)
		a.request(cutover.ActionReturn)
		a.wantMoves(cutover.Intact, cutover.Gap)
		e.want("the node", e.old.Get("/consumers/shop/offsets/quiet/0") != "", true)
	},
	"a group begins at Muster": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		e.setFlag(false)
		born := e.newbornApp("born")
		born.stop()
		e.pause()
		born.deploy(cutover.Kafka)
		born.wantMoves(cutover.Intact)
	},
	"a group begins at Muster beside a namesake": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		e.raiseRetention()
		for _, flag := range []bool{true, false} {
			e.setFlag(flag)
			name := fmt.Sprint("born-", flag)
			(&app{e: e, group: name}).commitAtKafka(1)
			born := e.newbornApp(name)
			time.Sleep(2 * time.Minute)
			born.wantObstacles(survey.NotCopied)
			born.stop()
			e.wantFinish(false, name+" lacks its offsets")
			e.want("the namesake's offset", e.kafka.GroupInfo(name).Commits["busy"][0].Offset, int64(1))
			born.followNext()
			born.wantObstacles()
		}
	},
	"a group that began at Muster leaves nothing behind": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		e.setFlag(false)
		born := e.newbornApp("born")
		born.stop()
		born.wantMoves()
		e.withTool(func(tool *groupapi.Client) {
			_, err := transfer.Stores{Registry: e.store, Topic: tool}.Delete(e.ctx, transfer.Deletion{Group: born.group, From: transfer.Which{Registry: true}})
			e.must(cmp.Or(err, cutover.AwaitCopies(e.ctx, e.store, "", born.group)))
		})
		kv, _, err := registry.GetKey(e.ctx, e.store, cutover.In("").Copies(born.group))
		e.must(err)
		g := cmp.Or(e.kafka.GroupInfo(born.group), &kfake.GroupInfo{})
		e.want("its state or its copies remain", kv != nil || len(g.Commits["busy"]) > 0, false)
	},
	"an ignored group gets no copy": func(e *estate, a *app) {
		pattern, err := cutover.ParsePattern("*")
		e.must(err)
		_, err = cutover.Ignore(e.ctx, e.store, "", cutover.Patterns{pattern}, false)
		e.must(err)
		a.deploy(cutover.Muster)
		e.setFlag(false)
		apps := []*app{a, e.newbornApp("born")}
		time.Sleep(2 * time.Minute)
		for _, b := range apps {
			e.want("Kafka has "+b.group, e.kafka.GroupInfo(b.group) != nil, false)
			b.wantObstacles(survey.NotCopied)
			b.stop()
		}
		_, err = cutover.Ignore(e.ctx, e.store, "", cutover.Patterns{pattern}, true)
		e.must(err)
		e.finishByNext()
	},
	"a returned group is rewound in ZooKeeper": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		a.request(cutover.ActionReturn)
		e.old.Put(a.offsetNode(estateLogs[0]), "0")
		time.Sleep(10 * time.Second)
		// A consumer of 0.8.2 with dual commit starts at the larger of the two offsets.
		e.want("where it starts", max(0, e.kafka.GroupInfo(a.group).Commits["busy"][0].Offset), int64(0))
	},
	"a client at Kafka comes after a hold, and commits nothing": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.migrate(migrate.Migrate, nil)
		time.Sleep(10 * time.Second)
		a.stop()
		e.pause()
		a.deploy(cutover.Kafka)
	},
	"one name for an old connector and a current client": func(e *estate, a *app) {
		c, err := groupapi.Dialer{Dial: e.dial}.NewClient([]string{kafkaAddress}, kgo.ConsumerGroup(a.group), kgo.ConsumeTopics(formerLog.Topic), kgo.DisableClientMetrics())
		e.must(err)
		defer c.Close()
		e.await("the client reads", func() bool { return c.BufferedFetchRecords() > 0 })
		a.deploy(cutover.Muster)
		for range 2 {
			a.wantObstacles(survey.NotCopied)
			e.want("the next step", *a.status().Next, "stop all, then muster offsets migrate shop")
			e.want("a move to Kafka is on record", slices.ContainsFunc(a.verifyMoves(), func(m survey.Move) bool { return m.To == cutover.Kafka && !m.Possible }), false)
			a.stop()
		}
		e.wantFinish(false, "shop lacks its offsets")
		c.Close()
		e.finishByNext()
	},
	"a partition without an offset is reset": func(e *estate, a *app) {
		a.loseOffset()
		a.request(cutover.ActionTake)
		a.wantObstacles(survey.NoOffset)
		e.wantFinish(false, "records and no offset")
		_, invented := e.kafka.GroupInfo(a.group).Commits["busy"][1]
		e.want("Kafka has an offset", invented, false)
		a.followNext()
		a.offsetless = false
		e.want("verify fails", a.verifyFails(), false)
		e.finishByNext()
	},
	"a partition without an offset is skipped at Muster": func(e *estate, a *app) { a.skipPartitionAt(cutover.Muster) },
	"a partition without an offset is skipped at Kafka":  func(e *estate, a *app) { a.skipPartitionAt(cutover.Kafka) },
	"a former topic is no gap and no lag": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		team := e.newAppOf(kind{formerTopic: true}, "team", false)
		for range 4 {
			team.wantObstacles()
			e.want("the lag is small", *team.status().Lag < 10, true)
			team.followNext()
		}
		team.wantMoves(cutover.Intact, cutover.Intact)
		team.stop()
		e.wantFinish(true, "team without former")
		e.want("its copy stays", e.kafka.GroupInfo(team.group).Commits[formerLog.Topic][0].Offset, int64(1))
	},
	"the operator names a former topic": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		job := e.newAppOf(kind{formerTopic: true}, "job", true)
		job.request(cutover.ActionTake)
		job.wantObstacles(survey.OutsideLog)
		e.want("a topic without offsets is refused", e.accept(job.group, cutover.FormerTopic, "other") != nil, true)
		e.must(e.accept(job.group, cutover.FormerTopic, formerLog.Topic))
		job.wantObstacles()
		job.wantMoves(cutover.Intact)
		e.wantFinish(true, "")
		job.job = false
		job.deploy(cutover.Muster)
		e.want("a topic that it reads is refused", e.accept(job.group, cutover.FormerTopic, "busy") != nil, true)
	},
	"a loss stays when its topic is given up": func(e *estate, _ *app) {
		a := e.newAppOf(kind{differentTopics: true}, "split", false)
		a.stop()
		a.request(cutover.ActionTake)
		e.produce(estateLogs[2], estateLogs[2], estateLogs[2])
		e.must(e.kafka.DeleteRecords("quiet", 0, e.kafka.PartitionInfo("quiet", 0).HighWatermark-1))
		time.Sleep(10 * time.Second)
		a.unprotected = true
		a.deploy(cutover.Muster)
		a.stop()
		a.only = "busy"
		time.Sleep(time.Second)
		a.deploy(cutover.Muster)
		e.want("verify fails", a.verifyFails(), true)
	},
	"a bypass stays": func(e *estate, a *app) {
		e.raiseRetention()
		a.deploy(cutover.Kafka)
		for _, step := range []func(){
			func() { a.stop() },
			func() { a.request(cutover.ActionTake) },
			func() { a.migrate(migrate.Migrate, migrate.Force{migrate.ByAhead: true}) },
			func() { a.deploy(cutover.Kafka) },
		} {
			step()
			e.want("verify fails", a.verifyFails(), true)
			e.wantFinish(false, "shop may have skipped records")
		}
		a.followNext()
		e.wantFinish(true, "")
	},
	"a bypass stays when Kafka's offsets expire": func(e *estate, a *app) {
		a.deploy(cutover.Kafka)
		a.stop()
		for _, step := range []func(){
			func() {},
			func() { time.Sleep(2 * retention) },
			func() { a.request(cutover.ActionTake) },
		} {
			step()
			e.want("verify fails", a.verifyFails(), true)
		}
		a.wantObstacles(survey.Bypassed)
		a.followNext()
		e.wantFinish(true, "")
	},
	"a forced return of a group at Kafka is no bypass": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		a.deploy(cutover.Kafka)
		e.want("the refusal", a.send(cutover.Request{Action: cutover.ActionReturn, IgnoreReaders: true}), "")
		e.want("verify fails", a.verifyFails(), false)
	},
	"a stray takes no group from its consumers at Kafka": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.deploy(cutover.Kafka)
		a.start(cutover.ZooKeeper)
		time.Sleep(10 * time.Second)
		e.want("the stray reads", a.pods[cutover.ZooKeeper].reads.Load(), false)
		e.want("its place", a.status().At, survey.Split)
		a.stopAt(cutover.ZooKeeper)
		time.Sleep(10 * time.Second)
		e.want("verify fails", a.verifyFails(), false)
	},
	"a group rolls from Kafka back to ZooKeeper": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.start(cutover.Kafka)
		a.start(cutover.ZooKeeper)
		a.stopAt(cutover.Muster) // before the copier has seen the consumer at Kafka
		time.Sleep(time.Second)
		e.want("it is at Muster", a.isHere(), true)
		time.Sleep(10 * time.Second)
		a.stopAt(cutover.Kafka)
		time.Sleep(5 * time.Minute)
		e.await("the stray reads", a.reads)
	},
	"a stray takes no group while Kafka does not say whether its consumers still run": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.deploy(cutover.Kafka)
		e.kafka.ControlKey(int16(kmsg.DescribeGroups), func(kmsg.Request) (kmsg.Response, error, bool) {
			e.kafka.KeepControl()
			return nil, errors.New("the broker restarts"), true
		})
		a.start(cutover.ZooKeeper)
		time.Sleep(time.Minute)
		e.want("it is at Muster", a.isHere(), true)
	},
	"a return waits for the consumers at Kafka": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		a.deploy(cutover.Kafka)
		refusal := a.request(cutover.ActionReturn)
		e.want("the refusal "+refusal+" names Kafka and the flag", strings.Contains(refusal, "at Kafka") && strings.Contains(refusal, "--force readers"), true)
		a.stop()
		e.want("the refusal", a.request(cutover.ActionReturn), "")
	},
	"a bypass stays after its replay": func(e *estate, a *app) {
		a.deploy(cutover.Kafka)
		a.stop()
		a.request(cutover.ActionTake)
		e.must(e.accept(a.group, survey.KafkaAhead))
		e.want("verify fails", a.verifyFails(), true)
		a.resetBy(transfer.Reset{Aim: transfer.ToEarliest, Store: transfer.Which{Registry: true, Topic: true}})
		e.want("verify fails", a.verifyFails(), true)
		e.must(e.accept(a.group, survey.Bypassed))
		e.wantFinish(true, "")
	},
	"a start at Kafka after its offsets have expired": func(e *estate, a *app) {
		e.hidesRetention.Store(true) // otherwise the daemons commit them again
		a.request(cutover.ActionTake)
		a.migrate(migrate.Migrate, nil)
		a.deploy(cutover.Kafka)
		a.stop()
		time.Sleep(2 * retention)
		a.wantObstacles(survey.MissingAtKafka)
		a.deploy(cutover.Kafka)
		e.want("verify fails", a.verifyFails(), true)
		e.finishByNext()
	},
	"a tool raises the offsets at Kafka": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		time.Sleep(10 * time.Second)
		a.commitAtKafka(e.kafka.PartitionInfo("busy", 0).HighWatermark)
		a.wantMoves(cutover.Intact, cutover.Unknown)
		e.wantFinish(true, "group shop has never run at Kafka")
	},
	"a filter selects a topic that is created during a rest": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		ctx, cancel := context.WithTimeout(e.ctx, 20*time.Second)
		defer cancel()
		cfg := membership.Config{Store: e.store, Group: a.group, Subscription: membership.Subscription{Pattern: registry.PatternWhiteList, Filter: "busy.*|quiet", Streams: 1}, Logger: e.log}
		_ = membership.Run(ctx, cfg, func(ctx context.Context, _ *membership.Ownership) error { <-ctx.Done(); return nil }) // it ends with ctx
		a.wantObstacles()
		e.must(e.kafka.CreateTopic("busy-too", 1, nil))
		e.produce(registry.TopicPartition{Topic: "busy-too"})
		time.Sleep(time.Minute)
		a.wantObstacles(survey.NoOffset)
		e.finishByNext()
	},
	"deleted offsets are no deleted topic": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		e.setFlag(false)
		e.withTool(func(tool *groupapi.Client) {
			_, err := transfer.Stores{Registry: e.store, Topic: tool}.Delete(e.ctx,
				transfer.Deletion{Group: a.group, From: transfer.Which{Registry: true, Topic: true}, Only: []transfer.Selection{{Topic: "busy"}}})
			e.must(err)
		})
		time.Sleep(20 * time.Second)
		a.wantObstacles()
	},
	"a bypass without the flag": func(e *estate, a *app) {
		e.setFlag(false)
		a.deploy(cutover.Kafka)
		a.wantObstacles(survey.Bypassed)
		a.stop()
		e.want("verify fails", a.verifyFails(), true)
		e.checkStatus()
		e.finishByNext()
	},
	"an acceptance ends one finding": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		a.unprotected = true
		for range 2 {
			time.Sleep(20 * time.Second)
			e.must(e.kafka.DeleteRecords("busy", 0, e.kafka.PartitionInfo("busy", 0).HighWatermark-1))
			time.Sleep(10 * time.Second)
			a.deploy(cutover.Muster)
			a.stop()
			e.wantFinish(false, "may have skipped")
			e.want("another finding is refused", e.accept(a.group, survey.Bypassed) != nil, true)
			e.must(e.accept(a.group, survey.Skipped))
			a.wantObstacles()
			e.wantFinish(true, "")
		}
		a.wantMoves(cutover.Intact, cutover.Gap, cutover.Gap)
		e.want("the copy goes on", fmt.Sprint(e.kafka.GroupInfo(a.group).Commits["busy"][0].Offset), a.key())
	},
	"the log drops only one offset": func(e *estate, a *app) {
		e.produce(estateLogs[2])
		e.must(e.kafka.DeleteRecords("quiet", 0, e.kafka.PartitionInfo("quiet", 0).HighWatermark))
		a.request(cutover.ActionTake)
		a.followNext()
		e.want("verify fails", a.verifyFails(), false)
		e.wantFinish(true, "neither known to be intact")
	},
	"a job that commits through many sessions": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		job := e.newAppOf(kind{sparkDir: "offsets"}, "etl", true)
		job.deploy(cutover.Muster)
		job.migrate(migrate.Migrate, nil)
		e.pause()
		job.start(cutover.Muster)
		e.await("it reads", job.reads)
		job.stop()
		time.Sleep(time.Second)
		e.want("the next step", strings.HasPrefix(*job.status().Next, "stop all, then wait"), true)
		e.finishByNext()
	},
}

func TestCutoverVerdicts(t *testing.T) { playCases(t, verdictCases) }

// skipPartitionAt starts a taken group that lacks an offset, and checks that the loss stays on record.
func (a *app) skipPartitionAt(at string) {
	a.loseOffset()
	a.request(cutover.ActionTake)
	a.deploy(at)
	a.e.mu.Lock()
	skipped := len(a.skipped)
	a.e.mu.Unlock()
	a.e.want("it has skipped records", skipped, 1)
	a.stop()
	a.wantObstacles(survey.Skipped)
	a.e.wantFinish(false, "may have skipped")
	a.e.finishByNext()
}

// runAtKafkaAndStop leaves the group stopped in phase registry, with Kafka's own clients as its last consumers.
func (a *app) runAtKafkaAndStop() {
	a.deploy(cutover.Muster)
	a.deploy(cutover.Kafka)
	a.stop()
}

// wantPhaseAndKafkasOffset checks the phase of the group's migration, and Kafka's offset of the first partition.
func (a *app) wantPhaseAndKafkasOffset(phase string, offset int64) {
	a.e.t.Helper()
	a.e.want("Kafka's offset", a.e.kafka.GroupInfo(a.group).Commits["busy"][0].Offset, offset)
	a.e.want("the phase", *cmp.Or(a.status().Phase, new(registry.StorageRegistry)), phase)
}

// wantNoOffsetButTheRewound fetches an offset from the registry as a consumer of 0.8 does. The fetch may fail.
func (a *app) wantNoOffsetButTheRewound() {
	c := a.e.oldClient("127.0.0.1:1", kversion.V0_8_1())
	defer c.Close()
	req := &kmsg.OffsetFetchRequest{Group: a.group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "busy", Partitions: []int32{0}}}}
	resp, err := c.SeedBrokers()[0].Request(a.e.ctx, req)
	a.e.must(err)
	if p := resp.(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0]; p.ErrorCode == 0 {
		a.e.want("the offset of an old consumer", p.Offset, int64(0))
	}
}

// keyAtStartOfGoMember returns the registry's offset of the first partition at the time when a member gets its partitions.
func (a *app) keyAtStartOfGoMember(st registry.Store) string {
	ctx, cancel := context.WithTimeout(a.e.ctx, 2*time.Minute)
	defer cancel()
	found := make(chan string, 3)
	cfg := membership.Config{Store: st, Group: a.group, Subscription: membership.Subscription{Topics: map[string]int32{"busy": 1}}, Logger: a.e.log}
	a.e.must(membership.Run(ctx, cfg, func(context.Context, *membership.Ownership) error {
		found <- a.key()
		cancel()
		return nil
	}))
	found <- "none, because the member got no partition"
	return <-found
}

// A workerStore refuses requests to the copier, as etcd does for a worker's profile.
type workerStore struct {
	registry.Store
	refusal *fault.Switch
}

func (s workerStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if len(t.Then) > 0 && strings.HasPrefix(t.Then[0].Key, cutover.In("").Dir(cutover.DirRecopy)) && s.refusal.Fire() {
		return registry.TxnResult{}, registry.ErrPermission
	}
	return s.Store.Txn(ctx, t)
}
