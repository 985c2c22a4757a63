//go:build integration

package tests

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// A request that waits in a connection is played here by one that is sent on it late.

// committer is a client that commits orders-0, on whichever connection.
type committer struct {
	version int16
	group   string
	adjust  func(*kmsg.OffsetCommitRequest) // may be nil
}

func (c committer) request(offset int64) *kmsg.OffsetCommitRequest {
	req := commitRequest(c.version, c.group, at{topic: "orders", offset: offset})
	if c.adjust != nil {
		c.adjust(req)
	}
	return req
}

func (c committer) stores(s *socket, offset int64) {
	s.t.Helper()
	s.wantCode(c.request(offset), nil)
	c.stands(s, offset)
}

func (c committer) isRefused(s *socket, offset int64) {
	s.t.Helper()
	if c.version == 0 {
		s.wantCode(c.request(offset), kerr.RequestTimedOut)
	} else {
		s.wantCode(c.request(offset), kerr.NotCoordinator)
	}
}

func (c committer) stands(s *socket, offset int64) {
	s.t.Helper()
	got, _ := s.fetch(min(c.version, 8), c.group, at{topic: "orders"})
	same(s.t, "the offset", got, map[string]value{"orders-0": {offset: offset}})
}

// opened returns a connection that the daemon has accepted and has served a commit on.
func opened(t *testing.T, d *broker.Daemon) *socket {
	t.Helper()
	s := dial(t, d)
	wait.For(t, func() string {
		if code := s.commit(0, "opened", at{topic: "orders"})["orders-0"]; code != 0 {
			return fmt.Sprint("error ", code)
		}
		return ""
	})
	return s
}

// servesGroup waits until a daemon has loaded a group's partition.
func servesGroup(t *testing.T, d *broker.Daemon, group string) {
	t.Helper()
	s := dial(t, d)
	wait.For(t, func() string {
		if _, code := s.fetch(2, group, at{topic: "orders"}); code != 0 {
			return fmt.Sprint("error ", code)
		}
		return ""
	})
}

func createOrders(t *testing.T, st registry.Store) {
	t.Helper()
	_, err := registry.CreateTopic(t.Context(), st, "", registry.TopicSpec{Name: "orders", Partitions: 2, ReplicationFactor: 1}, []int32{1})
	must(t, err)
}

// checkLateCommits has a client open connections to daemons in turn.
func checkLateCommits(t *testing.T, c committer, first, second *broker.Daemon) {
	old := opened(t, first)
	c.stores(old, 60)
	current := opened(t, second)
	c.stores(current, 70)
	c.isRefused(old, 63)
	c.stands(current, 70)

	c.stores(old, 80) // a client may use several connections
	c.isRefused(old, 64)
	if _, err := old.nc.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the connection stays open, so a living client could never step back: %v", err)
	}
	c.stores(opened(t, first), 64)
}

func TestLateCommitMovesNoOffsetBack(t *testing.T) {
	t.Parallel()
	for _, store := range []string{registry.StoreDisk, registry.StoreEtcd} {
		t.Run(store, func(t *testing.T) {
			t.Parallel()
			cfg := config(t)
			onePromptCoordinator(&cfg)
			d := daemontest.Start(t, cfg)
			st := openStore(t, d)
			createOrders(t, st)
			_, err := registry.CreateTopic(t.Context(), st, "", registry.TopicSpec{Name: "__consumer_offsets", Partitions: 1, ReplicationFactor: 1,
				Config: map[string]string{registry.SettingStore: store}}, []int32{1})
			must(t, err)
			servesGroup(t, d, "g")

			clients := map[string]committer{}
			for version := range int16(10) {
				clients[fmt.Sprint("version ", version)] = committer{version: version, group: fmt.Sprint("v", version)}
			}
			clients["two partitions"] = committer{8, "both", func(r *kmsg.OffsetCommitRequest) {
				second := r.Topics[0].Partitions[0]
				second.Partition = 1
				r.Topics[0].Partitions = append(r.Topics[0].Partitions, second)
			}}
			s := opened(t, d)
			classic := s.formGroup(newJoin(3, "classic", "orders"))
			clients["classic member"] = committer{8, "classic", func(r *kmsg.OffsetCommitRequest) { r.MemberID, r.Generation = classic.id, classic.generation }}
			joined := s.wantCode(&kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: "consumer", MemberID: "m", RebalanceTimeoutMillis: 600_000,
				SubscribedTopicNames: []string{"orders"}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}, nil).(*kmsg.ConsumerGroupHeartbeatResponse)
			clients["consumer member"] = committer{9, "consumer", func(r *kmsg.OffsetCommitRequest) { r.MemberID, r.Generation = "m", joined.MemberEpoch }}
			for _, version := range []int16{0, 2} {
				group := fmt.Sprint("dual", version)
				s.commits(0, group, 1)
				move(t, migrator(t, d, st), group, migrate.Advance, registry.StorageDual)
				clients[group] = committer{version: version, group: group}
			}
			for name, c := range clients {
				t.Run(name, func(t *testing.T) {
					checkLateCommits(t, c, d, d)

					// A late commit must not skip what the client wants to read again.
					old := opened(t, d)
					c.stores(old, 64)
					current := opened(t, d)
					c.stores(current, 10)
					c.isRefused(old, 65)
					c.stands(current, 10)
				})
			}
			s.both(st, "dual0", "at the end", 10, 10, "10")
			s.both(st, "dual2", "at the end", 10, 10, "10")

			t.Run("another client", func(t *testing.T) {
				for version := range int16(2) {
					older := committer{version: version, group: "two"}
					s := opened(t, d)
					k := newClient(t, d, kgo.ClientID("other"), kgo.MaxVersions(commitVersion(version)))
					_, err := k.SeedBrokers()[0].Request(t.Context(), older.request(70))
					must(t, err)
					older.stands(s, 70)
					older.stores(s, 63)
				}
			})
			t.Run("tasks with one client id and their own partitions", func(t *testing.T) {
				for _, version := range []int16{0, 1, 2} {
					first := committer{version: version, group: fmt.Sprint("tasks", version)}
					second := first
					second.adjust = func(r *kmsg.OffsetCommitRequest) { r.Topics[0].Partitions[0].Partition = 1 }
					older, newer := opened(t, d), opened(t, d)
					for _, offset := range []int64{70, 5, 6} {
						newer.wantCode(second.request(offset), nil)
						first.stores(older, offset)
					}
				}
			})
			t.Run("a living client gets through", func(t *testing.T) {
				c, k := committer{version: 8, group: "twins"}, newClient(t, d, kgo.ClientID("test"), kgo.MaxVersions(commitVersion(8)))
				for _, offset := range []int64{60, 63} {
					resp, err := c.request(offset).RequestWith(t.Context(), k)
					must(t, err)
					must(t, kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode))
					twin := opened(t, d)
					c.stands(twin, offset)
					c.stores(twin, 70)
				}
			})
		})
	}
}

func commitVersion(version int16) *kversion.Versions {
	v := kversion.Stable()
	v.SetMaxKeyVersion(kmsg.OffsetCommit.Int16(), version)
	return v
}

func TestLateCommitAfterOneOnAnotherDaemon(t *testing.T) {
	t.Parallel()
	c := startThree(t)
	createOrders(t, c.st)
	c.createOffsetsTopic(1, registry.StoreEtcd)
	leader := coordinated(t, c.live[1], "g")
	servesGroup(t, c.live[leader], "g")
	a, b := c.live[leader%3+1], c.live[(leader+1)%3+1]

	t.Run("version 0", func(t *testing.T) {
		v0 := committer{version: 0, group: "registry"}
		old := opened(t, a)
		v0.stores(old, 60)
		v0.stores(opened(t, b), 70)
		v0.isRefused(old, 63)
		v0.stands(old, 70)
		v0.stores(opened(t, a), 65)
	})
	for i, pair := range [][2]*broker.Daemon{{a, b}, {a, a}, {a, c.live[leader]}, {c.live[leader], a}} {
		t.Run(fmt.Sprint("forwarded ", i), func(t *testing.T) {
			group := fmt.Sprint("forwarded", i)
			opened(t, a).commits(0, group, 1)
			m := migrator(t, a, c.st)
			move(t, m, group, migrate.Advance, registry.StorageDual)
			move(t, m, group, migrate.Advance, registry.StorageTopic)
			checkLateCommits(t, committer{version: 0, group: group}, pair[0], pair[1])
		})
	}

	t.Run("the coordinator moves", func(t *testing.T) {
		key := registry.Root("").Group("own").Owner(registry.Partition{Topic: "orders", Home: 1})
		owner, err := c.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte("c-0"), 0)}})
		must(t, err)
		own := committer{9, "own", func(r *kmsg.OffsetCommitRequest) { // its offsets serve as sequence numbers
			p := &r.Topics[0].Partitions[0]
			offsets.SetFences(&p.UnknownTags, offsets.Fence{Token: owner.Revision, Sequence: p.Offset})
		}}
		plain := committer{version: 8, group: "plain"}
		old := map[int32][3]*socket{}
		for id, d := range c.live {
			old[id] = [3]*socket{opened(t, d), opened(t, d), opened(t, d)}
		}
		current := opened(t, c.live[leader])
		own.stores(current, 70)
		plain.stores(current, 70)

		c.stop(leader)
		next := leader
		wait.For(t, func() string {
			if next = coordinated(t, a, "g"); next == leader {
				return "no new coordinator"
			}
			return ""
		})
		servesGroup(t, c.live[next], "g")
		own.isRefused(old[next][0], 63)
		plain.isRefused(old[next][1], 63)
		s := old[next][2]
		own.stands(s, 70)
		plain.stands(s, 70)

		plain.stores(s, 71) // so this connection is not behind
		plain.stores(s, 50)
		plain.stores(opened(t, c.live[next]), 40)
	})
}

func TestLateCommitAfterTheOtherDaemonHasStopped(t *testing.T) {
	t.Parallel()
	c := startThree(t)
	createOrders(t, c.st)
	for id := range int32(3) {
		c.stop(id + 1)
	}
	c.start(1)
	v0, old := committer{version: 0, group: "g"}, opened(t, c.live[1])
	v0.stores(old, 60)
	sees := func(daemons int) { // without a new connection
		wait.For(t, func() string {
			if n := len(old.wantCode(&kmsg.MetadataRequest{}, nil).(*kmsg.MetadataResponse).Brokers); n != daemons {
				return fmt.Sprint(n, " daemons")
			}
			return ""
		})
	}
	c.start(2)
	sees(2)
	v0.stores(opened(t, c.live[2]), 70)
	c.stop(2)
	sees(1)
	v0.isRefused(old, 63)
	v0.stands(old, 70)
}

// A connection to a daemon that forwards commits outlasts what the coordinator knows of it.
func TestLateCommitAfterARestartOfTheCoordinator(t *testing.T) {
	t.Parallel()
	c := startThree(t)
	createOrders(t, c.st)
	c.createOffsetsTopic(1, registry.StoreDisk)
	leader := coordinated(t, c.live[1], "g")
	servesGroup(t, c.live[leader], "g")
	other := leader%3 + 1
	v0, old := committer{version: 0, group: "g"}, opened(t, c.live[other])
	v0.stores(old, 60)
	m := migrator(t, c.live[other], c.st)
	move(t, m, "g", migrate.Advance, registry.StorageDual)
	move(t, m, "g", migrate.Advance, registry.StorageTopic)
	v0.stores(opened(t, c.live[leader]), 70)

	c.stop(leader)
	c.start(leader)
	servesGroup(t, c.live[leader], "g")
	c.sees(other, 1, 2, 3)
	v0.stands(old, 70)
	v0.isRefused(old, 63)
	v0.stands(old, 70)
	v0.stores(opened(t, c.live[other]), 63)
}

// The daemon remembers that a group has no offset keys. Its watch must correct that, although the
// embedded etcd leaves such keys out of it.
func TestCommitReplacesKeyNewerThanItsConnection(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	onePromptCoordinator(&cfg)
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	createOrders(t, st)
	coordinated(t, d, "g")
	servesGroup(t, d, "g")
	s, c := opened(t, d), committer{version: 8, group: "g"}
	c.stores(s, 10)

	key := registry.Root("").Group("g").Offset(registry.Partition{Topic: "orders", Home: 1})
	_, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, registry.FormatOffset(5), 0)}})
	must(t, err)
	s.groups() // ListGroups waits for the watch
	s.wantCode(c.request(20), nil)
	kvs, _, err := registry.List(t.Context(), st, key, 0)
	must(t, err)
	if got := string(kvs[0].Value); got != "20" {
		t.Errorf("the key has offset %s, want 20", got)
	}
}

func TestMigrationDoesNotUndoAStepBack(t *testing.T) {
	t.Parallel()
	d, st, s := coordinating(t, few(t, onePromptCoordinator), map[string]int32{"orders": 1})
	committer{version: 2, group: "g"}.stores(s, 90)
	committer{version: 0, group: "g"}.stores(s, 10)
	_, err := migrator(t, d, st).Run(t.Context(), "g", migrate.Migrate, migrate.Options{})
	if !errors.Is(err, migrate.ErrRefused) || !strings.Contains(err.Error(), "skip 80 records") {
		t.Errorf("got %v, want a refusal that counts the records", err)
	}
}
