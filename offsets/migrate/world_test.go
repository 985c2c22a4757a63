package migrate_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const group = "g"

var errCrash = errors.New("the tool was killed")

// world is a cluster in one goroutine: a registry, the topic, members, and daemons that
// carry what clients of old and new protocol versions commit.
type world struct {
	t     *testing.T
	rng   *rand.Rand
	st    *memory.Store
	root  registry.Root
	paths registry.GroupPaths
	clock time.Duration

	topic   map[string]map[int32]int64 // by group; of topic orders
	cached  mode                       // what the group's coordinator knows of the record
	other   mode                       // what another daemon knows of it
	lazy    bool                       // the coordinator's watch is very late
	members map[string]*member
	owner   map[int32]string
	half    map[int32]func() // commits under way: what is left of them
	acked   map[int32]int64
	last    map[int32]int64
	named   int
	mixed   *mixedWorld // if set, it acts and checks instead

	quiet       bool // nothing happens between the calls of the tool
	crash       float64
	writes      int   // of the tool in the topic
	unreachable error // the coordinator
	loose       bool
	trace       []string
}

// mode is a phase with the revision of the record that says so.
type mode struct {
	phase    string
	revision int64
}

type member struct {
	mode
	follows bool
}

// Partitions: the first are owned by members; then those of clients that commit by
// OffsetCommit v0, of one that commits by v2, and some of which nobody reads.
const (
	owned      = 4
	ofV0       = 6
	ofV2       = 7
	partitions = 9
)

func newWorld(t *testing.T, seed uint64) *world {
	w := &world{t: t, rng: rand.New(rand.NewPCG(seed, 6)), topic: map[string]map[int32]int64{},
		members: map[string]*member{}, owner: map[int32]string{}, half: map[int32]func(){}, acked: map[int32]int64{}, last: map[int32]int64{}}
	w.st = memory.NewManual(func() time.Duration { w.clock++; return w.clock })
	w.paths = w.root.Group(group)
	w.cached = mode{registry.StorageRegistry, 0}
	w.other, w.lazy = w.cached, w.rng.IntN(2) == 0
	homes, replicas := map[int32]int32{}, map[int32][]int32{}
	for n := range int32(partitions) {
		homes[n], replicas[n] = 1, []int32{1}
	}
	w.put(w.root.Topic("orders"), registry.TopicRecord{Version: 1, Partitions: replicas, Home: homes})
	w.put(w.root.Topic("__consumer_offsets"), registry.TopicRecord{Version: 1, Partitions: map[int32][]int32{0: {1}}})
	w.putText(w.root.Broker(1), `{"version":1,"host":"127.0.0.1","port":9092,"jmx_port":-1,"timestamp":"1"}`)
	return w
}

func (w *world) partition(n int32) registry.Partition {
	return registry.Partition{Topic: "orders", Home: 1, Number: n}
}

func (w *world) txn(t registry.Txn) registry.TxnResult {
	w.t.Helper()
	res, err := w.st.Txn(context.Background(), t)
	if err != nil {
		w.t.Fatal(err)
	}
	return res
}

func (w *world) putText(key, value string) {
	w.txn(registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), 0)}})
}

func (w *world) put(key string, record any) {
	value, err := registry.Encode(record)
	if err != nil {
		w.t.Fatal(err)
	}
	w.putText(key, string(value))
}

func (w *world) get(key string) *registry.KV {
	res, err := w.st.Range(context.Background(), registry.RangeRequest{Key: key})
	if err != nil {
		w.t.Fatal(err)
	}
	if len(res.KVs) == 0 {
		return nil
	}
	return &res.KVs[0]
}

// record is the mode that the migration record says.
func (w *world) record() mode {
	kv := w.get(w.paths.Migration())
	if kv == nil {
		return mode{registry.StorageRegistry, 0}
	}
	rec, err := registry.ParseMigration(*kv)
	if err != nil {
		return mode{registry.StorageRegistry, kv.ModRevision}
	}
	return mode{rec.Phase, kv.ModRevision}
}

func (w *world) inRegistry(n int32) int64 {
	kv := w.get(w.paths.Offset(w.partition(n)))
	if kv == nil {
		return offsets.None
	}
	offset, err := registry.ParseOffset(*kv)
	if err != nil {
		return offsets.None
	}
	return offset
}

func (w *world) inTopic(g string, n int32) int64 {
	if offset, ok := w.topic[g][n]; ok {
		return offset
	}
	return offsets.None
}

func (w *world) setTopic(g string, n int32, offset int64) {
	if w.topic[g] == nil {
		w.topic[g] = map[int32]int64{}
	}
	w.topic[g][n] = offset
}

func (w *world) setRegistry(n int32, offset int64) {
	w.putText(w.paths.Offset(w.partition(n)), string(registry.FormatOffset(offset)))
}

// read is what a reader finds in a phase.
func (w *world) read(phase string, n int32) int64 {
	switch phase {
	case registry.StorageRegistry:
		return w.inRegistry(n)
	case registry.StorageTopic:
		return w.inTopic(group, n)
	}
	return max(w.inRegistry(n), w.inTopic(group, n))
}

// check compares what every reader would find with what was acknowledged.
func (w *world) check() {
	w.t.Helper()
	if w.mixed != nil {
		w.mixed.check()
		return
	}
	phases := map[string]string{w.record().phase: "the record"}
	for id, m := range w.members {
		phases[m.phase] = id
	}
	for phase, who := range phases {
		for n := range int32(partitions) {
			if n >= ofV0 && n < ofV2 && phase == registry.StorageRegistry {
				continue // as it was before: v2 commits to the topic
			}
			if got := w.read(phase, n); got < w.acked[n] && w.acked[n] > 0 {
				w.fail("orders-%d: %s reads %d in phase %s, acknowledged was %d", n, who, got, phase, w.acked[n])
			}
		}
	}
}

func (w *world) fail(format string, args ...any) {
	w.t.Helper()
	for _, line := range w.trace[max(0, len(w.trace)-60):] {
		w.t.Log(line)
	}
	w.t.Fatalf(format, args...)
}

func (w *world) note(format string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf(format, args...))
}

// act lets something happen.
func (w *world) act() {
	if w.mixed != nil {
		w.mixed.act()
		return
	}
	switch w.rng.IntN(14) {
	case 0:
		w.join()
	case 1:
		w.die()
	case 2, 3:
		w.obey()
	case 4:
		if !w.lazy {
			w.cached = w.record()
		}
	case 5, 6, 7:
		w.finishHalf()
	case 8:
		w.commit(ofV0)
	case 9:
		if w.rng.IntN(8) == 0 {
			w.operate()
		}
	default:
		w.commit(int32(w.rng.IntN(ofV2)))
	}
	w.check()
}

// operate has another operator run a command to its end.
func (w *world) operate() {
	quiet, crash := w.quiet, w.crash
	w.quiet, w.crash = true, 0
	defer func() { w.quiet, w.crash = quiet, crash }()
	c := []migrate.Command{migrate.Migrate, migrate.Advance, migrate.Rollback}[w.rng.IntN(3)]
	w.note("another operator: %s", c)
	if _, err := w.migrator().Run(context.Background(), group, c, migrate.Options{}); err != nil && !errors.Is(err, migrate.ErrRefused) {
		w.fail("%s: %v", c, err)
	}
}

func (w *world) someMember() string {
	ids := slices.Sorted(maps.Keys(w.members))
	if len(ids) == 0 {
		return ""
	}
	return ids[w.rng.IntN(len(ids))]
}

func (w *world) join() {
	if len(w.members) >= 4 {
		return
	}
	w.named++
	id := fmt.Sprintf("m%d", w.named)
	w.members[id] = &member{mode: w.record(), follows: true}
	w.note("%s joins in %v", id, w.members[id].mode)
	w.tellStorage(id)
	w.putText(w.paths.ID(id), `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`)
	w.assign()
}

func (w *world) tellStorage(id string) {
	m := w.members[id]
	w.put(w.paths.Storage(id), registry.StorageRecord{Version: 1, Offsets: m.phase, Follows: m.follows, Revision: m.revision, Time: "1"})
}

func (w *world) die() {
	id := w.someMember()
	if id == "" {
		return
	}
	delete(w.members, id)
	w.note("%s dies", id)
	w.txn(registry.Txn{Then: []registry.Op{registry.Delete(w.paths.ID(id)), registry.Delete(w.paths.Storage(id))}})
	for n, o := range w.owner {
		if o == id {
			delete(w.owner, n)
			delete(w.half, n)
		}
	}
	w.assign()
}

func (w *world) assign() {
	for n := range int32(owned) {
		if w.owner[n] == "" {
			if w.owner[n] = w.someMember(); w.owner[n] != "" {
				w.last[n] = max(w.read(w.members[w.owner[n]].phase, n), 0)
			}
		}
	}
}

// obey has a member follow the record, which it does between commits.
func (w *world) obey() {
	id := w.someMember()
	if id == "" || w.members[id].mode == w.record() {
		return
	}
	for n, o := range w.owner {
		if o == id && w.half[n] != nil {
			return
		}
	}
	m := w.members[id]
	m.mode = w.record()
	w.note("%s obeys %v", id, m.mode)
	for n, o := range w.owner {
		if o == id && w.acked[n] > 0 {
			w.commitOwned(n, max(w.acked[n], w.last[n]))
			w.finishOf(n)
		}
	}
	w.tellStorage(id)
}

func (w *world) finishHalf() {
	if list := slices.Sorted(maps.Keys(w.half)); len(list) > 0 {
		w.finishOf(list[w.rng.IntN(len(list))])
	}
}

func (w *world) finishOf(n int32) {
	if f := w.half[n]; f != nil {
		delete(w.half, n)
		f()
	}
}

// commit begins a commit; the rest of it comes later.
func (w *world) commit(n int32) {
	if w.half[n] != nil {
		return
	}
	offset := max(w.last[n], w.acked[n]) + 1 + w.rng.Int64N(5)
	switch {
	case n < owned && w.owner[n] == "":
	case n < owned:
		w.commitOwned(n, offset)
	case n < ofV0:
		w.commitByDaemon(n, offset, w.pastMode(), true)
	default:
		w.commitByDaemon(n, offset, w.cached, false)
	}
}

// pastMode is what some daemon knows of the record.
func (w *world) pastMode() mode {
	if w.rng.IntN(2) == 0 {
		w.other = w.record()
	}
	return w.other
}

func (w *world) ack(n int32, offset int64) {
	w.acked[n], w.last[n] = offset, offset
	w.note("orders-%d: %d acknowledged", n, offset)
}

func (w *world) commitOwned(n int32, offset int64) {
	phase := w.members[w.owner[n]].phase
	w.last[n] = offset
	w.note("orders-%d: %s begins to commit %d in phase %s", n, w.owner[n], offset, phase)
	first, second := func() { w.setRegistry(n, offset) }, func() { w.setTopic(group, n, offset) }
	switch {
	case phase == registry.StorageRegistry:
		second = func() {}
	case phase == registry.StorageTopic:
		first = func() {}
	case w.rng.IntN(2) == 0:
		first, second = second, first
	}
	first()
	w.half[n] = func() { second(); w.ack(n, offset) }
}

// commitByDaemon is what a daemon does with a commit without a fence: to the topic as
// far as it knows the record, and to the registry only if it knows the record right.
func (w *world) commitByDaemon(n int32, offset int64, known mode, v0 bool) {
	w.last[n] = offset
	if !v0 || known.phase != registry.StorageRegistry {
		w.setTopic(group, n, offset)
	}
	w.note("orders-%d: a daemon that knows %v begins to commit %d", n, known, offset)
	w.half[n] = func() {
		if !v0 {
			known = w.cached // looked at once the topic has it
		}
		if !v0 && known.phase != registry.StorageDual {
			w.ack(n, offset)
			return
		}
		t := registry.Txn{If: []registry.Cond{registry.ModifiedAt(w.paths.Migration(), known.revision)}}
		if known.phase != registry.StorageTopic {
			t.Then = append(t.Then, registry.Put(w.paths.Offset(w.partition(n)), registry.FormatOffset(offset), 0))
		}
		if w.txn(t).Succeeded {
			w.ack(n, offset)
			return
		}
		known = w.record()
		if !v0 {
			w.cached = known
		}
		w.commitByDaemon(n, offset, known, v0)
	}
}

// migrator is the tool in this world.
func (w *world) migrator() *migrate.Migrator {
	return &migrate.Migrator{Store: &toolStore{w.st, w}, Root: w.root, Topic: w, Now: func() time.Time { return time.UnixMilli(1) },
		Pause: func(context.Context) error {
			for range 4 {
				w.obey()
				w.finishHalf()
			}
			return w.around(func() {})
		},
		Progress: func(text string) { w.note("tool: %s", text) }}
}

// around is what happens around a call of the tool: others act, and it may be killed
// before or after.
func (w *world) around(call func()) error {
	for !w.quiet && w.rng.IntN(3) > 0 {
		w.act()
	}
	if w.rng.Float64() < w.crash {
		return fmt.Errorf("%w before the call", errCrash)
	}
	call()
	if w.rng.Float64() < w.crash {
		return fmt.Errorf("%w after the call", errCrash)
	}
	return nil
}

// Fetch implements migrate.Topic.
func (w *world) Fetch(_ context.Context, g string) (map[registry.TopicPartition]migrate.Value, error) {
	if w.unreachable != nil {
		return nil, w.unreachable
	}
	found := map[registry.TopicPartition]migrate.Value{}
	return found, w.around(func() {
		if g == group {
			w.cached = w.record()
		}
		for n, offset := range w.topic[g] {
			found[registry.TopicPartition{Topic: "orders", Number: n}] = migrate.Value{Offset: offset}
		}
	})
}

// Commit implements migrate.Topic.
func (w *world) Commit(_ context.Context, g string, writes []migrate.Write) ([]error, error) {
	errs := make([]error, len(writes))
	return errs, w.around(func() {
		for i, one := range writes {
			if now := w.inTopic(g, one.Number); now != one.Previous.Offset {
				errs[i] = migrate.ErrChanged
				continue
			} else if now >= one.Offset && !w.loose {
				w.fail("the tool moves orders-%d back in the topic, %d to %d", one.Number, now, one.Offset)
			}
			w.writes++
			w.setTopic(g, one.Number, one.Offset)
			w.note("tool: orders-%d = %d in the topic", one.Number, one.Offset)
		}
	})
}

// toolStore is the registry as the tool sees it.
type toolStore struct {
	registry.Store
	w *world
}

func (s *toolStore) Range(ctx context.Context, r registry.RangeRequest) (res registry.RangeResult, err error) {
	killed := s.w.around(func() { res, err = s.Store.Range(ctx, r) })
	return res, errors.Join(killed, err)
}

func (s *toolStore) Txn(ctx context.Context, t registry.Txn) (res registry.TxnResult, err error) {
	w := s.w
	killed := w.around(func() {
		if onlyReads := !slices.ContainsFunc(t.Then, func(op registry.Op) bool { return op.Kind != registry.OpGet }); onlyReads {
			res, err = s.Store.Txn(ctx, t)
			return
		}
		before, revision := map[int32]int64{}, w.st.Revision()
		for n := range int32(partitions) {
			before[n] = w.inRegistry(n)
		}
		res, err = s.Store.Txn(ctx, t)
		for n := range int32(partitions) {
			if now := w.inRegistry(n); now < before[n] && !w.loose {
				w.fail("the tool moves orders-%d back in the registry, %d to %d", n, before[n], now)
			}
		}
		if w.st.Revision() != revision {
			w.settled()
		}
		w.check()
	})
	return res, errors.Join(killed, err)
}

// settled is called after each transaction of the tool: in the moment in which a group
// leaves dual, the store that it goes to has everything, also what v2 clients committed.
func (w *world) settled() {
	phase := w.record().phase
	if phase == registry.StorageDual || w.record().revision != w.st.Revision() {
		return
	}
	w.note("tool: phase %s", phase)
	for n := range int32(partitions) {
		if got := w.read(phase, n); got < w.acked[n] && w.acked[n] > 0 {
			w.fail("orders-%d: phase %s begins with %d, acknowledged was %d", n, phase, got, w.acked[n])
		}
	}
}
