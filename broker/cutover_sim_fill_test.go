//go:build integration

package broker

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

func (e *estate) addPartitionTo(topic string) registry.TopicPartition {
	count := int32(len(e.kafka.PartitionInfos(topic)))
	_, err := e.direct.Request(e.ctx, &kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: topic, Count: count + 1}}})
	e.must(err)
	return registry.TopicPartition{Topic: topic, Number: count}
}

// offsetAtKafka returns where a consumer at Kafka would start, or -1 if its auto.offset.reset would decide.
func (a *app) offsetAtKafka(p registry.TopicPartition) int64 {
	if c, exists := cmp.Or(a.e.kafka.GroupInfo(a.group), &kfake.GroupInfo{}).Commits[p.Topic][p.Number]; exists {
		return c.Offset
	}
	return -1
}

// wantOffsetAtKafka first lets the daemons read Kafka's metadata, and compare the group with Kafka.
func (a *app) wantOffsetAtKafka(p registry.TopicPartition, want int64) {
	a.e.t.Helper()
	time.Sleep(20 * time.Second)
	a.e.want(fmt.Sprint("Kafka's offset of ", p), a.offsetAtKafka(p), want)
}

// register returns an old consumer at Muster that reads and commits nothing.
func (a *app) register() (stop func()) {
	conn := connectOld(func(string, string, time.Duration) (net.Conn, error) {
		return a.e.dial(a.e.ctx, fmt.Sprint("127.0.0.1:", zooKeeperPorts+1))
	})
	const registration = `{"version":1,"subscription":{"busy":1,"quiet":1},"pattern":"static","timestamp":"1"}`
	a.e.must(createNode(conn, "/consumers/"+a.group+"/ids/web-1", registration, zk.FlagEphemeral))
	return conn.Close
}

// join returns a Kafka client that commits nothing.
func (a *app) join(address string) (stop func()) {
	c, err := groupapi.Dialer{Dial: a.e.dial}.NewClient([]string{address}, kgo.ConsumerGroup(a.group), kgo.ConsumeTopics("busy", "quiet"),
		kgo.DisableAutoCommit(), kgo.DisableClientMetrics())
	a.e.must(err)
	return c.Close
}

func (a *app) tryMigration(o migrate.Options) (err error) {
	o.Timeout = 30 * time.Second
	a.e.withMigrator(func(m *migrate.Migrator) { _, err = m.Run(a.e.ctx, a.group, migrate.Migrate, o) })
	return err
}

func TestCutoverFillsInTheTake(t *testing.T) {
	cases := map[string]func(*estate, *app){
		"records that are older than the last commit": func(e *estate, a *app) {
			a.loseOffset()
			a.request(cutover.ActionTake)
			a.wantOffsetAtKafka(estateLogs[1], -1)
			a.wantObstacles(survey.NoOffset)
		},
		"an offset that only Kafka has": func(e *estate, a *app) {
			e.raiseRetention()
			p := e.addPartitionTo("quiet")
			e.produceAnew(p)
			a.commitAtKafka(1)
			_, err := e.direct.Request(e.ctx, kafkaCommit(a.group, "", -1, p, 2))
			e.must(err)
			time.Sleep(20 * time.Second)
			a.request(cutover.ActionTake)
			a.wantOffsetAtKafka(p, 2)
			e.want("ZooKeeper's offset", e.old.Get(a.offsetNode(p)), "")
		},
		"a consumer waits at Muster": func(e *estate, a *app) {
			time.Sleep(time.Second)
			p := e.addPartitionTo("quiet")
			e.produceAnew(p)
			time.Sleep(20 * time.Second)
			defer a.register()()
			a.wantOffsetAtKafka(p, 0)
			a.wantMoves(cutover.Intact)
		},
	}
	for name, write := range map[string]func(*estate, registry.TopicPartition){
		"an empty partition": func(*estate, registry.TopicPartition) {},
		"newer records":      (*estate).produceAnew,
		"a newer partition whose records do not tell their age": func(e *estate, p registry.TopicPartition) {
			e.old.Put(fmt.Sprint("/brokers/topics/quiet/partitions/", p.Number), "")
			e.direct.PurgeTopicsFromClient(p.Topic)
			e.must(e.direct.ProduceSync(e.ctx, &kgo.Record{Topic: p.Topic, Partition: p.Number, Timestamp: time.UnixMilli(1)}).FirstErr())
		},
	} {
		cases[name] = func(e *estate, a *app) {
			time.Sleep(time.Second)
			p := e.addPartitionTo("quiet")
			write(e, p)
			time.Sleep(20 * time.Second)
			a.request(cutover.ActionTake)
			e.want("Kafka's offset", a.offsetAtKafka(p), int64(0))
			a.wantObstacles()
			a.wantMoves(cutover.Intact)
		}
	}
	playCases(t, cases)
}

func TestCutoverFillsAnIdleGroup(t *testing.T) {
	cases := map[string]func(*estate, *app){}
	for place, arrive := range map[string]func(*app){
		"in phase registry":           func(a *app) { a.request(cutover.ActionTake) },
		"in phase dual":               func(a *app) { a.deploy(cutover.Muster); a.migrate(migrate.Migrate, nil) },
		"in phase topic":              func(a *app) { a.request(cutover.ActionTake); a.migrate(migrate.Migrate, nil) },
		"at Kafka":                    func(a *app) { a.request(cutover.ActionTake); a.migrate(migrate.Migrate, nil); a.deploy(cutover.Kafka) },
		"at Kafka, in phase registry": (*app).runAtKafkaAndStop,
	} {
		for when, unseen := range map[string]bool{"": false, ", while no daemon runs": true} {
			cases[place+when] = func(e *estate, a *app) {
				e.raiseRetention()
				arrive(a)
				a.stop()
				time.Sleep(time.Minute)
				moves := len(a.verifyMoves())
				if unseen {
					e.killAll()
				}
				p := e.addPartitionTo("quiet")
				e.produceAnew(p)
				if unseen {
					e.restartAll()
				}
				a.wantOffsetAtKafka(p, 0)
				a.wantObstacles()
				e.want("the number of moves", len(a.verifyMoves()), moves)
				e.wantFinish(true, "")
			}
		}
	}
	cases["Kafka refuses for a while"] = func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		a.migrate(migrate.Migrate, nil)
		refusal := e.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.TopicAuthorizationFailed, Count: -1})
		p := e.addPartitionTo("quiet")
		e.produceAnew(p)
		e.await("the failure is reported", func() bool { return strings.Contains(e.failingWork(), "shop") })
		a.wantObstacles(survey.NoOffset)
		refusal.Remove()
		a.wantOffsetAtKafka(p, 0)
	}
	cases["the operator has declared the topic as former"] = func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		e.must(e.accept(a.group, cutover.FormerTopic, "quiet"))
		a.wantOffsetAtKafka(e.addPartitionTo("quiet"), -1)
	}
	cases["a standalone consumer commits at Kafka"] = func(e *estate, a *app) {
		e.raiseRetention()
		a.runAtKafkaAndStop()
		var p registry.TopicPartition
		for i := range 20 {
			a.commitAtKafka(e.kafka.PartitionInfo("busy", 0).HighWatermark)
			time.Sleep(10 * time.Second)
			if i == 2 {
				p = e.addPartitionTo("quiet")
			}
		}
		e.want("Kafka's offset", a.offsetAtKafka(p), int64(-1))
		time.Sleep(time.Minute)
		a.wantOffsetAtKafka(p, 0)
	}
	cases["a standalone consumer commits at Muster"] = func(e *estate, _ *app) {
		job := e.newAppOf(kind{sparkDir: "offsets"}, "etl", false)
		job.deploy(cutover.Muster)
		p := e.addPartitionTo("quiet")
		job.wantOffsetAtKafka(p, -1)
		job.stop()
		time.Sleep(time.Minute)
		job.wantOffsetAtKafka(p, 0)
	}
	playCases(t, cases)
}

// The client that waits at Kafka reads its offsets as soon as the holder has left.
func TestCutoverFillsBeforeARelease(t *testing.T) {
	cases := map[string]func(*estate, *app){}
	for name, start := range map[string]func(*app) (stop func()){
		"an old consumer in phase registry": (*app).register,
		"an old consumer in phase dual": func(a *app) func() {
			stop := a.register()
			a.e.must(a.tryMigration(migrate.Options{}))
			return stop
		},
		"a Kafka client": func(a *app) func() {
			a.e.must(a.tryMigration(migrate.Options{}))
			return a.join("127.0.0.1:1")
		},
	} {
		cases[name] = func(e *estate, a *app) {
			a.request(cutover.ActionTake)
			stop := start(a)
			time.Sleep(20 * time.Second)
			p := e.addPartitionTo("quiet")
			a.wantOffsetAtKafka(p, -1)
			a.start(cutover.Kafka)
			var filled, left atomic.Bool
			e.kafka.Control(func(req kmsg.Request) (kmsg.Response, error, bool) {
				e.kafka.KeepControl()
				switch r := req.(type) {
				case *kmsg.OffsetCommitRequest:
					for _, t := range r.Topics {
						filled.CompareAndSwap(false, !left.Load() && t.Topic == p.Topic && t.Partitions[len(t.Partitions)-1].Partition == p.Number)
					}
				case *kmsg.LeaveGroupRequest:
					left.Store(true)
				}
				return nil, nil, false
			})
			stop()
			e.await("it reads at Kafka", a.reads)
			e.want("the partition had an offset when the holder left", filled.Load(), true)
			a.wantOffsetAtKafka(p, 0)
		}
	}
	playCases(t, cases)
}

func TestCutoverMigrationOfAGroupWithoutAnOffset(t *testing.T) {
	wantRefusal := func(e *estate, a *app, o migrate.Options) {
		e.t.Helper()
		err := a.tryMigration(o)
		namesReset := strings.Contains(fmt.Sprint(err), "muster offsets reset --topic busy:1 --to-earliest --execute "+a.group)
		e.want(fmt.Sprint("the refusal with the reset, in ", err), errors.Is(err, migrate.ErrRefused) && namesReset, true)
	}
	cases := map[string]func(*estate, *app){
		"a running group": func(e *estate, a *app) {
			a.loseOffset()
			a.request(cutover.ActionTake)
			defer a.register()()
			e.must(a.tryMigration(migrate.Options{}))
		},
		"a group that the daemons do not copy": func(e *estate, a *app) {
			pattern, err := cutover.ParsePattern("*")
			e.must(err)
			_, err = cutover.Ignore(e.ctx, e.store, "", cutover.Patterns{pattern}, false)
			e.must(err)
			e.setFlag(false)
			p := e.addPartitionTo("quiet")
			time.Sleep(20 * time.Second)
			lines := []transfer.Line{{Group: a.group, Topic: "busy", Offset: 1}, {Group: a.group, Topic: "quiet", Offset: 1}}
			e.withTool(func(tool *groupapi.Client) {
				_, err := transfer.Stores{Registry: e.store, Topic: tool}.Import(e.ctx, transfer.Import{Lines: lines})
				e.must(err)
			})
			wantRefusal(e, a, migrate.Options{})
			e.must(a.tryMigration(migrate.Options{Force: migrate.Force{"no-offset": true}}))
			e.want("Kafka's offset", a.offsetAtKafka(p), int64(0))
		},
	}
	for name, c := range map[string]struct {
		decide func(*app)
		force  migrate.Force
		want   int64
	}{
		"the operator resets it":          {decide: func(a *app) { a.followNext() }},
		"the operator forces it":          {decide: func(*app) {}, force: migrate.Force{"no-offset": true}, want: -1},
		"the operator accepts the loss":   {decide: func(a *app) { a.e.must(a.e.accept(a.group, survey.NoOffset)) }, want: -1},
		"the operator gives the topic up": {decide: func(a *app) { a.e.must(a.e.accept(a.group, cutover.FormerTopic, "busy")) }, want: -1},
	} {
		cases[name] = func(e *estate, a *app) {
			a.loseOffset()
			a.request(cutover.ActionTake)
			wantRefusal(e, a, migrate.Options{DryRun: true})
			wantRefusal(e, a, migrate.Options{})
			e.want("the phase", *a.status().Phase, registry.StorageRegistry)
			c.decide(a)
			e.must(a.tryMigration(migrate.Options{Force: c.force}))
			a.wantOffsetAtKafka(estateLogs[1], c.want)
		}
	}
	playCases(t, cases)
}
