//go:build integration

package broker

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"path"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/fakezk"
	"github.com/muster-io/muster/registry"
)

// byClient is the metadata with which the consumers at Kafka commit.
const byClient = "client"

// An app is a group with at most one consumer at each address. Like most, it has auto.offset.reset=latest.
type app struct {
	e     *estate
	group string
	job   bool // it stops when it has caught up
	pods  map[string]*pod
	kind
	// only, if set, is the topic whose consumer alone starts, in a group with differentTopics.
	only string

	// repeatsRun means that the last commits of a job of Spark may not count: a restore has come before their
	// copy, or they went to the old ZooKeeper after the take. The logs then keep its records.
	repeatsRun bool
	wasAtKafka bool

	// The estate's lock covers these.
	next, highest map[registry.TopicPartition]int64 // the first record that it should read, and that it never has
	restored      bool                              // so its last reset may or may not count
	repeated      int64
	expired       map[registry.TopicPartition]bool  // Kafka has expired a commit of its own client
	unprotected   bool                              // it has started at Kafka while Muster did not have it
	skipped       map[registry.TopicPartition]int64 // the first record that no consumer has read for such a reason, since the last check
	uncopied      bool                              // it began at Muster and has come back from Kafka, so Kafka's offsets are not Muster's to replace
	expires       bool                              // the operator has let its offsets expire as usual
	born          bool                              // it began at Muster, at the ends of the logs
	offsetless    bool                              // it has lacked an offset of a partition with records
	overtaken     bool                              // the log has dropped records that it had not read
	bypasses      bool                              // its last consumer started in ZooKeeper, or at Kafka while Muster did not have it
}

// A kind is the old client of an app. The zero kind is the JVM consumer.
type kind struct {
	// sparkDir, if set, makes it a job of Spark that keeps its offsets in that directory; see runSpark.
	sparkDir        string
	differentTopics bool   // each topic has its own JVM consumer
	formerTopic     bool   // it has an offset of formerLog, which it no longer reads
	lookalike       bool   // it is go_kafka_client
	brokers         string // if set, it is kafka-pixy, and commits at this address
}

func (k kind) canWait() bool { return k.sparkDir == "" && !k.lookalike && k.brokers == "" }

type pod struct {
	stop         func()
	ready, reads atomic.Bool
}

// newApp returns an app that has run in ZooKeeper.
func (e *estate) newApp(group string, job bool) *app { return e.newAppOf(kind{}, group, job) }

func (e *estate) newAppOf(k kind, group string, job bool) *app {
	a := e.addApp(k, group, job)
	if k.formerTopic {
		e.old.Put(a.offsetNode(formerLog), "1")
	}
	for _, p := range estateLogs {
		e.old.Put(a.offsetNode(p), string(oldzk.Serialize([]byte("0"), k.sparkDir != "")))
	}
	a.deploy(cutover.ZooKeeper)
	return a
}

// newbornApp returns an app that runs at Muster, and never was in ZooKeeper.
func (e *estate) newbornApp(group string) *app {
	a := e.addApp(kind{}, group, false)
	a.born = true
	a.deploy(cutover.Muster)
	return a
}

func (e *estate) addApp(k kind, group string, job bool) *app {
	a := &app{e: e, group: group, job: job, kind: k, pods: map[string]*pod{},
		next: map[registry.TopicPartition]int64{}, highest: map[registry.TopicPartition]int64{}, expired: map[registry.TopicPartition]bool{},
		skipped: map[registry.TopicPartition]int64{}}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.apps = append(e.apps, a)
	return a
}

// loseOffset leaves the stopped group in ZooKeeper as if a partition had been added since its last run.
func (a *app) loseOffset() {
	conn := connectOld(func(_, address string, _ time.Duration) (net.Conn, error) { return a.e.dial(a.e.ctx, address) })
	defer conn.Close()
	a.e.must(conn.Delete(a.offsetNode(estateLogs[1]), -1))
	a.e.produce(estateLogs[1])
	a.offsetless = true
}

// read handles all records of a partition from an offset on, and checks that none is skipped.
func (a *app) read(topic string, number int32, offset int64) int64 {
	p, log := registry.TopicPartition{Topic: topic, Number: number}, a.e.kafka.PartitionInfo(topic, number)
	from := offset
	if offset < log.LogStartOffset {
		from = log.HighWatermark
	}
	a.e.mu.Lock()
	defer a.e.mu.Unlock()
	_, hasRead := a.highest[p]
	first, hasSkipped := a.skipped[p]
	if hasSkipped && from <= first { // a consumer on the other side has gone on
		delete(a.skipped, p)
	}
	skip := func(mustBeFound bool) {
		if mustBeFound && !hasSkipped {
			a.skipped[p] = a.next[p]
		}
	}
	switch {
	case a.born && !hasRead:
	case from <= a.next[p]:
		a.repeated += a.next[p] - from
	case a.restored && from <= a.highest[p]:
	case a.expired[p] && from != offset:
	case a.offsetless && p == estateLogs[1] && offset < 0:
		skip(!a.bypasses)
	case a.unprotected:
		skip(!a.expired[p])
	case a.uncopied:
		skip(!a.e.restored)
	default:
		a.e.violate("%s skips %s from %d to %d; it has found offset %d", a.group, p, a.next[p], from, offset)
	}
	a.next[p], a.highest[p] = log.HighWatermark, log.HighWatermark
	return log.HighWatermark
}

// forgetResets follows a restore.
func (a *app) forgetResets() {
	a.e.mu.Lock()
	defer a.e.mu.Unlock()
	a.restored = true
	a.repeatsRun = a.sparkDir != ""
}

func (a *app) isHere() bool {
	state, err := cutover.Read(a.e.ctx, a.e.store, "")
	a.e.must(err)
	return state.Records[a.group].State == cutover.Here || (a.born && state.GetsCopies(a.group))
}

// start returns when a consumer is ready, which it must become wherever the group is.
func (a *app) start(at string) {
	e := a.e
	if a.pods[at] != nil {
		return
	}
	if !a.canWait() {
		a.stop()
	}
	e.note("%s starts at %s", a.group, at)
	bypass := at == cutover.Kafka && !a.isHere()
	// Without the flag, no reset reaches ZooKeeper, and nothing keeps a reader without a registration from starting there.
	missesResets := at == cutover.ZooKeeper && a.sparkDir != "" && !e.flag && a.isHere()
	comesBack := a.born && at == cutover.Muster && a.wasAtKafka
	a.wasAtKafka = a.wasAtKafka || at == cutover.Kafka
	e.mu.Lock()
	a.restored = a.restored || missesResets
	a.uncopied = a.uncopied || comesBack || (a.born && at == cutover.Kafka && a.pods[cutover.Muster] != nil)
	a.unprotected = a.unprotected || bypass
	a.bypasses = bypass || at == cutover.ZooKeeper
	e.mu.Unlock()
	ctx, cancel := context.WithCancel(e.ctx)
	var running sync.WaitGroup
	p := &pod{stop: func() { cancel(); running.Wait() }}
	a.pods[at] = p
	if at == cutover.Kafka {
		c := e.kafkaClient()
		running.Go(func() { a.runAtKafka(ctx, c, p) })
	} else {
		running.Go(func() { a.runOld(ctx, at, p) })
	}
	began := time.Now()
	e.await(a.group+" has started at "+at, func() bool {
		// A former coordinator that keeps a job's hold completes no rebalance, so the client waits in its join.
		waitsInJoin := at == cutover.Kafka && a.sparkDir != "" && time.Since(began) > 10*time.Second
		return p.ready.Load() || (waitsInJoin && a.status().Has(survey.StillHeld))
	})
}

// stop stops the consumers, except those at the given places.
func (a *app) stop(except ...string) {
	for _, at := range slices.Sorted(maps.Keys(a.pods)) {
		if !slices.Contains(except, at) {
			a.stopAt(at)
		}
	}
}

func (a *app) stopAt(at string) {
	if p := a.pods[at]; p != nil {
		a.e.note("%s stops at %s", a.group, at)
		if a.sparkDir != "" && at == cutover.ZooKeeper {
			a.repeatsRun = a.repeatsRun || a.isHere()
		} else if p.reads.Load() {
			a.repeatsRun = false
		}
		p.stop()
		delete(a.pods, at)
	}
}

// deploy is a roll to an address, or a run of a job there.
func (a *app) deploy(at string) {
	a.e.produce(estateLogs...)
	a.start(at)
	a.stop(at)
	time.Sleep(8 * time.Second)
	if a.job && a.reads() {
		a.stop()
	}
}

func (a *app) reads() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(a.pods)), func(p *pod) bool { return p.reads.Load() })
}

func (a *app) runOld(ctx context.Context, at string, p *pod) {
	var dials atomic.Int32
	c := fakezk.Consumer{Group: a.group, Name: at, Topics: []string{"busy", "quiet"}, Address: oldAddress, Interval: 2 * time.Second, Read: a.read}
	c.Dial = func(_, address string, _ time.Duration) (net.Conn, error) {
		if at == cutover.Muster {
			address = fmt.Sprint("127.0.0.1:", zooKeeperPorts+1+dials.Add(1)%2)
		}
		return a.e.dial(a.e.ctx, address)
	}
	c.Owns = func(owned map[string][]int32) {
		p.ready.CompareAndSwap(false, owned != nil)
		p.reads.Store(len(owned) > 0)
	}
	switch {
	case a.sparkDir != "":
		a.runSpark(ctx, c.Dial, p)
	case !a.canWait():
		a.runGoClient(ctx, c.Dial, p)
	case a.differentTopics:
		var consumers sync.WaitGroup
		for _, topic := range slices.DeleteFunc(c.Topics, func(topic string) bool { return a.only != "" && topic != a.only }) {
			one := c
			one.Name, one.Topics = at+"-"+topic, []string{topic}
			consumers.Go(func() { _ = one.Run(ctx) })
		}
		consumers.Wait()
	default:
		_ = c.Run(ctx) // a failed commit only repeats records
	}
}

func connectOld(dial zk.Dialer) *zk.Conn {
	conn, _, _ := zk.Connect([]string{oldAddress}, 20*time.Second, zk.WithDialer(dial), zk.WithLogger(slog.NewLogLogger(slog.DiscardHandler, 0))) // the address is valid
	return conn
}

// createNode also creates the node's ancestors.
func createNode(conn *zk.Conn, node, value string, flags int32) error {
	_, err := conn.Create(node, []byte(value), flags, zk.WorldACL(zk.PermAll))
	if err == zk.ErrNoNode && createNode(conn, path.Dir(node), "", 0) == nil {
		return createNode(conn, node, value, flags)
	}
	return err
}

// runGoClient is a group's only member. It claims all partitions, and starts again after any failure.
func (a *app) runGoClient(ctx context.Context, dial zk.Dialer, p *pod) {
	dir, timestamp, brokers := "/consumers/"+a.group, "1", a.brokers
	p.ready.Store(true)
	for ok := true; ok; ok = pause.Sleep(ctx, 2*time.Second) {
		conn, offsets := connectOld(dial), map[registry.TopicPartition]int64{}
		if a.lookalike {
			timestamp = `"1"`
			_ = createNode(conn, dir+"/api/rebalance", "", 0) // it may exist
		}
		err := createNode(conn, dir+"/ids/web-1", `{"version":1,"subscription":{"busy":1,"quiet":1},"pattern":"static","timestamp":`+timestamp+`}`, zk.FlagEphemeral)
		for _, log := range estateLogs {
			for err == nil {
				err = createNode(conn, dir+"/owners/"+log.String(), "web-1-0", zk.FlagEphemeral)
				if refused := err == zk.ErrNodeExists || err == zk.ErrNoAuth; !refused || !pause.Sleep(ctx, time.Second) {
					break
				}
				err = nil
			}
			value, _, errGet := conn.Get(a.offsetNode(log))
			offsets[log], _ = strconv.ParseInt(string(value), 10, 64)
			if g := a.e.kafka.GroupInfo(a.group); brokers != "" && g != nil {
				offsets[log] = g.Commits[log.Topic][log.Number].Offset
			}
			err = cmp.Or(err, errGet)
		}
		for ok := err == nil; ok; ok = err == nil && pause.Sleep(ctx, 2*time.Second) {
			for log, offset := range offsets {
				offsets[log] = a.read(log.Topic, log.Number, offset)
				if brokers != "" {
					a.e.askAt(brokers, kafkaCommit(a.group, "", -1, log, offsets[log])) // it reads on after a refusal
				} else if err == nil {
					_, err = conn.Set(a.offsetNode(log), registry.FormatOffset(offsets[log]), -1)
				}
			}
			p.reads.Store(err == nil)
		}
		conn.Close()
	}
}

func (a *app) offsetNode(p registry.TopicPartition) string {
	return "/consumers/" + a.group + "/" + cmp.Or(a.sparkDir, "offsets") + "/" + p.String()
}

// runSpark registers without a session, and fails at an offset that is no serialized string of Java.
func (a *app) runSpark(ctx context.Context, dial zk.Dialer, p *pod) {
	p.ready.Store(true)
	for ok := true; ok; ok = pause.Sleep(ctx, 2*time.Second) {
		conn := connectOld(dial)
		var put func(node string, value []byte) error
		put = func(node string, value []byte) error {
			_, err := conn.Set(node, value, -1)
			if err == zk.ErrNoNode && put(path.Dir(node), nil) == nil {
				_, err = conn.Create(node, value, 0, zk.WorldACL(zk.PermAll))
			}
			return err
		}
		offsets, err := a.readSerialized(conn)
		for _, node := range []string{"/ids", "/ids/Receiver-0"} {
			_, _ = conn.Create("/consumers/"+a.group+node, nil, 0, zk.WorldACL(zk.PermAll)) // it may exist
		}
		for ok := err == nil; ok; ok = err == nil && pause.Sleep(ctx, 2*time.Second) {
			for log, offset := range offsets {
				offsets[log] = a.read(log.Topic, log.Number, offset)
				err = cmp.Or(err, put(a.offsetNode(log), oldzk.Serialize(registry.FormatOffset(offsets[log]), true)))
			}
			p.reads.Store(err == nil)
		}
		conn.Close()
	}
}

func (a *app) readSerialized(conn *zk.Conn) (map[registry.TopicPartition]int64, error) {
	offsets := map[registry.TopicPartition]int64{}
	for _, log := range estateLogs {
		value, _, err := conn.Get(a.offsetNode(log))
		if err != nil && err != zk.ErrNoNode {
			return nil, err
		}
		text, serialized := oldzk.Deserialize(value)
		if offsets[log], err = strconv.ParseInt(string(text), 10, 64); err != nil || !serialized {
			a.e.violate("%s finds %q for %s", a.group, value, log)
		}
	}
	return offsets, nil
}

// runAtKafka is a client of the classic protocol. Like kcat, it commits only where it has read something.
func (a *app) runAtKafka(ctx context.Context, c *kgo.Client, p *pod) {
	defer c.Close()
	b, all := c.SeedBrokers()[0], []consumerproto.AssignedTopic{{Topic: "busy", Partitions: []int32{0, 1}}, {Topic: "quiet", Partitions: []int32{0}}}
	join := &kmsg.JoinGroupRequest{Group: a.group, SessionTimeoutMillis: 30_000, RebalanceTimeoutMillis: 60_000, ProtocolType: "consumer",
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: consumerproto.EncodeSubscription([]string{"busy", "quiet"})}}}
	for ok := true; ok; ok = pause.Sleep(ctx, 100*time.Millisecond) {
		joined, err := join.RequestWith(ctx, b)
		if err != nil {
			continue
		}
		join.MemberID = joined.MemberID
		if joined.ErrorCode == kerr.UnknownMemberID.Code {
			join.MemberID = ""
		}
		if joined.ErrorCode != 0 {
			continue
		}
		req := &kmsg.SyncGroupRequest{Group: a.group, MemberID: joined.MemberID, Generation: joined.Generation, ProtocolType: joined.ProtocolType, Protocol: joined.Protocol}
		if joined.LeaderID == joined.MemberID {
			req.GroupAssignment = []kmsg.SyncGroupRequestGroupAssignment{{MemberID: joined.MemberID, MemberAssignment: consumerproto.EncodeAssignment(0, all)}}
		}
		if synced, err := req.RequestWith(ctx, b); err == nil && synced.ErrorCode == 0 {
			p.ready.Store(true)
			p.reads.Store(joined.LeaderID == joined.MemberID)
			a.readAtKafka(ctx, b, joined)
			p.reads.Store(false)
		}
	}
	_, _ = b.Request(a.e.ctx, &kmsg.LeaveGroupRequest{Group: a.group, Members: []kmsg.LeaveGroupRequestMember{{MemberID: join.MemberID}}}) // or its session ends
}

func (a *app) readAtKafka(ctx context.Context, b *kgo.Broker, m *kmsg.JoinGroupResponse) {
	positions, g := map[registry.TopicPartition]int64{}, a.e.kafka.GroupInfo(a.group)
	for _, p := range estateLogs {
		if c, exists := g.Commits[p.Topic][p.Number]; m.LeaderID == m.MemberID && exists {
			positions[p] = c.Offset
		} else if m.LeaderID == m.MemberID {
			positions[p] = -1
		}
	}
	for ok := true; ok; ok = pause.Sleep(ctx, 2*time.Second) {
		for p, offset := range positions {
			positions[p] = a.read(p.Topic, p.Number, offset)
			if positions[p] != offset {
				_, _ = b.Request(a.e.ctx, kafkaCommit(a.group, m.MemberID, m.Generation, p, positions[p])) // a failure only repeats records
			}
		}
		if beat, err := (&kmsg.HeartbeatRequest{Group: a.group, MemberID: m.MemberID, Generation: m.Generation}).RequestWith(a.e.ctx, b); err != nil || beat.ErrorCode != 0 {
			return
		}
	}
}

func kafkaCommit(group, member string, generation int32, p registry.TopicPartition, offset int64) *kmsg.OffsetCommitRequest {
	return &kmsg.OffsetCommitRequest{Group: group, MemberID: member, Generation: generation, Topics: []kmsg.OffsetCommitRequestTopic{{Topic: p.Topic,
		Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: p.Number, Offset: offset, LeaderEpoch: -1, Metadata: new(byClient)}}}}}
}
