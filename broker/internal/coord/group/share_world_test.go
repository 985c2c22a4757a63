package group_test

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// A shareWorld drives the share group "g". It plays the log, the registry and the partitions'
// leaders, whose answers come in any order.
type shareWorld struct {
	*rand.Rand
	t      *testing.T
	seed   uint64
	faults bool

	m          *group.Machine
	memory     atomic.Int64
	now, timer time.Time
	events     []func() // of the driver, still to come
	calls      map[*group.Call]func()
	log        map[string][]byte
	hasKey     bool

	topics           map[string]assignor.Topic
	version, leaders uint64
	states           map[share.Partition]*leaderState
	openChanges      int
	resetEpoch       int32
	clients          []*shareClient
}

// leaderState is the state of a partition from its creation to its deletion.
type leaderState struct {
	lost  bool
	start int64
}

const (
	shareSession = 10 * time.Second
	shareMaxSize = 4
)

var errFault = errors.New("injected fault")

func (w *shareWorld) require(ok bool, format string, args ...any) {
	if !ok {
		w.t.Helper()
		w.t.Fatalf("SEED=%d, at %s: "+format, append([]any{w.seed, w.now.Format("04:05.000")}, args...)...)
	}
}

func (w *shareWorld) fault() error {
	if w.faults && w.IntN(6) == 0 {
		return errFault
	}
	return nil
}

// reload replaces the machine. What the former one had under way is lost.
func (w *shareWorld) reload() {
	if w.m != nil {
		w.m.Close()
	}
	w.events, w.calls, w.timer, w.openChanges = nil, map[*group.Call]func(){}, time.Time{}, 0
	for _, c := range w.clients {
		c.waits, c.unsure = false, c.unsure || c.waits
	}
	w.m = group.New(group.Config{ShareMaxSize: shareMaxSize, Consumer: group.ConsumerConfig{RebalanceHeartbeatInterval: 100 * time.Millisecond}}, group.Env{
		NewID: uuid.NewString, HasOffsets: func(string) bool { return false }, Memory: &w.memory, MaxRecordBytes: func() int { return 1 << 20 },
		ShareSettings: func(string) group.Settings {
			return group.Settings{SessionTimeout: shareSession, HeartbeatInterval: 2 * time.Second, AssignmentInterval: time.Second}
		},
		Topic:         func(name string) (assignor.Topic, bool) { t, ok := w.topics[name]; return t, ok },
		TopicsVersion: func() uint64 { return w.version }, Leaders: func(string) uint64 { return w.leaders },
	})
	for key, value := range w.log {
		w.require(w.m.Load([]byte(key), value) == nil, "record %q is unreadable", key)
	}
	w.m.Loaded(w.now, func(_ string, at time.Time) { w.timer = at })
	w.carryOut(w.m.Audit("g", w.hasKey, w.now))
}

func (w *shareWorld) later(event func() group.Output) {
	w.events = append(w.events, func() { w.carryOut(event()) })
}

func (w *shareWorld) call(answered func(*group.Call)) *group.Call {
	call := &group.Call{}
	w.calls[call] = func() { answered(call) }
	return call
}

func (w *shareWorld) carryOut(out group.Output) {
	if out.SetTimer {
		w.timer = out.Timer
	}
	if out.Write != nil {
		w.later(func() group.Output { return w.m.Written("g", out.Write.ID, w.store(out.Write.Records), w.now) })
	}
	if out.Claim || out.Release {
		w.later(func() group.Output {
			err := w.fault()
			if err == nil || w.IntN(2) == 0 {
				w.hasKey = out.Claim
			}
			if out.Claim {
				return w.m.Claimed("g", err, w.now)
			}
			return w.m.Released("g", err, w.now)
		})
	}
	if out.States != nil {
		w.startJob(out.States)
	}
	for _, call := range out.Answered {
		w.require(w.calls[call] != nil, "a call is answered twice")
		w.calls[call]()
		delete(w.calls, call)
	}
}

// store appends records. A failure keeps any number of the first.
func (w *shareWorld) store(records []group.Record) error {
	err := w.fault()
	if err != nil {
		records = records[:w.IntN(len(records)+1)]
	}
	for _, r := range records {
		w.log[string(r.Key)] = r.Value
	}
	maps.DeleteFunc(w.log, func(_ string, value []byte) bool { return value == nil })
	if w.stored(grouprecord.TypeShareTopics, "") == nil {
		w.resetEpoch = 0
	}
	for p := range w.states {
		w.require(w.storedStage(p) != "", "the log forgets the state of %v", p)
	}
	return err
}

func (w *shareWorld) stored(kind grouprecord.Type, member string) grouprecord.Value {
	v, err := grouprecord.Decode(kind, w.log[string(grouprecord.Key{Type: kind, Group: "g", Name: member}.Encode())])
	w.require(err == nil, "record of type %d: %v", kind, err)
	return v
}

// storedStage returns the list in which a load would find a partition.
func (w *shareWorld) storedStage(p share.Partition) string {
	has := func(t grouprecord.ShareTopic) bool {
		return t.ID == p.Topic && (t.Partitions == nil || slices.Contains(t.Partitions, p.Number))
	}
	switch v, _ := w.stored(grouprecord.TypeShareTopics, "").(*grouprecord.ShareTopics); {
	case v == nil || w.stored(grouprecord.TypeShareGroup, "") == nil:
	case slices.ContainsFunc(v.Initialized, has):
		return "initialized"
	case slices.ContainsFunc(v.Initializing, has):
		return "initializing"
	case slices.ContainsFunc(v.Deleting, has):
		return "deleting"
	}
	return ""
}

func (w *shareWorld) startJob(job *group.StateJob) {
	w.require(w.openChanges == 0, "two jobs run at a time")
	w.openChanges = len(job.Changes)
	if job.Changes[0].Op == group.StateReset {
		w.require(job.Epoch > w.resetEpoch, "a reset has epoch %d after %d", job.Epoch, w.resetEpoch)
		w.resetEpoch = job.Epoch
	}
	for some := range slices.Chunk(job.Changes, 3) {
		w.later(func() group.Output {
			for _, c := range some {
				c.Err = w.fault()
				if w.topics[c.Name].ID != c.Topic && c.Op != group.StateDelete && w.IntN(2) == 0 {
					c.Err = kerr.UnknownTopicOrPartition
				} else if w.topics[c.Name].ID == c.Topic && c.Number < w.topics[c.Name].Partitions && (c.Err == nil || w.IntN(2) == 0) {
					w.changeState(c)
				}
			}
			w.openChanges -= len(some)
			return w.m.StatesChanged("g", some, job.Epoch, w.now)
		})
	}
}

func (w *shareWorld) changeState(c *group.StateChange) {
	stage, st := w.storedStage(c.Partition), w.states[c.Partition]
	w.require(stage != "" && (stage == "deleting") == (c.Op == group.StateDelete), "a leader gets %+v while the log says %q", c, stage)
	if c.Op != group.StateEnsure {
		d, _ := w.m.DescribeShareGroup("g")
		for _, mb := range d.Members {
			for _, t := range mb.Assignment.TopicPartitions {
				w.require(t.TopicID != c.Topic || !slices.Contains(t.Partitions, c.Number), "%+v concerns a partition of %s", c, mb.MemberID)
			}
		}
	}
	switch {
	case c.Op == group.StateDelete:
		delete(w.states, c.Partition)
	case st == nil:
		w.states[c.Partition] = &leaderState{start: c.Offset}
	default:
		w.require(c.Op == group.StateReset || stage != "initialized" || c.Offset == share.StartOfLog, "%v could skip records after a loss", c.Partition)
		st.lost = false
	}
}

// deliver lets one of the driver's events happen, and reports whether there was any.
func (w *shareWorld) deliver() bool {
	if len(w.events) == 0 {
		return false
	}
	i := w.IntN(len(w.events))
	event := w.events[i]
	w.events = slices.Delete(w.events, i, i+1)
	event()
	return true
}

func (w *shareWorld) drain() {
	for n := 0; w.deliver(); n++ {
		w.require(n < 1000, "the group works without a pause")
	}
}

func (w *shareWorld) pass(d time.Duration) {
	w.now = w.now.Add(d)
	if !w.timer.IsZero() && !w.timer.After(w.now) {
		w.timer = time.Time{}
		w.carryOut(w.m.Tick("g", w.now))
	}
}

// setTopic creates or grows a topic, or deletes it if it is to have no partitions.
func (w *shareWorld) setTopic(name string, partitions int32) {
	t, exists := w.topics[name]
	if !exists {
		t = assignor.Topic{Name: name, ID: uuid.UUID{name[0], byte(w.version), byte(w.version >> 8)}}
	}
	t.Partitions = max(t.Partitions, partitions)
	w.topics[name] = t
	if partitions == 0 {
		delete(w.topics, name)
		maps.DeleteFunc(w.states, func(p share.Partition, _ *leaderState) bool { return p.Topic == t.ID })
	}
	w.announce()
}

func (w *shareWorld) announce() {
	w.version++
	for name := range w.m.Outdated() {
		w.later(func() group.Output { return w.m.TopicsChanged(name, w.now) })
	}
}

func (w *shareWorld) loseStates(newEpoch bool) {
	for _, st := range w.states {
		st.lost = true
	}
	if newEpoch {
		w.leaders++
		w.announce()
	}
}
