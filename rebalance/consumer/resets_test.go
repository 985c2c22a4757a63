package consumer

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/offsetstest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

func (b *twoStores) request(n int32, offset int64) (revision int64) {
	b.t.Helper()
	value, err := registry.Encode(registry.ResetRecord{Version: 1, Offset: offset, Time: "1", By: "test"})
	b.must(err)
	return b.write(registry.Put(b.d.c.group.Reset(part(n)), value, 0))
}

func (b *twoStores) requests() int {
	b.t.Helper()
	kvs, _, err := registry.List(context.Background(), b.st, b.d.c.group.Resets(), 0)
	b.must(err)
	return len(kvs)
}

// The owner goes on from the offset that was asked for, forth or back, in every store
// that it uses; nothing is handed over before the request is gone.
func TestResetIsObeyed(t *testing.T) {
	for _, c := range []struct {
		storage offsets.Storage
		manual  bool
		after   string // once the reset to 3 is obeyed
	}{
		{offsets.InRegistry, false, "3 none"}, {offsets.InBoth, false, "3 3"}, {offsets.InTopic, false, "none 3"},
		{offsets.InRegistry, true, "3 none"}, {offsets.InBoth, true, "3 3"},
	} {
		t.Run(fmt.Sprint(c.storage, c.manual), func(t *testing.T) {
			withStores(t, Config{CommitInterval: time.Hour, Storage: c.storage, Dual: new(bool), ManualCommit: c.manual}, nil, func(t *testing.T, b *twoStores) {
				h := &handed{}
				b.d.c.handler = h.handle
				b.put(0, 10, 10)
				if c.storage == offsets.InTopic {
					b.put(0, offsets.None, 10)
					b.write(registry.Delete(b.d.c.group.Offset(part(0))))
				} else if c.storage == offsets.InRegistry {
					b.co.Set("t", 0, offsets.None)
				}
				b.run()
				o := b.begin(0)
				synctest.Wait()
				b.fetched(o, 10, 12)
				h.is(t, "[0@10 0@11]")
				b.request(0, 3)
				synctest.Wait()
				if got := b.both(0); got != c.after || b.requests() != 0 {
					t.Errorf("committed at %s, want %s; %d requests left", got, c.after, b.requests())
				}
				o.feed(12, 15) // which was fetched before
				b.fetched(o, 3, 5)
				h.is(t, "[0@10 0@11 0@3 0@4]")
				b.request(0, 40)
				synctest.Wait()
				b.fetched(o, 40, 41)
				h.is(t, "[0@10 0@11 0@3 0@4 0@40]")
				b.says("offset was reset")
			})
		})
	}
}

func TestResetsAreObeyedInBatches(t *testing.T) {
	withStores(t, Config{CommitInterval: time.Hour}, nil, func(t *testing.T, b *twoStores) {
		const partitions = 300
		b.run()
		var puts []registry.Op
		value, err := registry.Encode(registry.ResetRecord{Version: 1, Offset: 3, Time: "1", By: "test"})
		b.must(err)
		for n := range int32(partitions) {
			b.put(n, 10, offsets.None)
			b.begin(n)
			puts = append(puts, registry.Put(b.d.c.group.Reset(part(n)), value, 0))
		}
		synctest.Wait()
		before := b.st.Revision()
		for batch := range slices.Chunk(puts, 100) {
			_, err := b.st.Txn(t.Context(), registry.Txn{Then: batch})
			b.must(err)
		}
		synctest.Wait()
		if writes := b.st.Revision() - before; writes > 20 || b.requests() > 0 || b.committed(0) != "3" || b.committed(partitions-1) != "3" {
			t.Errorf("%d writes, %d requests left, committed at %s", writes, b.requests(), b.committed(partitions-1))
		}
	})
}

// As long as the offset is not in all stores, and the request not deleted, nothing is
// handed over: the next owner would hand it over again.
func TestResetHoldsUpTheHandOver(t *testing.T) {
	f := &flaky{}
	withStores(t, Config{CommitInterval: time.Hour, Storage: offsets.InBoth}, func(st registry.Store) registry.Store { f.Store = st; return f }, func(t *testing.T, b *twoStores) {
		h := &handed{}
		b.d.c.handler = h.handle
		b.put(0, 10, 10)
		b.run()
		o := b.begin(0)
		synctest.Wait()
		b.co.Script(kmsg.OffsetCommit, offsetstest.Codes(14, 14, 14)...)
		b.request(0, 3)
		synctest.Wait()
		b.fetched(o, 3, 5)
		h.is(t, "[]")
		b.is(0, 0, "3 10")
		b.is(2500*time.Millisecond, 0, "3 10")
		f.after.Store(2) // the commit to the registry, and that made again; or the deletion
		h.is(t, "[]")
		b.is(2*time.Second, 0, "3 3")
		h.is(t, "[]")
		time.Sleep(10 * time.Second)
		h.is(t, "[0@3 0@4]")
		if b.requests() != 0 {
			t.Error("the request is left")
		}
	})
}

// A request from before the partition was claimed is obeyed before anything is handed
// over; one that is not readable is passed over; one that is taken back holds up nothing.
func TestResetBeforeTheClaim(t *testing.T) {
	withStores(t, Config{CommitInterval: time.Hour}, nil, func(t *testing.T, b *twoStores) {
		h := &handed{}
		b.d.c.handler = h.handle
		b.put(0, 10, offsets.None)
		b.put(1, 10, offsets.None)
		b.request(0, 3)
		b.write(registry.Put(b.d.c.group.Reset(part(1)), []byte("garbage"), 0))
		b.write(registry.Put(b.d.c.group.Resets()+"t/nonsense", []byte("garbage"), 0))
		b.register()
		b.followRequests()
		o, other := b.begin(0), b.begin(1)
		synctest.Wait()
		b.fetched(o, 10, 12)
		b.fetched(other, 10, 11)
		h.is(t, "[1@10]") // nobody obeys yet
		b.d.work.Go(b.d.commits.run)
		synctest.Wait()
		b.fetched(o, 3, 4)
		h.is(t, "[1@10 0@3]")
		b.is(0, 0, "3 none")
		if n := b.requests(); n != 2 {
			t.Errorf("%d requests are left, want those that are not readable", n)
		}
	})
	withStores(t, Config{CommitInterval: time.Hour}, nil, func(t *testing.T, b *twoStores) {
		h := &handed{}
		b.d.c.handler = h.handle
		b.put(0, 10, offsets.None)
		b.request(0, 3)
		b.register()
		b.followRequests()
		o := b.begin(0)
		synctest.Wait()
		b.fetched(o, 10, 12)
		h.is(t, "[]")
		b.write(registry.Delete(b.d.c.group.Reset(part(0))))
		h.is(t, "[0@10 0@11]")
		b.d.work.Go(b.d.commits.run)
		b.is(time.Second, 0, "10 none")
	})
}

// A request that follows another counts, and the one who asked for the first one is not
// told that his was the last.
func TestResetThatFollowsAnother(t *testing.T) {
	withStores(t, Config{CommitInterval: time.Hour}, nil, func(t *testing.T, b *twoStores) {
		b.put(0, 10, offsets.None)
		b.run()
		o := b.begin(0)
		synctest.Wait()
		b.request(0, 3)
		b.request(0, 4)
		b.is(0, 0, "4 none")
		if o.next.Load() != 4 || b.requests() != 0 {
			t.Errorf("at %d, %d requests", o.next.Load(), b.requests())
		}
	})
}

// A partition that is being given up leaves the request to its next owner.
func TestResetWhileItIsGivenUp(t *testing.T) {
	withStores(t, Config{CommitInterval: time.Hour}, nil, func(t *testing.T, b *twoStores) {
		b.put(0, 10, offsets.None)
		b.run()
		o := b.begin(0)
		synctest.Wait()
		b.revokes[o]()
		<-o.done
		b.request(0, 3)
		b.is(time.Second, 0, "10 none")
		if b.requests() != 1 {
			t.Error("the request is gone")
		}
		b.answered(b.last(o), true, time.Second)
	})
}

// A request that comes while the owner has not followed its group yet is obeyed in every
// store that the group uses by then: the next owner reads the larger of both.
func TestResetOfAGroupThatMoves(t *testing.T) {
	withStores(t, Config{CommitInterval: time.Hour}, nil, func(t *testing.T, b *twoStores) {
		b.put(0, 10, 150)
		b.register()
		b.followRequests()
		b.begin(0)
		synctest.Wait()
		b.migrate("dual")
		b.request(0, 3)
		synctest.Wait()
		for range 3 { // before it follows
			b.d.commits.obey()
		}
		if got := b.both(0); got != "3 3" || b.requests() != 0 {
			t.Errorf("committed at %s, %d requests are left", got, b.requests())
		}
	})
	// The record changes when the offset is committed, and the request is not deleted yet.
	hook := &changing{}
	withStores(t, Config{CommitInterval: time.Hour}, func(st registry.Store) registry.Store { hook.Store = st; return hook }, func(t *testing.T, b *twoStores) {
		b.put(0, 10, 150)
		moved := false
		hook.before = func() {
			if !moved && b.committed(0) == "3" {
				moved = true
				b.migrate("dual")
			}
		}
		b.run()
		b.begin(0)
		synctest.Wait()
		hook.after = func() {
			if got := b.both(0); moved && b.requests() == 0 && got != "3 3" {
				t.Errorf("the request is gone, and committed is %s", got)
			}
		}
		b.request(0, 3)
		b.is(5*time.Second, 0, "3 3")
		if !moved || b.requests() != 0 {
			t.Errorf("moved %t, %d requests are left", moved, b.requests())
		}
	})
}

// A partition whose offset cannot be read waits for a reset, which mends the key and asks
// its owner in one.
func TestResetOfWhatCannotBeRead(t *testing.T) {
	for _, storage := range []offsets.Storage{offsets.InRegistry, offsets.InBoth} {
		withStores(t, Config{CommitInterval: time.Hour, Storage: storage}, nil, func(t *testing.T, b *twoStores) {
			b.put(0, offsets.None, 10)
			key := b.d.c.group.Offset(part(0))
			b.write(registry.Put(key, []byte("abc"), 0))
			b.run()
			o := b.begin(0)
			b.is(time.Minute, 0, "abc 10")
			b.says("partition cannot start until its offset can be read")
			value, err := registry.Encode(registry.ResetRecord{Version: 1, Offset: 3, Time: "1", By: "test"})
			b.must(err)
			_, err = b.st.Txn(context.Background(), registry.Txn{Then: []registry.Op{registry.Put(b.d.c.group.Reset(part(0)), value, 0), registry.Put(key, []byte("3"), 0)}})
			b.must(err)
			want := "3 10"
			if storage == offsets.InBoth {
				want = "3 3"
			}
			b.is(time.Minute, 0, want)
			if o.next.Load() != 3 || b.requests() != 0 {
				t.Errorf("%s: at %d, %d requests", storage, o.next.Load(), b.requests())
			}
		})
	}
}

func TestCommitOfAnEarlierRecordKeepsAReset(t *testing.T) {
	withStores(t, Config{CommitInterval: time.Hour, Storage: offsets.InBoth}, nil, func(t *testing.T, b *twoStores) {
		var done func(error)
		b.d.c.handler = func(_ context.Context, r *Record) error { done = r.Hold(); return nil }
		b.d.c.driver.Store(b.d)
		b.put(0, 10, 10)
		b.run()
		o := b.begin(0)
		synctest.Wait()
		b.fetched(o, 10, 11)
		synctest.Wait()
		b.request(0, 3)
		synctest.Wait()
		for _, want := range []string{"3 3", "11 11"} {
			b.must(b.d.c.Commit(t.Context(), map[registry.Partition]int64{part(0): 11})[part(0)])
			if got := b.both(0); got != want {
				t.Errorf("committed at %s, want %s", got, want)
			}
			done(nil) // later commits are the application's choice
		}
	})
}
