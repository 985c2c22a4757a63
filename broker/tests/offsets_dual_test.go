//go:build integration

package tests

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// migrator moves groups of a daemon.
func migrator(t testing.TB, d *broker.Daemon, st registry.Store) *migrate.Migrator {
	t.Helper()
	c, err := migrate.NewCoordinator(d.Address())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return &migrate.Migrator{Store: st, Topic: c, Progress: func(text string) { t.Log(text) }}
}

func move(t testing.TB, m *migrate.Migrator, group string, c migrate.Command, phase string) *migrate.Result {
	t.Helper()
	r, err := m.Run(t.Context(), group, c, migrate.Options{Timeout: patience})
	if err != nil || r.Phase != phase || !r.Done {
		t.Fatalf("%s: %v, %+v", c, err, r)
	}
	return r
}

// both wants an offset of orders-0 as each version of a fetch reads it, and as the
// registry has it.
func (s *socket) both(st registry.Store, group, when string, v0, v2 int64, inRegistry string) {
	s.t.Helper()
	got, _ := s.fetch(0, group, at{topic: "orders"})
	code := int16(0)
	if v0 < 0 {
		code = 3
	}
	same(s.t, when+", version 0", got, map[string]value{"orders-0": {v0, "", code}})
	var after int16
	got, after = s.fetch(2, group, at{topic: "orders"})
	if after != 0 {
		s.t.Errorf("%s: code %d", when, after)
	}
	same(s.t, when+", version 2", got, map[string]value{"orders-0": {v2, "", 0}})
	if text := string(keys(s.t, st, "/consumers/")["/consumers/"+group+"/offsets/orders/1-0"].Value); text != inRegistry {
		s.t.Errorf("%s: the registry has %q, want %q", when, text, inRegistry)
	}
}

// commits is a commit of orders-0 that must be answered with 0.
func (s *socket) commits(version int16, group string, offset int64) {
	s.t.Helper()
	same(s.t, fmt.Sprint("commit of ", offset), s.commit(version, group, at{topic: "orders", offset: offset}), map[string]int16{"orders-0": 0})
}

// Clients that nobody can reconfigure commit to one store, and the daemon to the other,
// as the group's migration record says. Field case 25 in phase registry.
func TestDaemonCommitsToBothStores(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, config(t))
	st := openStore(t, d)
	create(t, st, "orders", 2, 1)
	shown(t, d, "orders")
	coordinated(t, d, "g")
	settled(t, d, "g")
	s := dial(t, d)
	m := migrator(t, d, st)
	s.commits(0, "g", 42)
	s.both(st, "g", "before", 42, 42, "42")
	move(t, m, "g", migrate.Advance, registry.StorageDual)
	s.both(st, "g", "dual", 42, 42, "42")
	s.commits(0, "g", 50)
	s.both(st, "g", "dual, committed by version 0", 50, 50, "50")
	s.commits(2, "g", 60)
	s.both(st, "g", "dual, committed by version 2", 60, 60, "60")
	move(t, m, "g", migrate.Advance, registry.StorageTopic)
	s.commits(0, "g", 70)
	s.both(st, "g", "topic, committed by version 0", 70, 70, "60")
	s.commits(2, "g", 80)
	s.both(st, "g", "topic, committed by version 2", 80, 80, "60")
	if r := move(t, m, "g", migrate.Migrate, registry.StorageTopic); r.Partitions[0].Text() != "orders:0 kept (80 >= 60)" {
		t.Errorf("run again: %s", r.Partitions[0].Text())
	}
	move(t, m, "g", migrate.Rollback, registry.StorageDual)
	s.both(st, "g", "dual again", 80, 80, "80")
	s.commits(2, "g", 90)
	move(t, m, "g", migrate.Rollback, registry.StorageRegistry)
	s.both(st, "g", "registry again", 90, 90, "90")
	s.commits(0, "g", 95)
	s.both(st, "g", "registry again, committed", 95, 90, "95")
}

// A group's settings ask for dual commit without a migration.
func TestDualCommitBySetting(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, config(t))
	st := openStore(t, d)
	create(t, st, "orders", 2, 1)
	shown(t, d, "orders")
	coordinated(t, d, "g")
	settled(t, d, "g")
	put(t, st, "/config/groups/g", `{"version":1,"config":{"offsets.dual.commit":"true"}}`)
	s := dial(t, d)
	s.commits(0, "g", 5)
	s.both(st, "g", "by version 0", 5, 5, "5")
	s.commits(2, "g", 6)
	s.both(st, "g", "by version 2", 6, 6, "6")
}

// A commit that is carried replaces exactly what was read.
func TestExpectedOffset(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, config(t))
	st := openStore(t, d)
	create(t, st, "orders", 2, 1)
	shown(t, d, "orders")
	coordinated(t, d, "g")
	c, err := migrate.NewCoordinator(d.Address())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	swap := func(offset, expected int64) error {
		t.Helper()
		errs, err := c.Commit(t.Context(), "g", []migrate.Write{{Partition: registry.Partition{Topic: "orders", Home: 1}, Offset: offset, Previous: migrate.Value{Offset: expected}}})
		if err != nil {
			t.Fatal(err)
		}
		return errs[0]
	}
	for _, step := range []struct {
		offset, expected int64
		want             error
	}{{5, 0, migrate.ErrChanged}, {5, -1, nil}, {6, -1, migrate.ErrChanged}, {7, 5, nil}, {8, 5, migrate.ErrChanged}} {
		if got := swap(step.offset, step.expected); got != step.want {
			t.Errorf("%d in the place of %d: %v", step.offset, step.expected, got)
		}
	}
	if found, err := c.Fetch(t.Context(), "g"); err != nil || found[registry.TopicPartition{Topic: "orders"}].Offset != 7 {
		t.Errorf("got %v, %v", found, err)
	}
}

// Clients of both kinds commit at every daemon while the group goes there and back: what
// was acknowledged last is what is read at every moment, at every daemon.
func TestMigrationUnderCommits(t *testing.T) {
	t.Parallel()
	three := startThree(t)
	st := three.st
	create(t, st, "orders", 3, 1)
	for _, d := range three.live {
		shown(t, d, "orders")
	}
	coordinator := coordinated(t, three.live[1], "g")
	stop := make(chan struct{})
	var work sync.WaitGroup
	for id, d := range three.live {
		s := dial(t, d)
		work.Go(func() {
			n := id - 1
			for offset := int64(1); ; offset++ {
				select {
				case <-stop:
					return
				default:
				}
				if err := s.commitAndRead(n, offset); err != nil {
					t.Errorf("daemon %d, coordinator %d: %v", id, coordinator, err)
					return
				}
			}
		})
	}
	m := migrator(t, three.live[1], st)
	wait.For(t, func() string {
		if len(keys(t, st, "/consumers/g/offsets/")) < 3 {
			return "not all have committed"
		}
		return ""
	})
	for range 3 {
		for _, step := range []struct {
			command migrate.Command
			phase   string
		}{{migrate.Advance, registry.StorageDual}, {migrate.Advance, registry.StorageTopic}, {migrate.Rollback, registry.StorageDual}, {migrate.Rollback, registry.StorageRegistry}} {
			move(t, m, "g", step.command, step.phase)
		}
	}
	close(stop)
	work.Wait()
}

// commitAndRead commits by version 0 until that is answered with 0, and reads it back.
func (s *socket) commitAndRead(n int32, offset int64) error {
	for deadline := time.Now().Add(patience); ; {
		resp, err := s.try(commitRequest(0, "g", at{topic: "orders", number: n, offset: offset}))
		if err != nil {
			return err
		}
		code := resp.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
		if code == 0 {
			break
		}
		if code != 7 || time.Now().After(deadline) {
			return fmt.Errorf("commit of %d: code %d", offset, code)
		}
	}
	for deadline := time.Now().Add(patience); ; {
		req := kmsg.NewPtrOffsetFetchRequest()
		req.Group = "g"
		topic := kmsg.NewOffsetFetchRequestTopic()
		topic.Topic, topic.Partitions = "orders", []int32{n}
		req.Topics = append(req.Topics, topic)
		resp, err := s.try(req)
		if err != nil {
			return err
		}
		p := resp.(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0]
		switch {
		case p.ErrorCode == 0 && p.Offset == offset:
			return nil
		case p.ErrorCode != 7 || time.Now().After(deadline):
			return fmt.Errorf("committed %d, read %d, code %d", offset, p.Offset, p.ErrorCode)
		}
	}
}

// With the topic in etcd, both stores take a commit at one revision, as far as etcd's limits allow.
func TestDualCommitInEtcd(t *testing.T) {
	t.Parallel()
	const partitions, key = 70, "/consumers/g/offsets/orders/9-0"
	cfg := config(t)
	onePromptCoordinator(&cfg)
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	create(t, st, "orders", partitions, 9)
	_, err := registry.CreateTopic(t.Context(), st, "", registry.TopicSpec{Name: "__consumer_offsets", Partitions: 1, ReplicationFactor: 1,
		Config: map[string]string{registry.SettingStore: registry.StoreEtcd}}, []int32{1})
	must(t, err)
	put(t, st, "/config/groups/g", `{"version":1,"config":{"offsets.dual.commit":"true"}}`)
	servesGroup(t, d, "g")
	s := dial(t, d)
	var offset int64
	member, generation := "", int32(-1)
	request := func(version int16, n int32) *kmsg.OffsetCommitRequest {
		offset++
		var list []at
		for p := range n {
			list = append(list, at{topic: "orders", number: p, offset: offset, time: -1})
		}
		req := commitRequest(version, "g", list...)
		req.MemberID, req.Generation = member, generation
		return req
	}
	stored := func() (revision int64) {
		kv := keys(t, st, key)[key]
		if string(kv.Value) != fmt.Sprint(offset) {
			t.Fatalf("the registry has %s, want %d", kv.Value, offset)
		}
		return kv.ModRevision
	}
	for _, version := range []int16{0, 2, 8} {
		if version == 8 {
			joined := s.formGroup(newJoin(3, "g", "orders"))
			member, generation = joined.id, joined.generation
		}
		shared := false
		for n := range int32(partitions) {
			s.wantCode(request(version, n+1), nil)
			revision := stored()
			for _, kv := range keys(t, st, cfg.Root.Coordination()) {
				shared = shared || kv.ModRevision == revision
			}
		}
		if !shared {
			t.Errorf("no commit of version %d has reached both stores at one revision", version)
		}
	}
}
