//go:build integration

package tests

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

const (
	oldChroot = "/old"
	jvmMember = `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}`
)

// An estate is a daemon with --zookeeper-from. A chroot at another daemon's port is the old ZooKeeper.
type estate struct {
	rig        *holdsRig
	oldAddress string
}

func startEstate(t *testing.T) estate {
	kafka := upstreamtest.Kafka(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t", "u"), kfake.ClusterID("kafka"))
	old := daemontest.Config(t)
	old.ZooKeeperListen = "127.0.0.1:0"
	s := &scene{holdsRig: &holdsRig{T: t, kafka: kafka}, oldAddress: zktest.Disguise(t, daemontest.Start(t, old).ZooKeeperAddress())}
	shell, producer := s.connect(s.oldAddress), upstreamtest.Client(t, kafka.ListenAddrs())
	s.create(shell, oldChroot+"/cluster/id", `{"id":"kafka"}`, 0)
	s.create(shell, oldChroot+"/brokers/ids/0", "{}", 0)
	for range 10 {
		s.must(producer.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
	}
	cfg := upstreamtest.Config(t, kafka)
	cfg.ZooKeeperListen, cfg.ZooKeeperFrom = "127.0.0.1:0", s.oldAddress+oldChroot
	s.daemon = upstreamtest.Start(t, cfg)
	e := estate{s.holdsRig, s.oldAddress}
	s = e.scene(t, "first")
	s.hold()
	wait.Until(t, "the daemon mirrors the topic", func() bool { return s.has(registry.Root("").Topic("t")) })
	s.must(s.request(cutover.ActionTake))
	return e
}

// A scene is one group of an estate.
type scene struct {
	*holdsRig
	oldAddress string
	store      registry.Store
	paths      registry.GroupPaths
	dir, node  string // of the group and its offset, in ZooKeeper

	runs, refuses, visited bool
	serialized             bool // the user writes and expects Java's strings
}

func (e estate) scene(t *testing.T, group string) *scene {
	return &scene{holdsRig: e.rig.with(t, group), oldAddress: e.oldAddress, store: e.rig.daemon.Registry(), paths: registry.Root("").Group(group),
		dir: "/consumers/" + group, node: "/consumers/" + group + "/offsets/t/0"}
}

// A user reads partition 0 of the topic t.
type user struct {
	commit func(offset int64) error
	stop   func()
	next   func() int64  // where it would start, at Muster if it is in the old ZooKeeper
	seen   func() string // if set, it must commit until this returns ""
	unseen bool          // nothing tells it from a user that has stopped
}

var userKinds = map[string]func(*scene) user{
	"old-member":  func(s *scene) user { return s.zooKeeperUser(s.oldAddress, oldChroot, true) },
	"old-job":     func(s *scene) user { return s.zooKeeperUser(s.oldAddress, oldChroot, false) },
	"port-member": func(s *scene) user { return s.zooKeeperUser(s.daemon.ZooKeeperAddress(), "", true) },
	"port-job":    func(s *scene) user { return s.zooKeeperUser(s.daemon.ZooKeeperAddress(), "", false) },
	"old-spark":   func(s *scene) user { return s.sparkJob(s.oldAddress, oldChroot) },
	"port-spark":  func(s *scene) user { return s.sparkJob(s.daemon.ZooKeeperAddress(), "") },
	"old-topics":  func(s *scene) user { return s.differentTopics(s.oldAddress, oldChroot) },
	"port-topics": func(s *scene) user { return s.differentTopics(s.daemon.ZooKeeperAddress(), "") },
	"lookalike":   (*scene).lookalike,
	"two-hosts":   (*scene).secondAddress,
	"consumer":    (*scene).musterConsumer,
	"worker":      (*scene).worker,
	"manual":      func(s *scene) user { return s.manual(0) },
	"version-0":   func(s *scene) user { return s.simpleConsumer(0) },
	"version-2":   func(s *scene) user { return s.simpleConsumer(2) },
	"classic": func(s *scene) user {
		m := s.joinHere()
		return s.kafkaMember(2, m, func() { s.once(2, s.leaveRequest(m)) })
	},
	"kip-848": func(s *scene) user {
		m := holdsMember{id: "member"}
		wait.Until(s, "a join", func() bool {
			resp := s.heartbeat(m.id, 0)
			m.generation = resp.MemberEpoch
			return resp.ErrorCode == 0
		})
		u := s.kafkaMember(9, m, func() { s.heartbeat(m.id, -1) })
		next := u.next
		u.next = func() int64 {
			if s.runs && !s.visited { // on a slow machine, the operations outlast its session
				s.must(kerr.ErrorForCode(s.heartbeat(m.id, m.generation).ErrorCode))
			}
			return next()
		}
		return u
	},
	"at-kafka": func(s *scene) user {
		m, err := s.joinKafka()
		s.must(err)
		return user{
			commit: func(offset int64) error { s.commitAtKafka(m, offset); return nil },
			stop:   func() { s.leaveKafka(m) },
			next: func() int64 {
				if s.runs { // on a slow machine, the operations outlast its session
					_, err := (&kmsg.HeartbeatRequest{Group: s.group, MemberID: m.id, Generation: m.generation}).RequestWith(s.Context(), s.direct)
					s.must(err)
				}
				return s.inKafka("t").Offset
			},
		}
	},
}

func (s *scene) zooKeeperUser(address, chroot string, registers bool) user {
	c, dir := s.connect(address), chroot+s.dir
	if registers {
		s.create(c, dir+"/ids/m", jvmMember, zk.FlagEphemeral)
		wait.Until(s, "the claim", func() bool { return tryCreate(c, dir+"/owners/t/0", "m-0", zk.FlagEphemeral) == nil })
	}
	s.create(c, chroot+s.node, "", 0)
	u := user{next: s.readNode, unseen: chroot != "" && !registers}
	u.commit = func(offset int64) error {
		return s.retry(func() error { _, err := c.Set(chroot+s.node, s.encode(offset), -1); return err })
	}
	u.stop = func() {
		if registers && chroot != "" { // this old ZooKeeper lacks the multi that proves a directory empty
			s.must(errors.Join(c.Delete(dir+"/owners/t/0", -1), c.Delete(dir+"/ids/m", -1), c.Delete(dir+"/ids", -1)))
		}
		s.disconnect(c)
	}
	s.must(u.commit(4))
	return u
}

// sparkJob has persistent registrations, a node of its own, and zkclient's default serializer.
func (s *scene) sparkJob(address, chroot string) user {
	s.serialized = true
	c := s.connect(address)
	for _, path := range []string{"/ids/Receiver-0", "/owners/t/0", "/processed/t/0"} {
		s.create(c, chroot+s.dir+path, "Receiver-0", 0)
	}
	s.disconnect(c)
	return s.zooKeeperUser(address, chroot, false)
}

// differentTopics is a member beside one that reads another topic.
func (s *scene) differentTopics(address, chroot string) user {
	c, node := s.connect(address), chroot+s.dir+"/ids/other"
	s.create(c, node, strings.Replace(jvmMember, `"t"`, `"u"`, 1), zk.FlagEphemeral)
	u := s.zooKeeperUser(address, chroot, true)
	stop, claim := u.stop, chroot+s.dir+"/owners/u/0"
	s.create(c, claim, "other-0", zk.FlagEphemeral)
	u.stop = func() {
		s.must(errors.Join(c.Delete(claim, -1), c.Delete(node, -1)))
		stop()
	}
	return u
}

// lookalike is go_kafka_client, which registers as the JVM consumer does.
func (s *scene) lookalike() user {
	s.must(s.withShell(func(c *zk.Conn) error { s.create(c, s.dir+"/"+keys.ElodinaDir+"/rebalance", "", 0); return nil }))
	return s.zooKeeperUser(s.daemon.ZooKeeperAddress(), "", true)
}

// secondAddress is pykafka with Muster as its ZooKeeper, and still with Kafka in its list of brokers.
func (s *scene) secondAddress() user {
	c := s.connect(s.daemon.ZooKeeperAddress())
	s.create(c, s.dir+"/ids/m", "t", zk.FlagEphemeral)
	wait.Until(s, "the claim", func() bool { return tryCreate(c, s.dir+"/owners/t/0-0", "m", zk.FlagEphemeral) == nil })
	s.must(cutover.AwaitCopies(s.Context(), s.store, "", s.group))
	return user{
		commit: func(offset int64) error { s.commitAtKafka(holdsMember{}, offset); return nil },
		stop:   func() { s.disconnect(c) },
		next:   func() int64 { return s.inKafka("t").Offset },
	}
}

func (s *scene) encode(offset int64) []byte {
	return oldzk.Serialize(registry.FormatOffset(offset), s.serialized)
}

func (s *scene) musterConsumer() user {
	c, err := consumer.New(consumer.Config{Store: s.store, Group: s.group, Topics: map[string]int32{"t": 1}, Reset: consumer.Smallest,
		ManualCommit: true, SessionTimeout: daemontest.Timeout}, func(context.Context, *consumer.Record) error { return nil })
	s.must(err)
	return user{next: s.readNode, stop: s.background(c.Run), commit: func(offset int64) error {
		var err error
		wait.Until(s, "the claim", func() bool {
			p := registry.Partition{Topic: "t"}
			err = c.Commit(s.Context(), map[registry.Partition]int64{p: offset})[p]
			return !errors.Is(err, consumer.ErrNotOwned)
		})
		return err
	}}
}

func (s *scene) worker() user {
	var token atomic.Int64
	leave := s.background(func(ctx context.Context) error {
		cfg := membership.Config{Store: s.store, Group: s.group, Subscription: membership.Subscription{Topics: map[string]int32{"t": 1}}, SessionTimeout: daemontest.Timeout}
		return membership.Run(ctx, cfg, func(_ context.Context, o *membership.Ownership) error { token.Store(o.Token); return nil })
	})
	wait.Until(s, "the claim", func() bool { return token.Load() != 0 })
	u := s.manual(token.Load())
	u.stop = leave
	return u
}

func (s *scene) manual(token int64) user {
	m, err := offsets.NewManual(offsets.InRegistry, offsets.TopicOptions{Store: s.store, Group: s.group, Backoff: 50 * time.Millisecond})
	s.must(err)
	claim := offsets.Claim{Partition: registry.Partition{Topic: "t"}, Token: token}
	u := user{next: s.readNode, seen: s.committerSeen, stop: func() { s.must(m.Close()) }}
	u.commit = func(offset int64) error {
		return m.Commit(s.Context(), map[offsets.Claim]int64{claim: offset})[claim.Partition]
	}
	s.Cleanup(u.stop)
	return u
}

func (s *scene) simpleConsumer(version int16) user {
	own := s.with(s.T, s.group)
	u := user{next: s.readNode, seen: s.committerSeen, stop: func() { own.old[version].Close() }}
	u.commit = func(offset int64) error { return kerr.ErrorForCode(own.commit(version, holdsMember{}, "t", offset)) }
	if version > 0 {
		u.next = func() int64 { return s.fetch(version, "t") }
	}
	return u
}

func (s *scene) kafkaMember(version int16, m holdsMember, leave func()) user {
	return user{
		commit: func(offset int64) error { return kerr.ErrorForCode(s.commit(version, m, "t", offset)) },
		next:   func() int64 { return s.fetch(2, "t") },
		stop: func() {
			leave()
			wait.Until(s, "the protocol key is gone", func() bool { return !s.has(s.paths.Protocol()) })
		},
	}
}

func (s *scene) heartbeat(id string, epoch int32) *kmsg.ConsumerGroupHeartbeatResponse {
	return s.once(9, &kmsg.ConsumerGroupHeartbeatRequest{Group: s.group, MemberID: id, MemberEpoch: epoch, RebalanceTimeoutMillis: 60_000,
		SubscribedTopicNames: []string{"t"}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}).(*kmsg.ConsumerGroupHeartbeatResponse)
}

func (s *scene) committerSeen() string {
	if s.has("/cluster/committers/" + s.group + "/") {
		return ""
	}
	pause.Sleep(s.Context(), 250*time.Millisecond) // the reader's commit interval
	return "the tools do not see the reader"
}

func (s *scene) background(run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(s.Context())
	done := make(chan error)
	go func() { done <- run(ctx) }()
	stop = sync.OnceFunc(func() { cancel(); s.must(<-done) })
	s.Cleanup(stop)
	return stop
}

func (s *scene) has(prefix string) bool {
	kvs, _, err := registry.List(s.Context(), s.store, prefix, 0)
	s.must(err)
	return len(kvs) > 0
}

func (s *scene) side() *cutover.Group {
	side, err := cutover.ReadGroup(s.Context(), s.store, "", s.group)
	s.must(err)
	return side
}

func (s *scene) connect(address string) *zk.Conn {
	c, _, err := zk.Connect([]string{address}, 40*time.Second, zk.WithLogger(slog.NewLogLogger(slog.DiscardHandler, 0)))
	s.must(err)
	s.Cleanup(c.Close)
	s.must(s.retry(func() error { _, err := c.Sync("/"); return err }))
	return c
}

func (s *scene) disconnect(c *zk.Conn) {
	session := keys.ZooKeeperSession("", registry.LeaseID(c.SessionID()))
	atMuster := c.Server() != s.oldAddress
	c.Close()
	wait.Until(s, "the session has ended", func() bool { return !atMuster || !s.has(session) })
}

// retry repeats a request whose connection is lost, as ZooKeeper's clients do.
func (s *scene) retry(f func() error) (err error) {
	wait.Until(s, "an answer", func() bool {
		err = f()
		_, broken := errors.AsType[net.Error](err)
		return err != zk.ErrConnectionClosed && err != zk.ErrNoServer && !broken
	})
	return err
}

// withShell calls f in a new session at Muster's port.
func (s *scene) withShell(f func(*zk.Conn) error) error {
	c := s.connect(s.daemon.ZooKeeperAddress())
	defer s.disconnect(c)
	return s.retry(func() error { return f(c) })
}

// readNode returns the offset that a job would start with at Muster, or -1.
func (s *scene) readNode() int64 {
	var value []byte
	err := s.withShell(func(c *zk.Conn) (err error) { value, _, err = c.Get(s.node); return err })
	if err == zk.ErrNoNode {
		return -1
	}
	s.must(err)
	value, serialized := oldzk.Deserialize(value)
	s.want("whether the offset is serialized", serialized, s.serialized)
	offset, err := strconv.ParseInt(string(value), 10, 64)
	s.must(err)
	return offset
}

func (s *scene) create(c *zk.Conn, path, value string, flags int32) {
	if err := s.retry(func() error { return tryCreate(c, path, value, flags) }); err != zk.ErrNodeExists {
		s.must(err)
	}
}

// tryCreate also creates the node's ancestors.
func tryCreate(c *zk.Conn, path, value string, flags int32) error {
	_, err := c.Create(path, []byte(value), flags, zk.WorldACL(zk.PermAll))
	if err != zk.ErrNoNode {
		return err
	}
	if err := tryCreate(c, path[:strings.LastIndexByte(path, '/')], "", 0); err != nil && err != zk.ErrNodeExists {
		return err
	}
	return tryCreate(c, path, value, flags)
}
