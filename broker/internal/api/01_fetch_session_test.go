package api

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/testkit/soak"
)

// worldPart is a partition as it is, beside what a session makes of it.
type worldPart struct {
	highWatermark, start int64
	failed               bool

	wanted bool // the client has it in its session
	offset int64
	told   lookedAt // what the client knows
	hungry int      // fetches since it was served, though there was something
}

// sessionRun is a client with a session, and the partitions that it reads.
type sessionRun struct {
	t       *testing.T
	rng     *rand.Rand
	cache   *sessionCache
	s       *fetchSession
	world   []worldPart
	changed map[int]bool // what the partitions have told the session since it looked
}

func sessionKey(i int) fetchKey { return fetchKey{topic: "orders", number: int32(i)} }

func (r *sessionRun) want(i int) fetchWant {
	return fetchWant{fetchKey: sessionKey(i), offset: r.world[i].offset}
}

// happen lets something become of some partitions.
func (r *sessionRun) happen() {
	for range r.rng.IntN(5) {
		i := r.rng.IntN(len(r.world))
		w := &r.world[i]
		switch r.rng.IntN(6) {
		case 0:
			w.failed = !w.failed
		case 1:
			w.start = w.offset
		default:
			w.highWatermark += r.rng.Int64N(5) + 1
		}
		r.changed[i] = true
	}
}

// ask is the next request: the client names what has moved, and changes its mind.
func (r *sessionRun) ask() {
	s, err := r.cache.begin(time.Time{}, r.s.id, r.s.epoch, false)
	if err != nil {
		r.t.Fatal(err)
	}
	var wants []fetchWant
	var forget []fetchKey
	for i := range r.world {
		w := &r.world[i]
		switch {
		case w.wanted && i > 0 && r.rng.IntN(20) == 0: // the first one stays, so that the session does
			w.wanted = false
			forget = append(forget, sessionKey(i))
		case !w.wanted && r.rng.IntN(10) == 0:
			*w = worldPart{highWatermark: w.highWatermark, start: w.start, failed: w.failed, wanted: true,
				offset: w.start, told: lookedAt{highWatermark: -1, start: -1}}
			wants = append(wants, r.want(i))
		case w.wanted && w.told.records && r.rng.IntN(4) > 0:
			w.offset = w.told.next
			wants = append(wants, r.want(i))
		}
	}
	if _, ok := r.cache.update(s, wants, forget); !ok {
		r.t.Fatal("the session has ended")
	}
}

// answer looks at up to so many partitions with records, as the driver does.
func (r *sessionRun) answer(room int) {
	for i := range r.changed {
		if p := r.s.parts[sessionKey(i)]; p != nil {
			r.s.push(p)
		}
	}
	clear(r.changed)
	var looked []lookedAt
	full := false
	for !full {
		p := r.s.next()
		if p == nil {
			break
		}
		w := r.world[p.number]
		l := lookedAt{part: p, highWatermark: w.highWatermark, start: w.start, next: w.offset}
		if p.offset != w.offset {
			r.t.Fatalf("partition %d: the session has offset %d, the client %d", p.number, p.offset, w.offset)
		}
		switch {
		case w.failed:
			l.failed, l.highWatermark, l.start = true, -1, -1
		case w.offset == w.highWatermark:
		case room == 0:
			full = true
		default:
			room--
			l.records, l.next = true, w.offset+1+r.rng.Int64N(w.highWatermark-w.offset)
		}
		looked = append(looked, l)
	}
	r.s.settle(looked)
	r.cache.end(r.s)
	r.check(looked, full)
}

// check compares the answer with what a server would say that looks at everything.
func (r *sessionRun) check(looked []lookedAt, full bool) {
	told := map[int]lookedAt{}
	for _, l := range looked {
		if l.tell {
			told[int(l.part.number)] = l
		}
	}
	for i := range r.world {
		w := &r.world[i]
		l, named := told[i]
		if !w.wanted {
			if named {
				r.t.Fatalf("partition %d is not in the session", i)
			}
			continue
		}
		backlog := !w.failed && w.offset < w.highWatermark
		news := w.failed || backlog || w.highWatermark != w.told.highWatermark || w.start != w.told.start
		if named && !news {
			r.t.Fatalf("partition %d has nothing new", i)
		}
		if news && !named && !full {
			r.t.Fatalf("partition %d is missing: %+v", i, *w)
		}
		w.hungry++
		if !backlog || l.records {
			w.hungry = 0
		}
		if w.hungry > len(r.world) {
			r.t.Fatalf("partition %d has waited for %d answers", i, w.hungry)
		}
		w.told.records = false
		if named {
			w.told = l
		}
		if named && l.failed {
			w.told.highWatermark = -1
		}
	}
}

// Whatever becomes of the partitions, and whatever the client asks for: an answer has
// those with news, no others, and nobody starves.
func TestFetchSessionMatchesTheModel(t *testing.T) {
	for _, seed := range soak.Seeds(t, 200) {
		r := &sessionRun{t: t, rng: rand.New(rand.NewPCG(seed, 0)), cache: newSessionCache(), changed: map[int]bool{}}
		r.world = make([]worldPart, 1+r.rng.IntN(12))
		var parts []*sessionPart
		for i := range r.world {
			r.world[i] = worldPart{wanted: true, told: lookedAt{highWatermark: -1, start: -1}}
			parts = append(parts, &sessionPart{fetchWant: r.want(i), highWatermark: -1, start: -1})
		}
		r.s, _ = r.cache.create(time.Time{}, false, parts, r.rng.Int32)
		r.cache.end(r.s)
		t.Logf("seed %d", seed)
		for range 200 {
			r.happen()
			r.ask()
			r.happen() // while the request is held
			r.answer(1 + r.rng.IntN(6))
		}
	}
}

func TestFetchSessionEpochs(t *testing.T) {
	c := newSessionCache()
	now := time.Unix(0, 0)
	s, _ := c.create(now, true, []*sessionPart{{}}, rand.Int32)
	expect := func(what string, id, epoch int32, byID bool, want *kerr.Error) {
		t.Helper()
		if got, err := c.begin(now, id, epoch, byID); err != want || (got == nil) != (want != nil) {
			t.Errorf("%s: %v, want %v", what, err, want)
		}
	}
	expect("another request has it", s.id, 1, true, kerr.InvalidFetchSessionEpoch)
	c.end(s)
	expect("no such session", s.id+1, 1, true, kerr.FetchSessionIDNotFound)
	expect("an old epoch", s.id, 0, true, kerr.InvalidFetchSessionEpoch)
	expect("a new epoch", s.id, 2, true, kerr.InvalidFetchSessionEpoch)
	expect("names in place of ids", s.id, 1, false, kerr.FetchSessionTopicIDError)
	expect("the right epoch", s.id, 1, true, nil)
	c.end(s)
	s.epoch = math.MaxInt32
	expect("the last epoch", s.id, math.MaxInt32, true, nil)
	c.end(s)
	expect("the one after it", s.id, 1, true, nil)
	if !c.remove(s) && !c.end(s) {
		t.Error("who ends with a session that has ended does not release it")
	}
	expect("it has ended", s.id, 2, true, kerr.FetchSessionIDNotFound)
}

// The cache never has more than it may, evicts by Kafka's rules, and counts right.
func TestFetchSessionCache(t *testing.T) {
	seed := soak.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	c := newSessionCache()
	c.maxSessions, c.maxPartitions = 10, 60
	now := time.Unix(0, 0)
	created, refused, evictions := 0, 0, 0
	for range 20_000 {
		now = now.Add(time.Duration(rng.IntN(20)) * time.Second)
		for _, s := range c.sessions {
			if rng.IntN(3) == 0 {
				if _, err := c.begin(now, s.id, s.epoch, false); err != nil {
					t.Fatal(err)
				}
				if _, ok := c.update(s, []fetchWant{{fetchKey: sessionKey(rng.IntN(20))}}, []fetchKey{sessionKey(rng.IntN(20))}); !ok && !s.gone {
					t.Fatal("a session that was refused is still there")
				}
				c.end(s)
			}
		}
		parts := make([]*sessionPart, 1+rng.IntN(20))
		for i := range parts {
			parts[i] = &sessionPart{fetchWant: fetchWant{fetchKey: sessionKey(rng.IntN(20))}}
		}
		before := map[*fetchSession]bool{}
		for _, s := range c.sessions {
			before[s] = true
		}
		s, evicted := c.create(now, false, parts, rng.Int32)
		for _, old := range evicted {
			stale := now.Sub(old.used) > sessionEviction
			small := now.Sub(old.created) > sessionEviction && len(old.parts) < len(parts)
			if !before[old] || !stale && !small {
				t.Fatalf("evicted: used %s ago, made %s ago, %d partitions for %d", now.Sub(old.used), now.Sub(old.created), len(old.parts), len(parts))
			}
			evictions++
		}
		if s != nil {
			created++
			c.end(s)
		} else if refused++; c.evictable(now, len(parts)) != nil {
			t.Fatal("refused, though one could have gone")
		}
		sum := 0
		for _, s := range c.sessions {
			sum += len(s.parts)
		}
		if len(c.sessions) > c.maxSessions || sum > c.maxPartitions || sum != c.partitions {
			t.Fatalf("%d sessions with %d partitions, counted %d", len(c.sessions), sum, c.partitions)
		}
	}
	if created == 0 || refused == 0 || evictions == 0 {
		t.Errorf("%d created, %d refused, %d evicted: the test does not test", created, refused, evictions)
	}
}
