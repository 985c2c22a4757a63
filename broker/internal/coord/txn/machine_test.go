package txn

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// testLog stands for the runtime: it applies records at once, and makes them durable, reverts them
// or loses them when it is told.
type testLog struct {
	*testing.T
	m       *Machine
	memory  Memory
	account *Account
	now     time.Time

	records []coordinator.Record
	durable int
	due     time.Time // of the timer
	waiting []waitingReply

	sending  []Transaction
	outcomes map[[2]int64]bool // by producer id and number
}

type waitingReply struct {
	after  int
	answer func()
}

func newTestLog(t *testing.T) *testLog {
	l := &testLog{T: t, memory: Memory{Limit: 1 << 30}, now: time.UnixMilli(1e12), outcomes: map[[2]int64]bool{}}
	l.account = &Account{Memory: &l.memory}
	l.restart(0)
	return l
}

// restart loads the first n records.
func (l *testLog) restart(n int) {
	l.account.Close()
	l.records, l.durable, l.waiting, l.due = l.records[:n], n, nil, time.Time{}
	l.m = New(Config{MaxTimeout: time.Minute, Expiration: 1000 * time.Hour}, l.account, func(t Transaction) {
		key := [2]int64{t.Producer.ID, int64(t.Number)}
		if before, known := l.outcomes[key]; known && before != t.State.Commits() {
			l.Fatalf("violation: transaction %v has both outcomes", key)
		}
		l.outcomes[key], l.sending = t.State.Commits(), append(l.sending, t)
	})
	l.m.maxEpoch = 3
	for _, r := range l.records {
		if err := l.m.Load(r.Key, r.Value); err != nil {
			l.Fatal(err)
		}
	}
	l.apply(coordinator.Result{Timers: l.m.Loaded()})
}

func (l *testLog) apply(r coordinator.Result) {
	for _, record := range r.Records {
		l.m.Apply(int64(len(l.records)), record.Key, record.Value)
		l.records = append(l.records, record)
	}
	for _, t := range r.Timers {
		l.due = t.At
	}
}

func (l *testLog) sync(n int) {
	l.durable = n
	l.m.Committed(int64(n))
	for len(l.waiting) > 0 && l.waiting[0].after <= n {
		l.waiting[0].answer()
		l.waiting = l.waiting[1:]
	}
}

func (l *testLog) pass(d time.Duration) {
	l.now = l.now.Add(d)
	if !l.due.IsZero() && !l.due.After(l.now) {
		l.due = time.Time{}
		l.apply(l.m.Tick(timerPrefix+"id", l.now))
	}
}

func (l *testLog) deliver(t Transaction) {
	t.Partitions = nil
	l.apply(l.m.Delivered(t, l.now))
}

// do makes a request's result durable, and returns its reply.
func (l *testLog) do(reply Reply, r coordinator.Result) Reply {
	l.apply(r)
	l.sync(len(l.records))
	return reply
}

// A modelClient repeats each request until it has an answer, as Kafka's producers do.
type modelClient struct {
	second   bool // protocol
	producer Producer
	step     string
	commit   bool
	number   int32
	sent     int // an answer to an earlier request is lost
	replaced bool
}

type schedule struct {
	*testLog
	*rand.Rand
	clients   []*modelClient // the last one is the newest
	ids       int64
	begun     map[[2]int64]bool
	delivered []Transaction
	commits   int
}

func (s *schedule) send(c *modelClient) {
	s.ids++
	var reply Reply
	var result coordinator.Result
	switch unused := []int64{NoID, s.ids}[s.IntN(2)]; c.step {
	case "init":
		reply, result = s.m.Init(InitRequest{"id", 60_000, c.producer}, unused, s.now)
	case "add":
		reply, result = s.m.Add(AddRequest{ID: "id", Producer: c.producer, Partitions: []Partition{{Topic: "t", Number: s.Int32N(2)}}}, s.now)
	case "end":
		reply, result = s.m.End(EndRequest{ID: "id", Producer: c.producer, Commit: c.commit, RaiseEpoch: c.second}, unused, s.now)
	}
	if c.replaced && (reply.Err == nil || len(result.Records) > 0) {
		s.Fatalf("violation: a zombie's %s has an effect: %+v", c.step, reply)
	}
	if before := len(s.records); s.IntN(10) == 0 { // the append fails
		s.apply(coordinator.Result{Records: result.Records})
		s.m.Revert(int64(before))
		s.records = s.records[:before]
		return
	}
	s.apply(result)
	c.sent++
	sent := c.sent
	answer := func() {
		if c.sent == sent {
			s.receive(c, reply)
		}
	}
	if result.Barrier || len(result.Records) > 0 {
		s.waiting = append(s.waiting, waitingReply{len(s.records), answer})
	} else {
		answer()
	}
}

func (s *schedule) receive(c *modelClient, r Reply) {
	switch newest := c == s.clients[len(s.clients)-1]; {
	case r.Err == ErrNeedsID || r.Err == kerr.ConcurrentTransactions:
	case r.Err != nil && !newest:
		c.step = []string{"init", "add", "end"}[s.IntN(3)]
	case r.Err == kerr.ProducerFenced && c.step != "init": // after a timeout
		if c.step == "end" && s.outcomes[[2]int64{c.producer.ID, int64(c.number)}] {
			s.Fatal("violation: a committed transaction is reported as aborted")
		}
		c.step = "init"
	case r.Err != nil:
		s.Fatalf("violation: the only producer cannot go on after %s: %v", c.step, r.Err)
	case c.step == "add":
		key := [2]int64{c.producer.ID, int64(r.Number)}
		if s.begun[key] {
			s.Fatalf("violation: two transactions are %v", key)
		}
		s.begun[key], c.number, c.step, c.commit = true, r.Number, "end", s.IntN(3) > 0
	case r.Producer.Epoch > s.m.maxEpoch:
		s.Fatalf("violation: epoch %d leaves none for markers", r.Producer.Epoch)
	case c.step == "end":
		if commit, decided := s.outcomes[[2]int64{c.producer.ID, int64(c.number)}]; newest && (!decided || commit != c.commit) {
			s.Fatalf("violation: the outcome %v is acknowledged; decided: %v, as %v", c.commit, decided, commit)
		}
		if c.second == (r.Producer == c.producer) {
			s.Fatalf("violation: %v follows %v; second protocol: %v", r.Producer, c.producer, c.second)
		}
		c.producer, c.step = r.Producer, "add"
		s.commits++
	default:
		c.producer, c.step = r.Producer, "add"
		for _, old := range s.clients[:slices.Index(s.clients, c)] {
			old.replaced = true
		}
	}
}

func (s *schedule) step() {
	newest, unsynced := s.clients[len(s.clients)-1], s.IntN(len(s.records)-s.durable+1)
	switch n := s.IntN(100); {
	case n < 35:
		s.send(newest)
	case n < 45:
		s.send(s.clients[max(0, len(s.clients)-2)])
	case n < 75:
		s.sync(s.durable + unsynced)
	case n < 88 && len(s.sending) > 0:
		s.deliver(s.sending[0])
		s.delivered, s.sending = append(s.delivered, s.sending[0]), s.sending[1:]
	case n < 90 && len(s.delivered) > 0: // the sender of an earlier leader reports late
		s.deliver(s.delivered[s.IntN(len(s.delivered))])
	case n < 95:
		s.pass(time.Duration(s.IntN(40)) * time.Second)
	case n < 98:
		s.sending = nil
		s.restart(s.durable + unsynced)
	case newest.producer.ID >= 0:
		s.clients = append(s.clients, &modelClient{second: s.IntN(2) == 0, producer: txnrecord.NoProducer(), step: "init"})
	}
}

// The last epoch is 3 here, so every schedule passes it many times.
func TestRandomSchedules(t *testing.T) {
	commits := 0
	for _, seed := range soak.Seeds(t, soak.Rounds(200, 5000)) {
		s := &schedule{testLog: newTestLog(t), Rand: rand.New(rand.NewPCG(seed, 0)), begun: map[[2]int64]bool{},
			clients: []*modelClient{{producer: txnrecord.NoProducer(), step: "init"}}}
		for range 1000 {
			s.step()
		}
		for range 5 {
			s.sync(len(s.records))
			for _, decided := range s.sending {
				s.deliver(decided)
			}
			s.pass(1000 * time.Hour)
		}
		for _, d := range append(s.delivered, s.sending...) {
			delete(s.begun, [2]int64{d.Producer.ID, int64(d.Number)})
		}
		if len(s.begun) > 0 || len(s.m.ids) > 0 || s.memory.Used.Load() != 0 {
			t.Fatalf("violation: SEED=%d leaves transactions without markers %v, %d ids, %d bytes", seed, s.begun, len(s.m.ids), s.memory.Used.Load())
		}
		commits += s.commits
	}
	if commits == 0 {
		t.Error("no transaction has ended")
	}
}

func (l *testLog) want(got Reply, err error) Reply {
	l.Helper()
	if !errors.Is(got.Err, err) {
		l.Fatalf("violation: got %v, want %v", got.Err, err)
	}
	return got
}

func (l *testLog) init(id string, named Producer) Reply {
	return l.do(l.m.Init(InitRequest{id, 1000, named}, int64(len(l.records)), l.now))
}

func (l *testLog) add(id string, p Producer, partitions int, connected time.Time) Reply {
	req := AddRequest{ID: id, Producer: p, Connected: connected}
	for n := range partitions {
		req.Partitions = append(req.Partitions, Partition{Topic: "t", Number: int32(n)})
	}
	return l.do(l.m.Add(req, l.now))
}

func TestLateRequestsLeaveTheNextTransactionAlone(t *testing.T) {
	l := newTestLog(t)
	first := l.init("id", txnrecord.NoProducer()).Producer
	p, old, newer := l.init("id", first).Producer, l.now, l.now.Add(time.Second)
	l.want(l.add("id", p, 1, newer), nil)
	l.want(l.init("id", first), kerr.ProducerFenced)
	l.want(l.do(l.m.End(EndRequest{ID: "id", Producer: p, Connected: old}, NoID, l.now)), ErrOldConnection)
	l.want(l.do(l.m.End(EndRequest{ID: "id", Producer: p, Commit: true, Connected: newer}, NoID, l.now)), nil)
}

func TestLastEpochIsKafkas(t *testing.T) {
	l := newTestLog(t)
	l.m.maxEpoch = New(Config{}, nil, nil).maxEpoch
	p := Producer{ID: 7, Epoch: 32766}
	l.apply(l.m.write(Transaction{ID: "id", Producer: p, Number: math.MaxInt32, TimeoutMs: 1000}, l.now))
	l.want(l.add("id", p, 1, l.now), nil)
	l.want(l.init("id", txnrecord.NoProducer()), kerr.ConcurrentTransactions)
	if got := MarkerOf(&l.sending[0]); got != (partition.Marker{ProducerID: 7, ProducerEpoch: 32767}) {
		t.Errorf("violation: marker %+v", got)
	}
	l.deliver(l.sending[0])
	l.want(l.add("id", l.sending[0].Producer, 1, l.now), kerr.ProducerFenced)
	if next := l.want(l.init("id", txnrecord.NoProducer()), nil).Producer; next.ID == p.ID || next.Epoch != 0 {
		t.Errorf("violation: the successor is %v", next)
	}
}

func TestLimitsSpareRunningProducers(t *testing.T) {
	l := newTestLog(t)
	l.memory.Limit = 1 << 20
	a, b, c := l.init("a", txnrecord.NoProducer()).Producer, l.init("b", txnrecord.NoProducer()).Producer, l.init("c", txnrecord.NoProducer()).Producer
	l.want(l.add("a", a, MaxPartitions+1, l.now), errTooLarge)
	for i := range 2000 {
		l.init(fmt.Sprint(i), txnrecord.NoProducer())
	}
	l.want(l.init("new", txnrecord.NoProducer()), errTooManyIDs)
	l.want(l.add("a", a, MaxPartitions, l.now), nil)
	l.want(l.add("b", b, MaxPartitions, l.now), errNoMemory)
	l.want(l.add("c", l.want(l.init("c", c), nil).Producer, 2000, l.now), nil)
}
