package consumer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/fault"
	"github.com/muster-io/muster/internal/testkit/offsetstest"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// twoStores is a bench whose coordinator answers as the test tells it to.
type twoStores struct {
	*bench
	co *offsetstest.Coordinator
}

// withStores runs a test of a driver that keeps offsets as cfg says, and is registered.
func withStores(t *testing.T, cfg Config, wrap func(registry.Store) registry.Store, test func(t *testing.T, b *twoStores)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		b := &twoStores{newBenchOf(t, cfg, quiet, wrap), offsetstest.New()}
		d := b.d
		d.storage.use(offsets.NewRegistry(d.store, d.c.group), offsets.NewTopic(offsets.TopicOptions{Store: d.store, Group: "g", Member: "c",
			Backoff: d.c.cfg.ChannelBackoff, SocketTimeout: d.c.cfg.ChannelTimeout, Brokers: b.co.Brokers, Dial: b.co.Dial}))
		test(t, b)
		b.close()
		b.co.Close()
	})
}

func (b *twoStores) register() {
	b.t.Helper()
	b.must(b.d.storage.prepare(context.Background(), b.d.store, b.s.Lease()))
}

// run starts what Run does, once the driver is registered.
func (b *twoStores) run() {
	b.t.Helper()
	b.register()
	b.d.work.Go(b.d.commits.run)
	b.followRequests()
}

// followRequests does for the driver what the membership's view does.
func (b *twoStores) followRequests() {
	b.t.Helper()
	g := b.d.c.group
	prefixes := []string{membership.ViewIDs: g.IDs(), membership.ViewBrokers: "/none/", membership.ViewTopics: "/none/", membership.ViewTarget: "/none/",
		membership.ViewMigration: g.Migration(), membership.ViewResets: g.Resets(), membership.ViewLostLogs: g.LostLogs()}
	v, err := registry.OpenView(b.d.ctx, b.d.store, prefixes, registry.ViewOptions{Quiet: true}, func(s registry.Snapshot, _ []registry.Event) {
		b.d.view.Store(&s)
		b.d.learnRequests()
	})
	b.must(err)
	b.d.work.Go(func() {
		<-b.d.ctx.Done()
		v.Close()
	})
}

// begin owns a partition and starts it where it was committed, as start does.
func (b *twoStores) begin(n int32) *delivery {
	b.t.Helper()
	o := b.own(n, 0)
	// The log has every offset.
	o.bounds = map[int64]logOffset{timestampEarliest: {offset: 0}, timestampLatest: {offset: 1 << 40}}
	b.d.work.Go(func() { b.d.start([]*delivery{o}) })
	return o
}

// both is what the registry and the topic have, such as "100 none".
func (b *twoStores) both(n int32) string {
	b.t.Helper()
	topic := "none"
	if offset := b.co.Offset("t", n); offset != offsets.None {
		topic = fmt.Sprint(offset)
	}
	return b.committed(n) + " " + topic
}

func (b *twoStores) put(n int32, inRegistry, inTopic int64) {
	b.t.Helper()
	if inRegistry != offsets.None {
		b.write(registry.Put(b.d.c.group.Offset(part(n)), registry.FormatOffset(inRegistry), 0))
	}
	b.co.Set("t", n, inTopic)
}

// is waits for so long, and then for what is under way.
func (b *twoStores) is(after time.Duration, n int32, want string) {
	b.t.Helper()
	time.Sleep(after)
	synctest.Wait()
	if got := b.both(n); got != want {
		b.t.Errorf("partition %d is committed at %s, want %s", n, got, want)
	}
}

// tells is the storage record of the consumer; zero if there is none.
func (b *twoStores) tells() registry.StorageRecord {
	b.t.Helper()
	kv, _, err := registry.GetKey(context.Background(), b.st, b.d.c.group.Storage("c"))
	b.must(err)
	if kv == nil {
		return registry.StorageRecord{}
	}
	if kv.Lease != b.s.Lease() {
		b.t.Errorf("the storage key hangs on lease %x", kv.Lease)
	}
	rec, err := registry.ParseStorage(*kv)
	b.must(err)
	return rec
}

func (b *twoStores) migrate(phase string) (revision int64) {
	b.t.Helper()
	value, err := registry.Encode(registry.MigrationRecord{Version: 1, Phase: phase, From: "registry", To: "topic", Time: "1"})
	b.must(err)
	return b.write(registry.Put(b.d.c.group.Migration(), value, 0))
}

const secondAndHalf = 1500 * time.Millisecond // between the ticks of a second

// The four combinations of offsets.storage and dual.commit.enabled: what is read, and
// what is in the stores after an interval in which no record came.
func TestStorageAndDual(t *testing.T) {
	const none = offsets.None
	on, off := true, false
	for _, c := range []struct {
		storage         offsets.Storage
		dual            *bool
		registry, topic int64
		from            int64 // None: the reset policy applies
		after           string
		tells           string
	}{
		{offsets.InRegistry, nil, 100, 150, 100, "100 150", "registry"},
		{offsets.InRegistry, &off, 100, none, 100, "100 none", "registry"},
		{offsets.InRegistry, &on, 100, none, 100, "100 100", "dual"},
		{offsets.InRegistry, &on, 100, 150, 150, "150 150", "dual"},        // the rollback of Kafka's manual
		{offsets.InRegistry, nil, none, 150, none, "none 150", "registry"}, // __consumer_offsets is not registered
		{offsets.InTopic, nil, 100, none, 100, "100 100", "dual"},          // F-20: without a record
		{offsets.InTopic, &on, 100, 150, 150, "150 150", "dual"},
		{offsets.InTopic, &on, 150, 100, 150, "150 150", "dual"},
		{offsets.InTopic, &on, none, 150, 150, "150 150", "dual"},
		{offsets.InTopic, &on, none, none, none, "none none", "dual"},
		{offsets.InBoth, nil, 7, 9, 9, "9 9", "dual"},
		{offsets.InTopic, &off, 150, none, 150, "150 150", "topic"},
		{offsets.InTopic, &off, none, 150, 150, "none 150", "topic"},
		{offsets.InTopic, &off, 100, 150, 150, "100 150", "topic"},
		{"", nil, 100, 150, 100, "100 150", "registry"}, // no migration record
		{"", &on, 100, none, 100, "100 100", "dual"},
		{"", &off, 100, 150, 100, "100 150", "registry"},
	} {
		t.Run(fmt.Sprint(c.storage, " ", c.dual != nil && *c.dual, " ", c.registry, " ", c.topic), func(t *testing.T) {
			withStores(t, Config{CommitInterval: time.Second, Storage: c.storage, Dual: c.dual}, nil, func(t *testing.T, b *twoStores) {
				b.put(0, c.registry, c.topic)
				b.run()
				o := b.begin(0)
				b.is(secondAndHalf, 0, c.after)
				if next := o.next.Load(); next != c.from {
					t.Errorf("begun at %d, want %d", next, c.from)
				}
				if rec := b.tells(); rec.Offsets != c.tells || rec.Follows != (c.storage == "" && c.tells != "dual") || rec.Revision != 0 {
					t.Errorf("tells %+v, want %s", rec, c.tells)
				}
				if c.from == none {
					return
				}
				o.feed(c.from, c.from+5)
				want := fmt.Sprint(c.from+5, " ", c.from+5)
				switch c.tells {
				case "registry":
					want = fmt.Sprint(c.from+5, " ", strings.Fields(c.after)[1])
				case "topic":
					want = fmt.Sprint(strings.Fields(c.after)[0], " ", c.from+5)
				}
				b.is(time.Second, 0, want)
			})
		})
	}
}

// counting counts the transactions of the driver.
type counting struct {
	registry.Store
	n atomic.Int64
}

func (c *counting) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	c.n.Add(1)
	return c.Store.Txn(ctx, t)
}

// F-17: 0.8 wrote each partition by itself. Here those that have moved are committed
// together, in either store, and those that have not are not written.
func TestF17PartitionsAreCommittedTogether(t *testing.T) {
	const partitions = 20
	for _, storage := range []offsets.Storage{offsets.InRegistry, offsets.InTopic} {
		count := &counting{}
		withStores(t, Config{CommitInterval: time.Second, Storage: storage, Dual: new(bool)}, func(st registry.Store) registry.Store { count.Store = st; return count }, func(t *testing.T, b *twoStores) {
			b.run()
			var list []*delivery
			for n := range int32(partitions) {
				b.put(n, 0, 0)
				list = append(list, b.begin(n))
			}
			time.Sleep(secondAndHalf)
			wrote := func() int64 {
				time.Sleep(time.Second)
				synctest.Wait()
				if storage == offsets.InTopic {
					return int64(b.co.Requests(kmsg.OffsetCommit))
				}
				return count.n.Load()
			}
			before := wrote()
			for _, o := range list {
				o.feed(0, 5)
			}
			after := wrote()
			if n := after - before; n != 1 {
				t.Errorf("%s: %d commits for %d partitions", storage, n, partitions)
			}
			if n := wrote() - after; n != 0 {
				t.Errorf("%s: %d commits of nothing", storage, n)
			}
		})
	}
}

// F-20: 0.8 left out of the registry what had not moved since it was assigned.
func TestF20IdlePartitionsAreInBothStores(t *testing.T) {
	for _, manual := range []bool{false, true} {
		withStores(t, Config{CommitInterval: time.Second, Storage: offsets.InBoth, ManualCommit: manual}, nil, func(t *testing.T, b *twoStores) {
			b.put(0, 100, offsets.None)
			b.put(1, offsets.None, 100)
			b.put(2, 3, 100)
			b.run()
			for n := range int32(3) {
				b.begin(n)
			}
			for n := range int32(3) {
				b.is(secondAndHalf, n, "100 100")
			}
			commits := len(b.co.Commits())
			time.Sleep(10 * time.Second)
			if n := len(b.co.Commits()); n != commits {
				t.Errorf("%d commits of what is committed", n-commits)
			}
		})
	}
}

// F-21: 0.8 took an error for "no offset", began at the end and committed that.
func TestF21NothingIsSkippedWhenTheCoordinatorFails(t *testing.T) {
	for _, storage := range []offsets.Storage{offsets.InTopic, offsets.InBoth} {
		withStores(t, Config{CommitInterval: time.Second, Storage: storage, Dual: new(bool)}, nil, func(t *testing.T, b *twoStores) {
			b.put(0, offsets.None, 42)
			b.co.Script(kmsg.OffsetFetch, append(offsetstest.Codes(3, 15, -1, 6, 14, 16, 3), offsetstest.Answer{Cut: true})...)
			b.run()
			o := b.begin(0)
			for o.next.Load() == offsets.None {
				if n := len(b.co.Commits()); n > 0 {
					t.Fatalf("committed %v", b.co.Commits())
				}
				time.Sleep(100 * time.Millisecond)
			}
			if next := o.next.Load(); next != 42 {
				t.Errorf("begun at %d", next)
			}
		})
	}
}

// Who is told at its first fetch that it is not the owner any more tells its membership,
// and does not ask again.
func TestFencedFetch(t *testing.T) {
	withStores(t, Config{CommitInterval: time.Second, Storage: offsets.InTopic, Dual: new(bool)}, nil, func(t *testing.T, b *twoStores) {
		b.co.Script(kmsg.OffsetFetch, offsetstest.Codes(22)...)
		b.run()
		o := b.begin(0)
		if told := <-b.fenced; told != o {
			t.Error("another is told")
		}
		time.Sleep(10 * time.Second)
		if n := b.co.Requests(kmsg.OffsetFetch); n != 1 || o.next.Load() != offsets.None {
			t.Errorf("asked %d times, begun at %d", n, o.next.Load())
		}
	})
}

// F-22: 0.8 neither tried a failed commit again nor told of it.
func TestF22OrderedCommitsAreTriedAgainAndTold(t *testing.T) {
	for _, c := range []struct {
		retries int // of Config
		codes   []int16
		asked   int
		err     error
		took    time.Duration
	}{
		{0, []int16{14, 16, 15, 14, 14}, 6, nil, 5 * time.Second},
		{0, []int16{14, 14, 14, 14, 14, 14}, 6, kerr.CoordinatorLoadInProgress, 5 * time.Second},
		{2, []int16{14, 14, 7}, 3, kerr.RequestTimedOut, 2 * time.Second},
		{-1, []int16{16}, 1, kerr.NotCoordinator, 0},
		{0, []int16{12}, 1, kerr.OffsetMetadataTooLarge, 0}, // which no attempt can change
		{0, []int16{22}, 1, ErrNotOwned, 0},
	} {
		t.Run(fmt.Sprint(c.retries, c.codes), func(t *testing.T) {
			withStores(t, Config{CommitInterval: time.Hour, Storage: offsets.InTopic, Dual: new(bool), CommitRetries: c.retries, ManualCommit: true}, nil, func(t *testing.T, b *twoStores) {
				b.run()
				o := b.own(0, 0)
				o.starts <- startAt{from: 0, committed: offsets.Position{Offset: offsets.None}}
				synctest.Wait()
				b.co.Script(kmsg.OffsetCommit, offsetstest.Codes(c.codes...)...)
				began := time.Now()
				err := b.d.c.Commit(t.Context(), map[registry.Partition]int64{part(0): 5})[part(0)]
				if !errors.Is(err, c.err) || c.err == nil && err != nil {
					t.Errorf("answered %v, want %v", err, c.err)
				}
				if took := time.Since(began); took != c.took {
					t.Errorf("took %s, want %s", took, c.took)
				}
				if n := b.co.Requests(kmsg.OffsetCommit); n != c.asked {
					t.Errorf("asked %d times, want %d", n, c.asked)
				}
				b.is(0, 0, map[bool]string{true: "none 5", false: "none none"}[c.err == nil])
			})
		})
	}
}

// A commit at the interval that fails in one store of two is made again, in both.
func TestDualCommitIsMadeAgain(t *testing.T) {
	withStores(t, Config{CommitInterval: time.Second, Storage: offsets.InBoth}, nil, func(t *testing.T, b *twoStores) {
		var told []int64
		b.d.c.cfg.Listener.Committed = func(_ registry.Partition, next int64) { told = append(told, next) }
		b.put(0, 10, 10)
		b.run()
		o := b.begin(0)
		b.is(secondAndHalf, 0, "10 10")
		b.co.Script(kmsg.OffsetCommit, offsetstest.Codes(14, 16, 14)...)
		o.feed(10, 15)
		b.is(time.Second, 0, "15 10")
		b.says("commit failed, trying again")
		b.is(3*time.Second, 0, "15 15")
		if fmt.Sprint(told) != "[10 15]" {
			t.Errorf("told of %v", told)
		}
	})
}

// A last commit waits until both stores have it.
func TestDualLastCommit(t *testing.T) {
	withStores(t, Config{CommitInterval: time.Hour, Storage: offsets.InBoth}, nil, func(t *testing.T, b *twoStores) {
		b.run()
		o := b.finished(0, 7)
		b.co.Script(kmsg.OffsetCommit, offsetstest.Answer{Code: 14}, offsetstest.Answer{Cut: true, Done: true}, offsetstest.Answer{Cut: true})
		began := time.Now()
		b.answered(b.last(o), true, time.Minute)
		if took := time.Since(began); took != 3*time.Second {
			t.Errorf("took %s", took)
		}
		b.is(0, 0, "7 7")
	})
}

// A member without a setting goes where the group's record says, while it runs, and back;
// and tells so once it is true.
func TestFollowsTheMigration(t *testing.T) {
	for _, manual := range []bool{false, true} {
		withStores(t, Config{CommitInterval: time.Second, ManualCommit: manual}, nil, func(t *testing.T, b *twoStores) {
			b.put(0, 100, offsets.None)
			b.put(1, 200, 5)
			b.run()
			moving, idle := b.begin(0), b.begin(1)
			b.is(secondAndHalf, 0, "100 none")
			next := int64(100)
			advance := func() {
				next += 10
				moving.feed(next-10, next)
				if manual {
					synctest.Wait()
					b.must(b.d.c.Commit(t.Context(), map[registry.Partition]int64{part(0): next})[part(0)])
				}
			}
			tell := func(phase string, revision int64) {
				t.Helper()
				synctest.Wait()
				if rec := b.tells(); rec.Offsets != phase || !rec.Follows || rec.Revision != revision {
					t.Errorf("tells %+v, want %s at %d", rec, phase, revision)
				}
			}
			b.co.Script(kmsg.OffsetCommit, offsetstest.Codes(14, 14, 14)...)
			rev := b.migrate("dual")
			tell("registry", 0) // as long as the topic lacks anything
			time.Sleep(5 * time.Second)
			tell("dual", rev)
			b.is(0, 0, "100 100")
			b.is(0, 1, "200 200")
			advance()
			b.is(time.Second, 0, "110 110")
			rev = b.migrate("topic")
			tell("topic", rev)
			advance()
			b.is(time.Second, 0, "110 120")
			rev = b.migrate("registry") // by way of both
			tell("registry", rev)
			b.is(0, 0, "120 120")
			advance()
			b.is(time.Second, 0, "130 120")
			rev = b.migrate("topic") // likewise
			tell("topic", rev)
			b.is(0, 0, "130 130")
			b.is(0, 1, "200 200")
			b.write(registry.Delete(b.d.c.group.Migration()))
			tell("registry", 0)
			advance()
			b.is(time.Second, 0, "140 130")
			if moving.next.Load() != 140 || idle.next.Load() != 200 {
				t.Errorf("at %d and %d", moving.next.Load(), idle.next.Load())
			}
		})
	}
}

// A member that joins has the phase of the moment, tells it before it registers, and
// leaves what another process with its id tells.
func TestStorageIsToldBeforeTheRegistration(t *testing.T) {
	for _, phase := range []string{"registry", "dual", "topic"} {
		withStores(t, Config{}, nil, func(t *testing.T, b *twoStores) {
			rev := b.migrate(phase)
			b.register()
			if rec := b.tells(); rec.Offsets != phase || rec.Revision != rev {
				t.Errorf("%s: tells %+v", phase, rec)
			}
		})
	}
	withStores(t, Config{}, nil, func(t *testing.T, b *twoStores) {
		b.write(registry.Put(b.d.c.group.Migration(), []byte("garbage"), 0))
		b.register()
		if rec := b.tells(); rec.Offsets != "dual" { // so that nothing is missed
			t.Errorf("with a record that is not readable: %+v", rec)
		}
		b.says("migration record is not readable")
	})
	withStores(t, Config{}, nil, func(t *testing.T, b *twoStores) {
		b.write(registry.Put(b.d.c.group.ID("c"), []byte("another's"), 0))
		b.register()
		if rec := b.tells(); rec != (registry.StorageRecord{}) {
			t.Errorf("tells %+v in the name of another", rec)
		}
	})
	var st *changing
	withStores(t, Config{}, func(inner registry.Store) registry.Store { st = &changing{Store: inner}; return st }, func(t *testing.T, b *twoStores) {
		st.before = func() { st.before = nil; b.migrate("dual") }
		if err := b.d.storage.prepare(t.Context(), b.d.store, b.s.Lease()); !errors.Is(err, errRecordChanged) {
			t.Errorf("told of a record that is no more: %v", err)
		}
		b.register()
		if rec := b.tells(); rec.Offsets == "registry" && rec.Revision != 0 {
			t.Errorf("tells %+v", rec)
		}
	})
}

// Who comes back under a new lease has missed what happened meanwhile: nobody waited for
// it. It must not begin where a store that the group has left says.
func TestComesBackWhereTheGroupIs(t *testing.T) {
	for _, c := range []struct{ from, to, want string }{
		{"registry", "topic", "topic"}, {"topic", "registry", "registry"}, {"registry", "dual", "dual"}, {"dual", "topic", "topic"}, {"topic", "topic", "topic"},
	} {
		withStores(t, Config{}, nil, func(t *testing.T, b *twoStores) {
			b.put(0, 100, 500)
			b.migrate(c.from)
			b.register()
			lease, err := b.st.Grant(t.Context(), time.Hour)
			b.must(err)
			rev := b.migrate(c.to)
			b.must(b.d.storage.prepare(t.Context(), b.d.store, lease.ID))
			kv, _, err := registry.GetKey(t.Context(), b.st, b.d.c.group.Storage("c"))
			b.must(err)
			rec, err := registry.ParseStorage(*kv)
			b.must(err)
			found, err := b.d.storage.inOne[b.d.storage.inUse()].Fetch(t.Context(), []offsets.Claim{{Partition: part(0)}})
			b.must(err)
			if want := map[string]int64{"registry": 100, "dual": 500, "topic": 500}[c.to]; found[0].Offset != want || rec.Offsets != c.want || rec.Revision != rev {
				t.Errorf("%s to %s: tells %+v, reads %d, want %d", c.from, c.to, rec, found[0].Offset, want)
			}
			if _, switches := b.d.storage.now(); (switches == 0) != (c.to == "registry" && c.from == "registry") {
				t.Errorf("%s to %s: %d switches", c.from, c.to, switches)
			}
		})
	}
}

// Who registers anew under its lease still owns what it owned: it goes on to the other
// store only when that has it all.
func TestRegistersAnewUnderItsLease(t *testing.T) {
	withStores(t, Config{CommitInterval: time.Second}, nil, func(t *testing.T, b *twoStores) {
		b.put(0, 100, offsets.None)
		b.register()
		b.migrate("topic")
		b.register()
		if rec := b.tells(); rec.Offsets != "registry" || rec.Revision != 0 {
			t.Errorf("tells %+v before the topic has what it owns", rec)
		}
	})
}

// What was read before what is known says nothing.
func TestRecordThatWasReadEarlier(t *testing.T) {
	withStores(t, Config{}, nil, func(t *testing.T, b *twoStores) {
		rev := b.migrate("topic")
		b.must(b.d.storage.read(t.Context()))
		b.d.storage.learn(nil, rev-1)
		b.d.storage.mu.Lock()
		defer b.d.storage.mu.Unlock()
		if w := b.d.storage.wanted; w.mode != offsets.InTopic || w.revision != rev {
			t.Errorf("it is to go to %+v", w)
		}
	})
}

// A record that changes while the first is told is followed: whoever looked meanwhile found
// no lease to tell it under.
func TestRecordThatChangesWhileItIsTold(t *testing.T) {
	var st *changing
	withStores(t, Config{}, func(inner registry.Store) registry.Store { st = &changing{Store: inner}; return st }, func(t *testing.T, b *twoStores) {
		st.after = func() {
			st.after = nil
			b.migrate("dual")
			b.must(b.d.storage.read(t.Context()))
			<-b.d.storage.changed
			b.d.commits.follow()
		}
		b.register()
		select {
		case <-b.d.storage.changed:
			b.d.commits.follow()
		default:
		}
		if rec := b.tells(); rec.Offsets != "dual" {
			t.Errorf("tells %+v", rec)
		}
	})
}

// changing calls before ahead of a transaction, and after behind it.
type changing struct {
	registry.Store
	before, after func()
}

func (c *changing) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if before := c.before; before != nil {
		before()
	}
	res, err := c.Store.Txn(ctx, t)
	if after := c.after; after != nil {
		after()
	}
	return res, err
}

// flaky fails some transactions of the driver, before or after they have taken effect.
type flaky struct {
	registry.Store
	before, after atomic.Int64 // how many more
	failed, lost  fault.Switch // let a test require both faults
}

func (f *flaky) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if f.before.Add(-1) >= 0 {
		f.failed.Fire()
		return registry.TxnResult{}, errors.New("fails in this test")
	}
	res, err := f.Store.Txn(ctx, t)
	if f.after.Add(-1) >= 0 {
		f.lost.Fire()
		return registry.TxnResult{}, errors.New("lost in this test")
	}
	return res, err
}

// An unreadable record that comes up later changes nothing.
func TestUnreadableRecordChangesNothing(t *testing.T) {
	withStores(t, Config{CommitInterval: time.Second}, nil, func(t *testing.T, b *twoStores) {
		b.migrate("topic")
		b.put(0, offsets.None, 10)
		b.run()
		o := b.begin(0)
		b.is(secondAndHalf, 0, "none 10")
		b.write(registry.Put(b.d.c.group.Migration(), []byte(`{"version":1,"phase":"zookeeper"}`), 0))
		o.feed(10, 20)
		b.is(time.Second, 0, "none 20")
		if rec := b.tells(); rec.Offsets != "topic" {
			t.Errorf("tells %+v", rec)
		}
	})
}

// Whatever the record says, and whatever fails on the way: what is acknowledged is in
// every store that the consumer tells of, at any time.
func TestWhatIsToldIsTrue(t *testing.T) {
	for _, seed := range soak.Seeds(t, soak.Choose(3, 4)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { toldIsTrue(t, rand.New(rand.NewPCG(seed, 0))) })
	}
}

func number(text string) int64 {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return offsets.None
	}
	return n
}

func toldIsTrue(t *testing.T, r *rand.Rand) {
	const partitions = 3
	f := &flaky{}
	f.failed.On(t)
	f.lost.On(t)
	withStores(t, Config{CommitInterval: time.Second}, func(st registry.Store) registry.Store { f.Store = st; return f }, func(t *testing.T, b *twoStores) {
		var mu sync.Mutex
		acknowledged := map[int32]int64{}
		check := func(when string) {
			t.Helper()
			rec := b.tells()
			mu.Lock()
			defer mu.Unlock()
			for n, offset := range acknowledged {
				got := strings.Fields(b.both(n))
				if rec.Offsets != "topic" && number(got[0]) < offset || rec.Offsets != "registry" && number(got[1]) < offset {
					t.Errorf("%s: partition %d is acknowledged at %d, is in the stores at %v, and %s is told", when, n, offset, got, rec.Offsets)
				}
			}
		}
		b.d.c.cfg.Listener.Committed = func(p registry.Partition, next int64) {
			mu.Lock()
			acknowledged[p.Number] = next
			mu.Unlock()
			check("when acknowledged")
		}
		for n := range int32(partitions) {
			b.put(n, 0, offsets.None)
		}
		b.run()
		var list []*delivery
		next := make([]int64, partitions)
		for n := range int32(partitions) {
			list = append(list, b.begin(n))
		}
		time.Sleep(secondAndHalf)
		for range 1500 {
			switch r.IntN(8) {
			case 0:
				b.migrate([]string{"registry", "dual", "topic"}[r.IntN(3)])
			case 1:
				b.co.Script(kmsg.OffsetCommit, offsetstest.Answer{Code: []int16{14, 16, 3, 7}[r.IntN(4)]})
			case 2:
				b.co.Script(kmsg.OffsetCommit, offsetstest.Answer{Cut: true, Done: r.IntN(2) == 0})
			case 3:
				f.before.Store(int64(r.IntN(3)))
			case 4:
				f.after.Store(int64(r.IntN(3)))
			default:
				n := r.IntN(partitions)
				list[n].feed(next[n], next[n]+5)
				next[n] += 5
			}
			time.Sleep(time.Duration(r.IntN(1000)) * time.Millisecond)
			synctest.Wait()
		}
		f.before.Store(0)
		f.after.Store(0)
		b.co.Unscript(kmsg.OffsetCommit)
		for _, phase := range []string{"registry", "topic", "dual"} {
			rev := b.migrate(phase)
			time.Sleep(time.Minute)
			synctest.Wait()
			if rec := b.tells(); rec.Offsets != phase || rec.Revision != rev {
				t.Errorf("tells %+v, want %s", rec, phase)
			}
			check("in the end")
		}
		for n := range int32(partitions) {
			if got, want := b.both(n), fmt.Sprint(next[n], " ", next[n]); got != want {
				t.Errorf("partition %d ends at %s, want %s", n, got, want)
			}
		}
	})
}

// Of two offsets the larger may be beyond the end of the log, which was made anew or cut
// off: then the smaller counts, if the log has it, and is put into both stores.
func TestDualOffsetBeyondTheEnd(t *testing.T) {
	for _, c := range []struct {
		registry, topic, first int64
		from                   int64
		says                   string
	}{
		{500, 7, 0, 7, "at the other store's offset"},
		{7, 500, 0, 7, "at the other store's offset"},
		{0, 500, 0, 0, "at the other store's offset"},
		{500, 7, 8, 20, "resetting it"}, // the log has neither
		{500, offsets.None, 0, 20, "resetting it"},
		{12, 7, 0, 12, ""},
	} {
		withStores(t, Config{CommitInterval: time.Second, Storage: offsets.InBoth, Reset: Largest}, nil, func(t *testing.T, b *twoStores) {
			b.put(0, c.registry, c.topic)
			b.run()
			o := b.own(0, 0)
			o.bounds = map[int64]logOffset{timestampEarliest: {offset: c.first}, boundStable: {offset: 20}, timestampLatest: {offset: 25}}
			b.d.work.Go(func() { b.d.start([]*delivery{o}) })
			b.is(secondAndHalf, 0, fmt.Sprint(c.from, " ", c.from))
			if o.next.Load() != c.from {
				t.Errorf("%+v: begins at %d", c, o.next.Load())
			}
			b.says(c.says)
		})
	}
}

// An error of the other store never counts as "no offset".
func TestStartWaitsForTheOtherStore(t *testing.T) {
	withStores(t, Config{}, nil, func(t *testing.T, b *twoStores) {
		b.write(registry.Put(registry.Root("").Topic("__consumer_offsets"), nil, 0))
		b.put(0, offsets.None, 7)
		b.co.Script(kmsg.OffsetFetch, slices.Repeat(offsetstest.Codes(kerr.CoordinatorLoadInProgress.Code), 100)...)
		b.run()
		b.begin(0)
		b.is(time.Minute, 0, "none 7")
		b.says("other store cannot be read")
		b.co.Unscript(kmsg.OffsetFetch)
		b.is(time.Minute, 0, "7 7")
	})
}
