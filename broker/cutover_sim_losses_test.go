//go:build integration

package broker

import (
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// losses has the ways in which a resting group can lose its place in a topic with one partition.
var losses = map[string]func(a *app, topic string){
	"a topic is created again": func(a *app, topic string) {
		a.deleteOffsetAtKafka(registry.TopicPartition{Topic: topic}) // Kafka does this first, and the daemons may see it before the topic's new id
		time.Sleep(6 * time.Second)
		a.e.must(a.e.kafka.DeleteTopic(topic))
		a.e.must(a.e.kafka.CreateTopic(topic, 1, nil))
		a.e.produceAnew(registry.TopicPartition{Topic: topic})
	},
	"an added partition loses its first offset": func(a *app, topic string) {
		p := a.e.addPartitionTo(topic)
		a.e.produceAnew(p)
		time.Sleep(20 * time.Second)
		a.deleteOffsetAtKafka(p)
	},
	"the log drops records": func(a *app, topic string) {
		a.e.produceAnew(registry.TopicPartition{Topic: topic})
		a.e.must(a.e.kafka.DeleteRecords(topic, 0, a.e.kafka.PartitionInfo(topic, 0).HighWatermark-1))
	},
	"Kafka deletes the offset": func(a *app, topic string) {
		a.deleteOffsetAtKafka(registry.TopicPartition{Topic: topic})
		a.e.produceAnew(registry.TopicPartition{Topic: topic})
	},
}

func (a *app) deleteOffsetAtKafka(p registry.TopicPartition) {
	partitions := []kmsg.OffsetDeleteRequestTopicPartition{{Partition: p.Number}}
	_, err := a.e.direct.Request(a.e.ctx, &kmsg.OffsetDeleteRequest{Group: a.group, Topics: []kmsg.OffsetDeleteRequestTopic{{Topic: p.Topic, Partitions: partitions}}})
	a.e.must(err)
}

// produceAnew writes three records to a partition that the estate's producer may not know yet.
func (e *estate) produceAnew(p registry.TopicPartition) {
	e.direct.PurgeTopicsFromClient(p.Topic)
	e.produce(p, p, p)
}

// suffer lets a loss happen, and waits until the daemons have read Kafka's metadata again.
func (a *app) suffer(loss, topic string) {
	a.e.note("%s: %s", topic, loss)
	losses[loss](a, topic)
	time.Sleep(40 * time.Second)
}

func (a *app) acceptAllFindings() {
	a.verifyMoves()
	for _, o := range a.status().BlockedBy {
		a.e.must(a.e.accept(a.group, o.Kind))
	}
	a.wantObstacles()
}

func TestCutoverFailsAgainAfterAnAcceptedLoss(t *testing.T) {
	cases := map[string]func(*estate, *app){}
	for _, at := range []string{cutover.Muster, cutover.Kafka} {
		for first := range losses {
			for second := range losses {
				if soak.Choose(first != "a topic is created again", false) {
					continue
				}
				cases[fmt.Sprintf("at %s, %s, then %s", at, first, second)] = func(e *estate, a *app) {
					e.raiseRetention()
					e.acceptsRetention = false
					a.unprotected = true
					a.deploy(cutover.Muster)
					a.deploy(at)
					a.stop()
					a.suffer(first, "quiet")
					a.deploy(at)
					a.stop()
					time.Sleep(10 * time.Second)
					a.acceptAllFindings()
					e.wantFinish(true, "")
					a.suffer(second, "quiet")
					e.wantFinish(false, "shop")
				}
			}
		}
	}
	playCases(t, cases)
}

func TestCutoverWatchesATopicThatIsFirstReadAtKafka(t *testing.T) {
	cases := map[string]func(*estate, *app){}
	for loss := range losses {
		cases[loss] = func(e *estate, a *app) {
			e.raiseRetention()
			a.deploy(cutover.Muster)
			a.migrate(migrate.Migrate, nil)
			a.deploy(cutover.Kafka)
			a.stop()
			later := registry.TopicPartition{Topic: "later"}
			e.must(e.kafka.CreateTopic(later.Topic, 1, nil))
			e.produceAnew(later)
			_, err := e.direct.Request(e.ctx, kafkaCommit(a.group, "", -1, later, 3))
			e.must(err)
			time.Sleep(40 * time.Second)
			e.wantFinish(true, "")
			a.suffer(loss, later.Topic)
			e.wantFinish(false, "shop")
			a.deploy(cutover.Kafka) // its members do not subscribe to the topic
			a.stop()
			e.wantFinish(true, "shop without later")
		}
	}
	playCases(t, cases)
}

func TestCutoverUnwatchedGroups(t *testing.T) {
	playCases(t, map[string]func(*estate, *app){
		"a second loss follows an accepted bypass": func(e *estate, a *app) {
			e.raiseRetention()
			a.deploy(cutover.Kafka)
			a.stop()
			e.must(e.accept(a.group, survey.Bypassed))
			a.suffer("Kafka deletes the offset", "quiet")
			a.deploy(cutover.Kafka)
			e.want("verify fails", a.verifyFails(), true)
			a.request(cutover.ActionTake)
			e.want("verify fails after the take", a.verifyFails(), true)
			e.finishByNext()
		},
		"a group runs on after an accepted bypass": func(e *estate, a *app) {
			a.deploy(cutover.Kafka)
			e.finishByNext()
		},
		"a run and a rewind at Kafka while no daemon runs": func(e *estate, a *app) {
			e.raiseRetention()
			a.deploy(cutover.Muster)
			a.stop()
			time.Sleep(10 * time.Second)
			e.killAll()
			a.deploy(cutover.Kafka)
			a.stop()
			a.rewindAtKafka()
			e.restartAll()
			time.Sleep(20 * time.Second)
			e.want("the key", a.key(), "0")
			a.wantObstacles()
			a.deploy(cutover.Muster)
		},
		"a topic is created again while no daemon runs": func(e *estate, a *app) {
			e.raiseRetention()
			a.deploy(cutover.Muster)
			a.migrate(migrate.Migrate, nil)
			a.deploy(cutover.Kafka)
			a.stop()
			time.Sleep(10 * time.Second)
			e.killAll()
			a.suffer("a topic is created again", "quiet")
			e.restartAll()
			time.Sleep(40 * time.Second)
			a.wantMoves(cutover.Intact, cutover.Intact, cutover.Unknown)
			e.want("the place", a.status().At, survey.AtKafka)
			e.wantFinish(false, "shop")
		},
	})
}

// shortenLog makes Kafka say that the log of the topic quiet ends at offset 1, for as long as lasts reports true.
func (e *estate) shortenLog(lasts func() bool) {
	e.kafka.ControlKey(int16(kmsg.ListOffsets), func(req kmsg.Request) (kmsg.Response, error, bool) {
		e.kafka.KeepControl()
		r := req.(*kmsg.ListOffsetsRequest)
		if len(r.Topics) == 0 || r.Topics[0].Partitions[0].Timestamp != groupapi.Latest || !lasts() {
			return nil, nil, false
		}
		resp := r.ResponseKind().(*kmsg.ListOffsetsResponse)
		for _, t := range r.Topics {
			topic := kmsg.ListOffsetsResponseTopic{Topic: t.Topic}
			for _, p := range t.Partitions {
				offset := e.kafka.PartitionInfo(t.Topic, p.Partition).HighWatermark
				if t.Topic == "quiet" {
					offset = 1
				}
				topic.Partitions = append(topic.Partitions, kmsg.ListOffsetsResponseTopicPartition{Partition: p.Partition, Offset: offset})
			}
			resp.Topics = append(resp.Topics, topic)
		}
		return resp, nil, true
	})
}

func TestCutoverWithAnOffsetPastTheEndOfTheLog(t *testing.T) {
	cases := map[string]func(*estate, *app){}
	for _, at := range []string{cutover.Muster, cutover.Kafka} {
		rest := func(e *estate, a *app) {
			e.raiseRetention()
			a.deploy(cutover.Muster)
			a.deploy(at)
			a.stop()
			time.Sleep(10 * time.Second)
			e.wantFinish(true, "")
		}
		// The log loses its tail, and has grown over the group's offset again when the operator looks.
		loseTail := func(e *estate, a *app) {
			rest(e, a)
			lostAt := time.Now()
			e.shortenLog(func() bool { return time.Since(lostAt) < 12*time.Second })
			time.Sleep(20 * time.Second)
			a.wantObstacles(survey.OutsideLog)
			e.wantFinish(false, "shop")
		}
		cases["a former leader answers first, at "+at] = func(e *estate, a *app) {
			rest(e, a)
			var last time.Time
			e.shortenLog(func() bool { // the answer to a question that is repeated at once comes from the new leader
				repeated := time.Since(last) < 2*time.Second
				last = time.Now()
				return !repeated
			})
			time.Sleep(20 * time.Second)
			e.wantFinish(true, "")
		}
		cases["the printed reset, at "+at] = func(e *estate, a *app) {
			loseTail(e, a)
			a.followNext()
			e.wantFinish(true, "")
			a.deploy(at)
			e.want("verify fails", a.verifyFails(), false)
		}
		for _, next := range []string{cutover.Muster, cutover.Kafka} {
			cases[fmt.Sprintf("a rest at %s and a start at %s", at, next)] = func(e *estate, a *app) {
				loseTail(e, a)
				a.deploy(next)
				a.stop()
				time.Sleep(10 * time.Second)
				a.wantObstacles(survey.Skipped)
				a.acceptAllFindings()
				e.wantFinish(true, "")
			}
		}
	}
	playCases(t, cases)
}

func TestCutoverWatchesASubscribedTopicWithoutCommits(t *testing.T) {
	later := registry.TopicPartition{Topic: "later"}
	kafkaClientAt := func(address string) func(*estate, *app) func() {
		return func(e *estate, a *app) (stop func()) {
			a.migrate(migrate.Migrate, nil)
			c, err := groupapi.Dialer{Dial: e.dial}.NewClient([]string{address}, kgo.ConsumerGroup(a.group), kgo.ConsumeTopics("busy", "quiet", later.Topic),
				kgo.DisableAutoCommit(), kgo.DisableClientMetrics())
			e.must(err)
			return c.Close
		}
	}
	cases := map[string]func(*estate, *app){}
	for name, start := range map[string]func(*estate, *app) (stop func()){
		"a Kafka client at Kafka":  kafkaClientAt(kafkaAddress),
		"a Kafka client at Muster": kafkaClientAt("127.0.0.1:1"),
		"an old consumer at Muster": func(e *estate, a *app) func() {
			conn := connectOld(func(string, string, time.Duration) (net.Conn, error) {
				return e.dial(e.ctx, fmt.Sprint("127.0.0.1:", zooKeeperPorts+1))
			})
			const registration = `{"version":1,"subscription":{"busy":1,"quiet":1,"later":1},"pattern":"static","timestamp":"1"}`
			e.must(createNode(conn, "/consumers/shop/ids/web-1", registration, zk.FlagEphemeral))
			return conn.Close
		},
	} {
		cases[name] = func(e *estate, a *app) {
			e.raiseRetention()
			a.deploy(cutover.Muster)
			a.stop()
			e.must(e.kafka.CreateTopic(later.Topic, 1, nil))
			time.Sleep(40 * time.Second)
			stop := start(e, a)
			time.Sleep(30 * time.Second)
			stop()
			time.Sleep(40 * time.Second)
			e.wantFinish(true, "--topic later:0 --to-earliest")
			e.produceAnew(later)
			e.wantFinish(false, "records and no offset")
			a.wantObstacles(survey.NoOffset)
			a.followNext()
			e.wantFinish(true, "")
		}
	}
	playCases(t, cases)
}

// The consumers in ZooKeeper know only the offsets that a return gives them, and no daemon watches them afterwards.
func TestCutoverReturnFromKafka(t *testing.T) {
	later := registry.TopicPartition{Topic: "later"}
	readsLaterAtKafka := func(e *estate, a *app) {
		a.runAtKafkaAndStop()
		e.must(e.kafka.CreateTopic(later.Topic, 1, nil))
		e.produceAnew(later)
		_, err := e.direct.Request(e.ctx, kafkaCommit(a.group, "", -1, later, 2))
		e.must(err)
		time.Sleep(40 * time.Second)
	}
	playCases(t, map[string]func(*estate, *app){
		"a topic that it has read only at Kafka": func(e *estate, a *app) {
			readsLaterAtKafka(e, a)
			e.want("the refusal", a.request(cutover.ActionReturn), "")
			e.want("the offset in ZooKeeper", e.old.Get(a.offsetNode(later)), "2")
			e.want("verify fails", a.verifyFails(), false)
		},
		"a topic that it has read only at Kafka, before it came back to Muster": func(e *estate, a *app) {
			readsLaterAtKafka(e, a)
			a.deploy(cutover.Muster)
			a.stop()
			e.want("the refusal", a.request(cutover.ActionReturn), "")
			e.want("the offset in ZooKeeper", e.old.Get(a.offsetNode(later)), "2")
		},
		"Kafka does not tell the offsets of such a topic": func(e *estate, a *app) {
			readsLaterAtKafka(e, a)
			var silent atomic.Bool
			e.kafka.ControlKey(int16(kmsg.OffsetFetch), func(kmsg.Request) (kmsg.Response, error, bool) {
				e.kafka.KeepControl()
				return nil, errors.New("the broker restarts"), silent.Load()
			})
			silent.Store(true)
			e.want("the refusal", a.request(cutover.ActionReturn), "")
			silent.Store(false)
			e.want("verify fails", a.verifyFails(), true)
		},
		"Kafka has lost the offsets of such a topic": func(e *estate, a *app) {
			readsLaterAtKafka(e, a)
			a.suffer("Kafka deletes the offset", later.Topic)
			e.want("the refusal", a.request(cutover.ActionReturn), "")
			e.want("verify fails", a.verifyFails(), true)
		},
		"a log has lost its tail, and has grown again": func(e *estate, a *app) {
			a.runAtKafkaAndStop()
			a.deploy(cutover.Kafka)
			e.produce(estateLogs...)
			time.Sleep(10 * time.Second)
			a.stop()
			lostAt := time.Now()
			e.shortenLog(func() bool { return time.Since(lostAt) < 12*time.Second })
			time.Sleep(20 * time.Second)
			e.want("verify fails before the return", a.verifyFails(), true)
			e.want("the refusal", a.request(cutover.ActionReturn), "")
			e.want("verify fails", a.verifyFails(), true)
		},
		"its consumers at Kafka restart beside a stray": func(e *estate, a *app) {
			a.deploy(cutover.Muster)
			a.deploy(cutover.Kafka)
			a.start(cutover.ZooKeeper)
			a.stopAt(cutover.Kafka)
			time.Sleep(2 * time.Minute)
			e.want("it is at Muster", a.isHere(), true)
			time.Sleep(4 * time.Minute)
			e.want("the stray reads", a.reads(), true)
		},
	})
}

// A consumer without an offset starts at the log's end, and reads that end only some time after the move.
func TestCutoverWithFirstRecordsDuringARoll(t *testing.T) {
	later := registry.TopicPartition{Topic: "later"}
	cases := map[string]func(*estate, *app){}
	for after, want := range map[time.Duration]cutover.Result{time.Second: cutover.Unknown, 30 * time.Second: cutover.Intact} {
		cases[fmt.Sprint("after ", after)] = func(e *estate, a *app) {
			a.deploy(cutover.Muster)
			a.stop()
			a.migrate(migrate.Migrate, nil)
			e.must(e.kafka.CreateTopic(later.Topic, 1, nil))
			time.Sleep(40 * time.Second)
			start := func(address string) *kgo.Client {
				c, err := groupapi.Dialer{Dial: e.dial}.NewClient([]string{address}, kgo.ConsumerGroup(a.group), kgo.ConsumeTopics("busy", "quiet", later.Topic),
					kgo.DisableAutoCommit(), kgo.DisableClientMetrics())
				e.must(err)
				time.Sleep(30 * time.Second)
				return c
			}
			old := start("127.0.0.1:1")
			defer start(kafkaAddress).Close()
			old.Close()
			e.await("the daemons have seen the move", func() bool {
				c, err := cutover.ReadCopies(e.ctx, e.store, "", a.group)
				return err == nil && c.AtKafka
			})
			time.Sleep(after)
			e.produceAnew(later)
			time.Sleep(20 * time.Second)
			a.wantMoves(cutover.Intact, want)
		}
	}
	playCases(t, cases)
}
