package consumer

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/internal/rawfetch"
	"github.com/muster-io/muster/rebalance/membership"
)

// idleQueues returns the queues of partitions that the client reads, and that have no worker. plan follows the scheduler.
func idleQueues(b *bench, n int) (queues []*queue, plan func() (halted, resumed int)) {
	for range n {
		o := &delivery{d: b.d}
		b.d.turns.add(o, o)
		o.setBlocked(false)
		b.d.turns.Reads(o.seat, true)
		queues = append(queues, newQueue(o))
	}
	return queues, func() (int, int) {
		p := b.d.turns.Plan()
		return len(p.Halt), len(p.Resume)
	}
}

// The fetch is paused once more than the limit is queued, and goes on when half of
// it is left, each said once.
func TestQueuePausesAndResumes(t *testing.T) {
	const limit = 100
	b := newBenchOf(t, Config{MaxBufferedBytes: limit}, quiet, nil)
	defer b.close()
	queues, plan := idleQueues(b, 1)
	q := queues[0]
	for i, step := range []struct{ push, pop, halted, resumed int }{
		{push: 60}, {push: 40}, {push: 10, halted: 1}, {push: 40},
		{pop: 60}, {pop: 40, resumed: 1}, {pop: 10}, {pop: 40},
		{push: limit + 1, halted: 1}, {push: 1},
	} {
		if step.push > 0 {
			q.push(queued{bytes: step.push})
		} else if got, ok := q.pop(); !ok || got.bytes != step.pop {
			t.Errorf("step %d: popped %d, want %d", i, got.bytes, step.pop)
		}
		if halted, resumed := plan(); halted != step.halted || resumed != step.resumed {
			t.Errorf("step %d: halted %d and resumed %d, want %+v", i, halted, resumed, step)
		}
	}
}

// Past what all queues may hold together only an empty one goes on, so that none waits
// for another for ever.
func TestQueuesShareABudget(t *testing.T) {
	b := newBenchOf(t, Config{MaxBufferedBytes: 100, MaxTotalBytes: 200}, quiet, nil)
	defer b.close()
	queues, plan := idleQueues(b, 3)
	queues[0].push(queued{bytes: 90})
	if halted, _ := plan(); halted != 0 {
		t.Error("paused within both limits")
	}
	queues[1].push(queued{bytes: 70})
	queues[2].push(queued{bytes: 10})
	if halted, _ := plan(); halted != 3 {
		t.Error("not paused past the limit of all")
	}
	queues[2].pop()
	if _, resumed := plan(); resumed != 0 {
		t.Error("goes on past the limit of all")
	}
	queues[2].endFetch()
	if _, resumed := plan(); resumed != 1 {
		t.Error("an empty queue does not go on")
	}
	queues[1].close()
	if b.held() != 90 {
		t.Errorf("%d bytes in all", b.held())
	}
	if queues[1].push(queued{bytes: 500}); b.held() != 90 {
		t.Error("a closed queue takes more")
	}
}

// However much is pushed before anybody looks, there is word of it.
func TestQueueSaysThatThereIsSomething(t *testing.T) {
	b := newBench(t, time.Hour, quiet, nil)
	defer b.close()
	queues, _ := idleQueues(b, 1)
	queues[0].push(queued{})
	queues[0].push(queued{})
	select {
	case <-queues[0].ready:
	default:
		t.Error("no word")
	}
}

func TestTable(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBench(t, time.Hour, quiet, nil)
		defer b.close()
		fresh := func() (*delivery, func()) {
			own, _, end := membership.NewOwnership(b.s, rebalance.Want{Partition: part(3)}, 5, nil)
			return newDelivery(b.d, own, nil), end
		}
		old, endOld := fresh()
		defer endOld()
		present, end := fresh()
		defer end()
		tab := newTable()
		if tab.get(part(3)) != nil || len(tab.all()) != 0 {
			t.Error("not empty")
		}
		tab.put(old)
		tab.put(present)
		tab.remove(old) // another's by now
		if all := tab.all(); tab.get(part(3)) != present || len(all) != 1 || all[0] != present {
			t.Error("the present delivery was removed as the old one")
		}
		tab.remove(present)
		if tab.get(part(3)) != nil || len(tab.all()) != 0 {
			t.Error("it is still there")
		}
	})
}

// What is to be read follows the table: nothing is begun for a delivery that left
// it, nothing ended that is a later one's.
func TestWhatIsReadFollowsTheTable(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBench(t, time.Hour, quiet, nil)
		defer b.close()
		f := b.d.fetch
		old := b.own(0, 0)
		f.add(old, 3)
		was := f.want[old.number()]
		if was.o != old || was.offset != 3 || len(f.wake) != 1 {
			t.Fatalf("wanted is %+v", was)
		}
		<-f.wake
		f.add(old, 3)
		if again := f.want[old.number()]; again == was {
			t.Error("begun anew at the same offset, it is not to be told from before")
		}
		b.d.table.remove(old)
		f.remove(old)
		if len(f.want) != 0 || len(f.wake) != 1 {
			t.Error("it is read on")
		}
		f.add(old, 4) // late, such as after a restart
		if len(f.want) != 0 {
			t.Error("it is read again though nobody would end it")
		}
		present := b.own(0, 0)
		f.add(old, 4)
		if len(f.want) != 0 {
			t.Error("it is read for the delivery before")
		}
		f.add(present, 7)
		f.remove(old)
		if s := f.want[present.number()]; s.o != present || s.offset != 7 {
			t.Errorf("wanted is %+v", s)
		}
	})
}

// A worker that has handed over enough of a paused partition wakes the fetcher.
func TestDrainedWakesTheFetcher(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBench(t, time.Hour, quiet, nil)
		defer b.close()
		f, limit := b.d.fetch, b.d.c.cfg.MaxBufferedBytes
		o := b.own(0, 0)
		r := newReading(f, &pantry{next: map[int32]int64{}, halted: map[int32]bool{}})
		f.add(o, 0)
		<-f.wake
		o.queue.push(queued{bytes: limit / 2})
		o.queue.push(queued{bytes: limit})
		r.reconcile()
		o.queue.pop()
		if !o.halted() || len(f.wake) != 0 {
			t.Error("fetched or woken while too much is queued")
		}
		o.queue.pop()
		woken := len(f.wake)
		if r.reconcile(); o.halted() || woken != 1 {
			t.Errorf("halted %v, woken %d", o.halted(), woken)
		}
	})
}

// What a poll brings goes to the delivery that the client reads for, and only
// while that is so. An offset before the one asked for says that the client has
// begun elsewhere on its own.
func TestDispatch(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBench(t, time.Hour, quiet, nil)
		defer b.close()
		f := b.d.fetch
		o, later := b.finished(0, 0), b.finished(1, 0)
		f.add(o, 5)
		s := f.want[o.number()]
		r := newReading(f, nil)
		r.active[o.number()] = s
		poll := func(n int32, err error, offsets ...int64) {
			p := kgo.FetchTopicPartition{Topic: "t", FetchPartition: kgo.FetchPartition{Partition: n, Err: err}}
			for _, at := range offsets {
				p.Records = append(p.Records, &kgo.Record{Offset: at, Value: make([]byte, 10)})
			}
			r.dispatch(b.d.ctx, p)
		}
		poll(0, nil, 5, 6)
		poll(1, nil, 5) // nobody reads it
		if q := o.queue; len(q.list) != 1 || q.bytes != 10+recordOverhead || len(later.queue.list) != 0 {
			t.Errorf("queued are %d with %d bytes, and %d", len(q.list), q.bytes, len(later.queue.list))
		}
		poll(0, fmt.Errorf("some failure"))
		if f.want[o.number()] != s {
			t.Error("a failure that passes ends the reading")
		}
		b.says("some failure")
		for _, what := range []string{"earlier", "out of range"} {
			f.add(o, 5)
			s = f.want[o.number()]
			r.active[o.number()] = s
			if what == "earlier" {
				poll(0, nil, 2, 3)
			} else {
				poll(0, kerr.OffsetOutOfRange)
			}
			if len(o.queue.list) != 1 {
				t.Errorf("%s: records are queued", what)
			}
			if _, reads := f.want[o.number()]; reads {
				t.Errorf("%s: it is read on", what)
			}
			f.add(o, 9) // begun anew meanwhile: old news
			present := f.want[o.number()]
			poll(0, kerr.OffsetOutOfRange)
			if f.want[o.number()] != present {
				t.Errorf("%s: old news ends the present reading", what)
			}
		}
	})
}

// Between two polls the client's reading is brought to what is wanted, also where
// one delivery has begun anew; and only what is read is resumed.
func TestReconcile(t *testing.T) {
	b := newBench(t, time.Hour, quiet, nil)
	defer b.close()
	client, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:1"), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	b.must(err)
	defer client.Close()
	f, limit := b.d.fetch, b.d.c.cfg.MaxBufferedBytes
	r := newReading(f, client)
	o := b.own(0, 0)
	read := func() (offset int64) {
		r.reconcile()
		if r.active[o.number()] != f.want[o.number()] {
			t.Errorf("read is %+v, wanted %+v", r.active[o.number()], f.want[o.number()])
		}
		return r.active[o.number()].offset
	}
	f.add(o, 3)
	if at := read(); at != 3 {
		t.Errorf("read from %d", at)
	}
	f.add(o, 5)
	if at := read(); at != 5 {
		t.Errorf("read from %d", at)
	}
	paused := func() bool { return len(client.PauseFetchPartitions(nil)["t"]) > 0 }
	o.queue.push(queued{bytes: limit + 1})
	if read(); !paused() {
		t.Error("not paused")
	}
	o.queue.pop()
	if read(); paused() {
		t.Error("not resumed")
	}
	o.queue.push(queued{bytes: limit + 1})
	b.d.table.remove(o)
	f.remove(o)
	if read(); paused() || len(r.active) != 0 {
		t.Error("paused or read though it is not wanted any more")
	}
}

// A fetch that ends where the offset is out of range takes its pause along: the client
// begins anew without one, and can be paused again.
func TestRestartedFetchCanBePaused(t *testing.T) {
	b := newBench(t, time.Hour, quiet, nil)
	defer b.close()
	client, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:1"), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	b.must(err)
	defer client.Close()
	f, limit := b.d.fetch, b.d.c.cfg.MaxBufferedBytes
	r := newReading(f, client)
	o := b.own(0, 0)
	f.add(o, 3)
	r.reconcile()
	was := r.active[o.number()]
	o.queue.push(queued{bytes: limit + 1})
	r.reconcile()
	r.restart(o.number(), was)
	r.reconcile()
	if paused := client.PauseFetchPartitions(nil); len(paused["t"]) != 0 {
		t.Errorf("the client keeps the pause of what it does not read: %v", paused)
	}
	f.again(was, 1)
	r.reconcile()
	if r.active[o.number()].offset != 1 {
		t.Fatalf("read is %+v", r.active[o.number()])
	}
	if paused := client.PauseFetchPartitions(nil); len(paused["t"]) != 1 {
		t.Error("a full queue does not pause the fetch")
	}
}

// The client forgets a topic that was deleted once nothing of it is read any more, and
// before it is read under the id of a new one.
func TestDeletedTopicsAreForgotten(t *testing.T) {
	b := newBench(t, time.Hour, quiet, nil)
	defer b.close()
	client, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:1"), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	b.must(err)
	defer client.Close()
	f := b.d.fetch
	r := newReading(f, client)
	o := b.own(0, 0)
	topic := o.Partition.Topic
	step := func(incarnation, want int64) {
		t.Helper()
		f.topics(map[string]int64{topic: incarnation})
		r.reconcile()
		if r.topics[topic] != want {
			t.Errorf("the client knows the topic of %d, want %d", r.topics[topic], want)
		}
		if known := slices.Contains(client.GetConsumeTopics(), topic); known != (want != 0) {
			t.Errorf("the client knows the topic: %v", known)
		}
	}
	step(7, 0)
	f.add(o, 3)
	step(7, 7)
	step(9, 7) // a delivery of the former topic is still there
	b.d.table.remove(o)
	f.remove(o)
	step(9, 0)
	o = b.own(0, 0)
	f.add(o, 0)
	step(9, 9)
	b.d.table.remove(o)
	f.remove(o)
	step(9, 9) // not read for now, but not deleted either
	step(0, 0)
}

// The client has moved past batches that the shelf has dropped, so nothing that follows them may be delivered.
func TestDroppedBatchesAreFetchedAgain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var h handed
		b := newBenchOf(t, Config{}, h.handle, nil)
		defer b.close()
		o := b.startAt(0, 5)
		r := newReading(b.d.fetch, nil)
		r.active[o.number()] = b.d.fetch.want[o.number()]
		later := &kgo.Record{Offset: 9, Value: encodeBatch(9, 1, 0, appendRecord(nil, kmsg.Record{}))}
		for _, p := range []kgo.FetchPartition{{Err: &rawfetch.DroppedError{First: 7}}, {Records: []*kgo.Record{later}}} {
			r.dispatch(t.Context(), kgo.FetchTopicPartition{Topic: "t", FetchPartition: p})
		}
		h.is(t, "[]")
		b.fetchesFrom(o, 7)
	})
}

// The budget counts only the envelopes, so none of them may keep a response whose other parts were copied.
func TestResponseIsNotKeptBesideItsCopies(t *testing.T) {
	for small, wantKept := range map[int]bool{1: true, 90: false} {
		response := make([]byte, 1000+10*small)
		records := []*kgo.Record{{Value: response[:1000]}}
		for part := range slices.Chunk(response[1000:], 10) {
			records = append(records, &kgo.Record{Value: part})
		}
		detachSmall(kgo.Fetches{{Topics: []kgo.FetchTopic{{Partitions: []kgo.FetchPartition{{Records: records}}}}}})
		if kept := &records[0].Value[0] == &response[0]; kept != wantKept || &records[1].Value[0] == &response[1000] {
			t.Errorf("beside %d small envelopes, the large one keeps the response: %v", small, kept)
		}
	}
}

// purges notes the topics that a client is told to forget.
type purges struct {
	fetchingClient
	topics []string
}

func (p *purges) PurgeTopicsFromConsuming(topics ...string) {
	p.topics = append(p.topics, topics...)
	p.fetchingClient.PurgeTopicsFromConsuming(topics...)
}

func TestClientThatHasAFormerTopicsIDBeginsAgain(t *testing.T) {
	b := newBench(t, time.Hour, quiet, nil)
	defer b.close()
	k, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:1"), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	b.must(err)
	defer k.Close()
	f, client, o := b.d.fetch, &purges{fetchingClient: k}, b.own(0, 0)
	r := newReading(f, client)
	f.topics(map[string]int64{o.Partition.Topic: 7})
	f.add(o, 3)
	r.reconcile()
	poll := func(list ...kgo.FetchPartition) {
		for _, p := range list {
			r.dispatch(t.Context(), kgo.FetchTopicPartition{Topic: o.Partition.Topic, FetchPartition: p})
		}
		r.reconcile()
	}
	poll(kgo.FetchPartition{Err: kerr.UnknownTopicID}, kgo.FetchPartition{Records: []*kgo.Record{{Offset: 3}}})
	if len(o.queue.list) > 0 {
		t.Error("the rest of the poll is queued, although it will be fetched again")
	}
	if s := r.active[o.number()]; len(client.topics) != 1 || s.offset != 3 || r.topics[o.Partition.Topic] != 7 {
		t.Errorf("the client has forgotten %q, and reads %+v of %v", client.topics, s, r.topics)
	}
	poll(kgo.FetchPartition{Records: []*kgo.Record{{Offset: 3}}})
	poll(kgo.FetchPartition{Err: kerr.UnknownTopicID})
	if len(client.topics) != 1 {
		t.Error("a topic that has been read begins again")
	}
}
