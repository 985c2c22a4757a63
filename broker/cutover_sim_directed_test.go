//go:build integration

package broker

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/oldzk/spout"
	"github.com/muster-io/muster/internal/testkit/mutate"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// Each case begins with a group that has run in ZooKeeper, and has stopped. Its consumers check that they skip nothing.
var cutoverCases = map[string]func(*estate, *app){
	"guide": func(e *estate, a *app) {
		a.deploy(cutover.ZooKeeper)
		for a.followNext() {
			e.pause()
			a.wantObstacles()
		}
		a.wantMoves(cutover.Intact, cutover.Intact)
		e.want("repeated records", a.repeats(), int64(0))
		e.want("finished", e.finish().Finished, true)
	},
	"resting job": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		a.migrate(migrate.Migrate, nil)
		revision := func() int64 {
			e.pause()
			kvs, _, err := registry.List(e.ctx, e.store, cutover.In("").Copies(a.group), 0)
			e.must(err)
			return kvs[0].ModRevision + e.kafka.GroupInfo(a.group).Commits["quiet"][0].At.Unix()
		}
		e.pause()
		a.wantObstacles()
		e.want("the last writes", revision(), revision())
		e.finishByNext()
	},
	"own layout": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		job := e.newAppOf(kind{sparkDir: "positions"}, "etl", true)
		for range 2 {
			e.want("ZooKeeper is released", e.survey().Released(), false)
			job.wantObstacles(survey.OwnLayout)
			job.followNext()
			job.deploy(cutover.Muster)
			e.want("ZooKeeper is released", e.survey().Released(), true)
			e.want("finished", e.finish().Finished, false)
			e.want("the refusal", job.request(cutover.ActionReturn), "")
			job.deploy(cutover.ZooKeeper)
		}
		e.want("repeated records", job.repeats(), int64(0))
	},
	"job that stays in ZooKeeper": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		job := e.newAppOf(kind{sparkDir: "offsets"}, "etl", true)
		job.request(cutover.ActionTake)
		job.migrate(migrate.Migrate, nil)
		job.deploy(cutover.ZooKeeper)
		time.Sleep(time.Minute)
		job.wantObstacles(survey.LateCommits)
		e.want("ZooKeeper is released", e.survey().Released(), false)
		e.finishByNext()
	},
	"hold after a job": func(e *estate, _ *app) {
		job := e.newAppOf(kind{sparkDir: "offsets"}, "etl", true)
		job.request(cutover.ActionTake)
		job.migrate(migrate.Migrate, nil)
		job.deploy(cutover.Muster)
		e.want("the next step", *job.status().Next, "muster offsets release etl")
		job.deploy(cutover.Kafka)
		job.wantObstacles(survey.StillHeld)
		job.followNext()
		e.await("it reads", job.reads)
	},
	"log overtakes a resting group": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		time.Sleep(20 * time.Second)
		e.must(e.kafka.DeleteRecords("busy", 0, e.kafka.PartitionInfo("busy", 0).HighWatermark-1))
		a.overtaken = true
		e.want("finished", e.finish().Finished, false)
		a.wantObstacles(survey.OutsideLog)
		e.finishByNext()
	},
	"return with offsets.storage=kafka": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		a.commitAtKafka(1)
		a.request(cutover.ActionReturn)
		time.Sleep(10 * time.Second)
		e.want("the copy stays", e.kafka.GroupInfo(a.group).Commits["quiet"][0].Offset >= 0, true)
	},
	"right to describe only": func(e *estate, a *app) {
		e.kafka.ControlKey(int16(kmsg.DescribeGroups), func(req kmsg.Request) (kmsg.Response, error, bool) {
			e.kafka.KeepControl()
			resp := &kmsg.DescribeGroupsResponse{Version: req.GetVersion()}
			for _, name := range req.(*kmsg.DescribeGroupsRequest).Groups {
				resp.Groups = append(resp.Groups, kmsg.DescribeGroupsResponseGroup{Group: name, State: "Dead", AuthorizedOperations: 1 << kmsg.ACLOperationDescribe})
			}
			return resp, nil, true
		})
		a.wantObstacles(survey.GroupDenied)
	},
	"second address": func(e *estate, _ *app) {
		a := e.newAppOf(kind{brokers: kafkaAddress}, "pixy", false)
		a.deploy(cutover.Muster)
		e.want("the obstacle", a.status().Has(survey.SecondAddress), true)
		a.migrate(migrate.Migrate, nil)
		time.Sleep(10 * time.Second)
		e.finishByNext()
		e.want("repeated records", a.repeats(), int64(0))
	},
	"second address under a hold": func(e *estate, _ *app) {
		a := e.newAppOf(kind{brokers: kafkaAddress}, "pixy", false)
		a.stop()
		a.request(cutover.ActionTake)
		a.migrate(migrate.Migrate, migrate.Force{migrate.ByAhead: true})
		a.deploy(cutover.Muster)
		time.Sleep(2 * time.Minute)
		e.want("the group is held", len(e.kafka.GroupInfo(a.group).Members), 1)
		a.wantObstacles(survey.SecondAddress)
		a.followNext()
		a.wantObstacles()
	},
	"lookalike": func(e *estate, _ *app) {
		a := e.newAppOf(kind{lookalike: true}, "elodina", false)
		a.wantObstacles(survey.CannotRoll, survey.OwnLayout)
		e.finishByNext()
		e.want("repeated records", a.repeats(), int64(0))
	},
	"bypass with own nodes": func(e *estate, _ *app) {
		e.newAppOf(kind{lookalike: true}, "elodina", false).deploy(cutover.Kafka)
		e.finishByNext()
	},
	"different topics": func(e *estate, _ *app) {
		a := e.newAppOf(kind{differentTopics: true}, "split", false)
		a.wantObstacles(survey.DifferentTopics)
		for _, roll := range [][2]string{{cutover.ZooKeeper, cutover.Muster}, {cutover.Muster, cutover.Kafka}} {
			a.stop()
			a.only = "quiet"
			a.deploy(roll[0])
			a.only = "busy"
			a.start(roll[1])
			time.Sleep(15 * time.Second)
			e.want("the unread topic counts in the lag", *a.status().Lag >= 10, true)
			e.want("the next step", *a.status().Next, cutover.MoveTogether)
			a.followNext()
			a.followNext()
		}
		e.finishByNext()
	},
	"no migration": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.stop()
		a.reset()
		e.pause()
		a.deploy(cutover.Kafka)
		a.wantObstacles()
		a.wantMoves(cutover.Intact, cutover.Intact)
	},
	"offsets.storage=kafka": func(e *estate, switched *app) {
		a := &app{e: e, group: "stored"}
		e.mu.Lock()
		a.expired, e.apps = map[registry.TopicPartition]bool{}, append(e.apps, a)
		e.mu.Unlock()
		e.old.Put("/consumers/stored/owners/busy", "")
		for offset := range int64(2) {
			a.request(cutover.ActionReturn)
			time.Sleep(time.Second)
			a.commitAtKafka(offset)
			a.request(cutover.ActionTake)
			time.Sleep(2 * retention)
			e.want("the offset from before the take", a.fetchAsOld(), offset)
		}
		resp := e.askAsOld(kafkaCommit(a.group, "", -1, estateLogs[0], 2)).(*kmsg.OffsetCommitResponse)
		e.must(kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode))
		time.Sleep(12 * retention) // the hold ends first
		e.want("the offset from Muster", a.fetchAsOld(), int64(2))

		switched.request(cutover.ActionTake)
		e.want("the offset after a change of the setting", fmt.Sprint(switched.fetchAsOld()), switched.key())
	},
	"return": func(e *estate, a *app) {
		for range 2 {
			a.request(cutover.ActionTake)
			e.want("the copy", fmt.Sprint(e.kafka.GroupInfo(a.group).Commits["busy"][0].Offset), a.key())
			a.request(cutover.ActionReturn)
			e.await("the old offset checker finds no copy", func() bool { return e.kafka.GroupInfo(a.group).Commits["busy"][0].Offset == -1 })
		}
	},
	"odd nodes": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		const path = "/consumers/storm"
		e.old.Put(path+"/partition_0", `{"topology":{"id":"t-1","name":"t"},"offset":1,"partition":0,"broker":{"host":"k","port":9092},"topic":"busy"}`)
		spouts, err := spout.ReadAllOld(e.ctx, e.store, "", "", e.options().ZooKeeperLogin, []string{path})
		e.must(err)
		time.Sleep(time.Minute)
		_, err = spout.Copy(e.ctx, e.store, "", spouts[0], spout.CopyOptions{})
		e.must(err)
		time.Sleep(20 * time.Second)
		e.setFlag(false)
		e.want("ZooKeeper is released", e.survey().Released(), true)

		e.setFlag(true)
		e.old.Put("/consumers/shop/positions", "1")
		a.request(cutover.ActionTake)
		e.old.Put("/consumers/odd/offsets/busy/partition_0", "1")
		e.want("the take is refused", (&app{e: e, group: "odd"}).request(cutover.ActionTake) != "", true)
		time.Sleep(20 * time.Second)
		e.setFlag(false)
		e.want("ZooKeeper is released", e.survey().Released(), false)
		e.want("finish warns", strings.Contains(fmt.Sprint(e.finish().Warnings), "shop has nodes outside"), true)
	},
	"log with another topic id": func(e *estate, a *app) {
		e.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Err: kerr.InconsistentTopicID, Count: -1,
			When: func(req kmsg.Request) bool { return req.GetVersion() >= 13 }})
		c, err := groupapi.Dialer{Dial: e.dial}.NewClient([]string{"127.0.0.1:1"}, kgo.ConsumeTopics("quiet"), kgo.DisableClientMetrics())
		e.must(err)
		defer c.Close()
		e.await("a consumer at Muster gets records", func() bool { return c.BufferedFetchRecords() > 0 })
	},
	"no lasting commits": func(e *estate, a *app) {
		versions, err := (&kmsg.ApiVersionsRequest{ClientSoftwareName: "test", ClientSoftwareVersion: "1"}).RequestWith(e.ctx, e.direct)
		e.must(err)
		for i, k := range versions.ApiKeys {
			if k.ApiKey == int16(kmsg.OffsetCommit) {
				versions.ApiKeys[i].MinVersion = 5
			}
		}
		e.kafka.ControlKey(int16(kmsg.ApiVersions), func(req kmsg.Request) (kmsg.Response, error, bool) {
			e.kafka.KeepControl()
			return &kmsg.ApiVersionsResponse{Version: req.GetVersion(), ApiKeys: versions.ApiKeys}, nil, true
		})
		e.restartAll()
		a.request(cutover.ActionTake)
		a.wantObstacles(survey.MayExpire)
		e.want("finished", e.finish().Finished, false)
		a.deploy(cutover.Kafka)
	},
	"dropped flag": func(e *estate, a *app) {
		e.setFlag(false)
		a.deploy(cutover.Muster)
		e.want("it reads", a.reads(), false)
		e.want("ZooKeeper is released", e.survey().Released(), false)
		e.want("finished", e.finish().Finished, false)
		e.setFlag(true)
		e.await("it reads", a.reads)
		e.setFlag(false)
		e.want("ZooKeeper is released", e.survey().Released(), true)
	},
	"ignore and import": func(e *estate, a *app) {
		pattern, err := cutover.ParsePattern("sh*")
		e.must(err)
		for _, flag := range []bool{true, false} {
			e.setFlag(flag)
			for _, undo := range []bool{false, true} {
				_, err := cutover.Ignore(e.ctx, e.store, "", cutover.Patterns{pattern}, undo)
				e.must(err)
				time.Sleep(20 * time.Second)
				e.want("ZooKeeper is released", e.survey().Released(), !undo)
			}
		}
		var lines []transfer.Line
		for _, p := range estateLogs {
			lines = append(lines, transfer.Line{Group: a.group, Topic: p.Topic, Partition: p.Number, Offset: 1})
		}
		e.withTool(func(tool *groupapi.Client) {
			_, err := transfer.Stores{Registry: e.store, Topic: tool}.Import(e.ctx, transfer.Import{Lines: lines})
			e.must(err)
		})
		e.want("finished", e.finish().Finished, true)
		e.want("the copy of an imported offset", e.kafka.GroupInfo(a.group).Commits["busy"][0].Offset, int64(1))
		a.deploy(cutover.Muster)
		e.want("it reads", a.reads(), true)
	},
	"write-back": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.stop()
		time.Sleep(time.Second)
		e.want("the old ZooKeeper's offset", e.old.Get("/consumers/shop/offsets/busy/0"), a.key())
		a.wantObstacles()
		a.reset()
		a.request(cutover.ActionTake)
		e.want("the old ZooKeeper's offset after a reset", e.old.Get("/consumers/shop/offsets/busy/0"), "0")
		a.deploy(cutover.Muster)
		e.old.Put("/consumers/shop/offsets/busy/0", "1")
		e.pause()
		e.want("another client's commit", e.old.Get("/consumers/shop/offsets/busy/0"), "1")
	},
	"wiped cluster": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		e.pause()
		e.pause()
		a.stop()
		e.wipe()
		a.start(cutover.ZooKeeper)
		a.deploy(cutover.Muster)
		e.want("it reads", a.reads(), false)
		e.want("the obstacle", a.status().Has(survey.ForeignBlocker), true)
		e.want("the refusal", a.request(cutover.ActionTake), "")
		e.await("it reads", a.reads)
	},
	"opposite roll": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.migrate(migrate.Migrate, nil)
		a.deploy(cutover.Kafka)
		a.start(cutover.Muster)
		e.restartAll()
		e.want("it reads at Muster", a.pods[cutover.Muster].reads.Load(), false)
		e.want("the findings", e.findings(), fmt.Sprint([]doctor.Code{doctor.CodeKafkaGroupTaken}))
		a.stopAt(cutover.Kafka)
		e.await("it reads", a.reads)
		e.want("repeated records", a.repeats(), int64(0))
	},
	"offset leaves the log": func(e *estate, a *app) {
		a.leaveKeyBehind()
		a.deploy(cutover.Muster)
	},
	"offset leaves the log of a Go member": func(e *estate, a *app) {
		want := a.leaveKeyBehind()
		ctx, cancel := context.WithCancel(e.ctx)
		defer cancel()
		found := make(chan string, 2)
		cfg := membership.Config{Store: e.store, Group: a.group, Subscription: membership.Subscription{Topics: map[string]int32{"busy": 1}}, Logger: e.log}
		e.must(membership.Run(ctx, cfg, func(context.Context, *membership.Ownership) error {
			found <- a.key()
			cancel()
			return nil
		}))
		e.want("its offset", <-found, fmt.Sprint(want))
	},
	"offset leaves the log of a Manual": func(e *estate, a *app) {
		want, p := a.leaveKeyBehind(), registry.Partition{Topic: "busy"}
		m, err := offsets.NewManual(offsets.InRegistry, offsets.TopicOptions{Store: e.store, Group: a.group})
		e.must(err)
		defer m.Close()
		found, err := m.Resume(e.ctx, offsets.Claim{Partition: p})
		e.must(err)
		e.want("its offset", found[p], want)
	},
	"offset leaves the log in version 0": func(e *estate, a *app) {
		want := a.leaveKeyBehind()
		c := e.oldClient("127.0.0.1:1", kversion.V0_8_1())
		defer c.Close()
		req := &kmsg.OffsetFetchRequest{Group: a.group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "busy", Partitions: []int32{0}}}}
		resp, err := req.RequestWith(e.ctx, c.SeedBrokers()[0])
		e.must(err)
		e.want("its offset", resp.Topics[0].Partitions[0].Offset, want)
	},
	"namesake": func(e *estate, a *app) {
		time.Sleep(10 * time.Second)
		a.commitAtKafka(e.kafka.PartitionInfo("busy", 0).HighWatermark)
		a.request(cutover.ActionTake)
		a.wantObstacles(survey.KafkaAhead)
		e.want("finished", e.finish().Finished, false)
		a.unprotected = true
		a.deploy(cutover.Kafka)
		a.wantMoves(cutover.Intact, cutover.Gap)
		a.wantObstacles(survey.Skipped)
	},
	"bypass": func(e *estate, a *app) {
		a.deploy(cutover.Kafka)
		a.wantObstacles(survey.Bypassed)
		a.wantMoves(cutover.Unknown)
	},
	"recommit": func(e *estate, a *app) {
		a.deploy(cutover.Muster)
		a.migrate(migrate.Migrate, nil)
		a.stop()
		e.pause()
		e.want("fragile", a.status().Fragile, true)
		a.commitAtKafka(1)
		time.Sleep(10 * time.Second)
		a.wantObstacles(survey.MissingAtKafka)
		a.followNext()
		e.want("fragile", a.status().Fragile, false)
		a.commitAtKafka(e.kafka.PartitionInfo("busy", 0).LogStartOffset)
		time.Sleep(retention / 2)
		a.wantObstacles()
	},
	"deletion": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		e.withTool(func(tool *groupapi.Client) {
			_, err := transfer.Stores{Registry: e.store, Topic: tool}.Delete(e.ctx,
				transfer.Deletion{Group: a.group, From: transfer.Which{Registry: true, Topic: true}, Only: []transfer.Selection{{Topic: "busy"}}})
			e.must(cmp.Or(err, cutover.AwaitCopies(e.ctx, e.store, "", a.group)))
		})
		commits := e.kafka.GroupInfo(a.group).Commits
		e.want("the copies of each topic", [2]int{len(commits["busy"]), len(commits["quiet"])}, [2]int{0, 1})
	},
	"marks are Base64": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		time.Sleep(10 * time.Second)
		a.wantMarks("copies", isBase64)
		a.migrate(migrate.Migrate, nil)
		a.wantMarks("migrated offsets", isBase64)
	},
	"plain marks are replaced after an upgrade": func(e *estate, a *app) {
		migrated, running := e.newApp("migrated", false), e.newApp("running", false)
		for _, b := range []*app{migrated, running} {
			b.stop()
			b.request(cutover.ActionTake)
			b.migrate(migrate.Migrate, nil)
		}
		a.request(cutover.ActionTake)
		time.Sleep(time.Minute)
		e.killAll()
		time.Sleep(2 * time.Minute) // the holds end
		e.plantPlainMarks(a, migrated, running)
		a.wantMarks("copies", func(m string) bool { return strings.HasPrefix(m, "muster-copy:") })
		for _, b := range []*app{migrated, running} {
			b.wantMarks("migrated offsets", func(m string) bool { return strings.HasPrefix(m, "muster:") })
		}
		copies, offsets := a.lastingOffsets(), migrated.lastingOffsets()
		refusal := e.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.UnknownServerError, Count: -1})
		e.restartAll()
		time.Sleep(2 * time.Minute)
		e.wantFinish(false, "each of the groups migrated, running, shop has offsets in Kafka on which Kafka Streams up to 3.1 fails")

		refusal.Remove()
		running.deploy(cutover.Muster)
		time.Sleep(2 * time.Minute)
		for _, b := range []*app{a, migrated, running} {
			b.wantMarks("offsets after the upgrade", isBase64)
			b.wantObstacles()
			b.wantMoves(cutover.Intact)
		}
		e.want("the copies stay and last", len(copies) == len(estateLogs) && maps.Equal(a.lastingOffsets(), copies), true)
		e.want("the offsets stay and last", len(offsets) == len(estateLogs) && maps.Equal(migrated.lastingOffsets(), offsets), true)
		e.withTool(func(tool *groupapi.Client) {
			found, err := tool.Fetch(e.ctx, a.group, migrated.group)
			e.must(err)
			e.want("the copies that count as commits", len(found[a.group]), 0)
			e.want("the migrated offsets that count", len(found[migrated.group]), len(estateLogs))
			e.want("the metadata that clients at Muster see", found[migrated.group][estateLogs[0]].Metadata, "")
		})
		e.finishByNext()
	},
	"a commit overtakes the replacement of its mark": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		a.migrate(migrate.Migrate, nil)
		time.Sleep(time.Minute)
		e.plantPlainMarks(a)
		offset := a.lastingOffsets()[estateLogs[0]]
		// The copier asks for the logs' bounds after it has read the marks, and before it writes.
		e.kafka.ControlKey(int16(kmsg.ListOffsets), func(kmsg.Request) (kmsg.Response, error, bool) {
			e.kafka.DropControl()
			e.kafka.SleepControl(func() { a.commitAtKafka(offset) })
			return nil, nil, false
		})
		e.must(cutover.AwaitCopies(e.ctx, e.store, "", a.group))
		commits := e.kafka.GroupInfo(a.group).Commits
		e.want("the client's metadata", commits["busy"][0].Metadata, byClient)
		e.want("the other mark is replaced", isBase64(commits["busy"][1].Metadata), true)
	},
	"denied group": func(e *estate, a *app) {
		denial := e.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.GroupAuthorizationFailed, Count: -1})
		a.deploy(cutover.Muster)
		e.want("it reads", a.reads(), true)
		a.wantObstacles(survey.NotCopied)
		denial.Remove()
		time.Sleep(10 * time.Second)
		a.wantObstacles()
	},
}

func TestCutoverCases(t *testing.T) { playCases(t, cutoverCases) }

// playCases keeps Kafka's short retention, so that an offset which does not last is lost soon.
func playCases(t *testing.T, cases map[string]func(*estate, *app)) {
	t.Parallel()
	for name, play := range cases {
		t.Run(name, func(t *testing.T) {
			inEstate(t, 1, func(e *estate) {
				e.acceptsRetention = true
				a := e.newApp("shop", false)
				a.stop()
				play(e, a)
			})
		})
	}
}

func (e *estate) want(what string, got, want any) {
	e.t.Helper()
	if got != want {
		e.t.Fatalf("violation: %s: got %v, want %v", what, got, want)
	}
}

func (a *app) wantObstacles(kinds ...string) {
	a.e.t.Helper()
	if got := a.status().BlockedBy; !slices.EqualFunc(got, kinds, func(o survey.Obstacle, kind string) bool { return o.Kind == kind }) {
		a.e.t.Fatalf("violation: obstacles %v, want %v", got, kinds)
	}
}

// findings returns the codes of the doctor's errors and warnings.
func (e *estate) findings() string {
	report, err := (&doctor.Doctor{Store: e.store, Ask: doctor.Network(e.options().Dialer)}).Examine(e.ctx)
	e.must(err)
	var codes []doctor.Code
	for _, f := range report.Findings {
		if f.Severity != doctor.Notice {
			codes = append(codes, f.Code)
		}
	}
	return fmt.Sprint(codes)
}

func (a *app) wantMoves(results ...cutover.Result) {
	a.e.t.Helper()
	var got []cutover.Result
	for _, m := range a.verifyMoves() {
		got = append(got, m.Result)
	}
	a.e.want("the moves", fmt.Sprint(got), fmt.Sprint(results))
}

func (a *app) repeats() int64 {
	a.e.mu.Lock()
	defer a.e.mu.Unlock()
	return a.repeated
}

// leaveKeyBehind runs the group at Kafka without a migration, until the log drops the registry's offset
// of the first partition. It returns Kafka's.
func (a *app) leaveKeyBehind() int64 {
	a.request(cutover.ActionTake)
	a.deploy(cutover.Kafka)
	a.stop()
	offset := a.e.kafka.GroupInfo(a.group).Commits["busy"][0].Offset
	a.e.must(a.e.kafka.DeleteRecords("busy", 0, offset))
	time.Sleep(time.Second)
	return offset
}

// key returns the registry's offset of the first partition.
func (a *app) key() string {
	kv, _, err := registry.GetKey(a.e.ctx, a.e.store, registry.Root("").Group(a.group).Offset(registry.Partition{Topic: "busy"}))
	a.e.must(err)
	return string(kv.Value)
}

// commitAtKafka resets the first partition as Kafka's own tool does.
func (a *app) commitAtKafka(offset int64) {
	_, err := a.e.direct.Request(a.e.ctx, kafkaCommit(a.group, "", -1, estateLogs[0], offset))
	a.e.must(err)
}

// plantPlainMarks gives the offsets of groups that nobody holds in Kafka the marks that Muster 0.5 has written.
func (e *estate) plantPlainMarks(apps ...*app) {
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(int16(kmsg.OffsetCommit), 4) // later ones have no retention
	kafka := e.oldClient(kafkaAddress, versions)
	defer kafka.Close()
	for _, a := range apps {
		commits := e.kafka.GroupInfo(a.group).Commits
		for _, p := range estateLogs {
			c := commits[p.Topic][p.Number]
			plain, _, _ := private.CutEpoch(c.Metadata)
			req := kafkaCommit(a.group, "", -1, p, c.Offset)
			req.RetentionTimeMillis, req.Topics[0].Partitions[0].Metadata = 1<<50, &plain
			_, err := kafka.Request(e.ctx, req)
			e.must(err)
		}
	}
}

// isBase64 reports whether Kafka Streams up to 3.1 can decode the metadata of an offset.
func isBase64(metadata string) bool {
	decoded, err := base64.StdEncoding.Strict().DecodeString(metadata)
	return err == nil && len(decoded) > 0
}

// wantMarks checks the metadata of all the group's offsets in Kafka.
func (a *app) wantMarks(what string, good func(metadata string) bool) {
	a.e.t.Helper()
	commits := a.e.kafka.GroupInfo(a.group).Commits
	for _, p := range estateLogs {
		if m := commits[p.Topic][p.Number].Metadata; !good(m) {
			a.e.t.Fatalf("violation: the %s of %s: %v has the metadata %q", what, a.group, p, m)
		}
	}
}

// lastingOffsets returns those of the group's offsets that Kafka does not expire.
func (a *app) lastingOffsets() map[registry.TopicPartition]int64 {
	commits, found := a.e.kafka.GroupInfo(a.group).Commits, map[registry.TopicPartition]int64{}
	a.e.mu.Lock()
	defer a.e.mu.Unlock()
	for _, p := range estateLogs {
		if c := commits[p.Topic][p.Number]; a.e.lasting[committed{a.group, p, c.Offset, c.Metadata}] {
			found[p] = c.Offset
		}
	}
	return found
}

// askAsOld sends a request to Muster in the version of Kafka 0.8.2.
func (e *estate) askAsOld(req kmsg.Request) kmsg.Response { return e.askAt("127.0.0.1:1", req) }

func (e *estate) oldClient(address string, versions *kversion.Versions) *kgo.Client {
	c, err := groupapi.Dialer{Dial: e.dial}.NewClient([]string{address}, kgo.MaxVersions(versions), kgo.ClientID("old"), kgo.DisableClientMetrics())
	e.must(err)
	return c
}

func (e *estate) askAt(address string, req kmsg.Request) kmsg.Response {
	c := e.oldClient(address, kversion.V0_8_2())
	defer c.Close()
	var resp kmsg.Response
	e.await("a coordinator answers", func() bool {
		var err error
		resp, err = c.Request(e.ctx, req)
		return err == nil
	})
	return resp
}

// fetchAsOld returns where a consumer with offsets.storage=kafka would start the first partition.
func (a *app) fetchAsOld() int64 {
	req := &kmsg.OffsetFetchRequest{Group: a.group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "busy", Partitions: []int32{0}}}}
	return a.e.askAsOld(req).(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0].Offset
}

var cutoverMutants = []struct{ Name, File, Guard, Replacement, Test string }{
	{"offsets expire", "internal/upstream/holds/lasting.go", "if !lasting {", "if !lasting || req != nil {", "TestCutoverByAnOperator"},
	{"no copies", "internal/copier/plan.go", "inUse := due || f.members", "inUse := false", "TestCutoverByAnOperator"},
	{"copies only rise", "internal/copier/plan.go", "if r.there() != r.here {", "if r.there() < r.here {", "TestCutoverCases"},
	{"the flag ends all waiting", "internal/zookeeper/cutover.go", ` && t.nodes[t.cutoverPending+"/"+group] == nil`, "", "TestCutoverByAnOperator"},
	{"the way back hangs", "internal/zookeeper/cutover_kafka.go", "if !taken {", "if !taken || z != nil {", "TestCutoverCases"},
	{"the way back skips", "internal/copier/facts.go", "r.log.dropped(r.here) && r.log.has(r.there())", "false", "TestCutoverCases"},
	{"no write-back", "internal/cutovercoord/writeback.go", "err == nil && len(list) > 0", "err == nil && len(list) < 0", "TestCutoverCases"},
	{"any blocker is trusted", "internal/cutovercoord/decide.go", "case f.foreign && f.request", "case f.foreign && !f.known && f.request", "TestCutoverCases"},
	{"a new mark overwrites a commit", "internal/upstream/holds/batch.go", "inBatch || !m.offsets[o.TopicPartition].marked", "inBatch", "TestCutoverCases"},
	{"a hold ends with ordinary commits", "internal/copier/pass.go", "	observed := f.observe()\n",
		"for i := range f.Offsets { if f.wasHeld() && !f.Held { f.Offsets[i].Lasting = false; _ = t.opts.Holds.CommitDirectly(ctx, f.name, f.Offsets[i:i+1]) } }\nobserved := f.observe()\n",
		"TestCutoverVerdicts"},
	{"a returned group keeps its copy", "internal/copier/plan.go", "if !o.Copy || f.Taken ||", "if o.Copy || f.Taken ||", "TestCutoverVerdicts"},
	{"a copy replaces a namesake's offsets", "internal/copier/plan.go", "mayBeNamesakes := f.born &&", "mayBeNamesakes := false &&", "TestCutoverVerdicts"},
	{"any partition without an offset gets the log's start", "internal/copier/plan.go", "		switch w := f.chooseWrite(*r, c); w {",
		"if r.here == none && r.inKafka == nil { r.here, r.key.ModRevision = r.log.start, f.revision }\nswitch w := f.chooseWrite(*r, c); w {", "TestCutoverVerdicts"},
	{"a release does not wait for a new offset", "internal/upstream/holds/optional.go", "m.hasCopies || m.lacksOffsets()", "m.hasCopies", "TestCutoverFillsBeforeARelease"},
	{"a rewind at Kafka is undone", "internal/copier/facts.go", "return f.before.AtKafka || resetByKafkasTool", "return false && resetByKafkasTool", "TestCutoverByAnOperator"},
	{"finish ignores lasting offsets", "../internal/inspect/survey/conditions.go", "s.fearsRetention() && s.hasLastingOffsets()", "false", "TestCutoverVerdicts"},
	{"every move is intact", "internal/copier/moves.go", `span.Cause != ""`, `span.Cause == "x"`, "TestCutoverCases"},
}

func TestCutoverMutants(t *testing.T) { mutate.Run(t, cutoverMutants, "violation: .*", "SEEDS=20") }
