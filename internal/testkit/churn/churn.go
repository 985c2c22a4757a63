// Package churn makes random changes to a cluster, for the tests of the parts that observe one.
// Anything may come, go or be damaged at any time, in any order.
package churn

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// Root is the root of a World's registry.
const Root registry.Root = ""

// A World is a registry, and brokers that answer like a groupapi.Client. Use it in virtual time.
type World struct {
	Store *memory.Store
	// Brokers lets brokers register. Set it only if the code under test does not dial them.
	Brokers bool

	r      *rand.Rand
	leases map[string]registry.LeaseID // by member

	mu        sync.Mutex
	down      bool // the brokers do not answer
	ends      map[registry.TopicPartition]int64
	committed map[string]map[registry.TopicPartition]groupapi.Offset
	classic   map[string]groupapi.Classic
}

// New returns an empty World.
func New(seed uint64) *World {
	return &World{Store: memory.New(), r: rand.New(rand.NewPCG(seed, 0)), leases: map[string]registry.LeaseID{},
		ends: map[registry.TopicPartition]int64{}, committed: map[string]map[registry.TopicPartition]groupapi.Offset{}, classic: map[string]groupapi.Classic{}}
}

// Groups returns the names of the groups that a World uses.
func Groups() []string { return []string{"g", "\xff h"} }

func pick[T any](w *World, list ...T) T { return list[w.r.IntN(len(list))] }

func (w *World) member() string { return pick(w, "a", "a-1", "b") }

func (w *World) partition() registry.Partition {
	return registry.Partition{Topic: pick(w, "t", "t", "t", "u"), Home: pick[int32](w, 1, 1, 1, 1, 2), Number: pick[int32](w, 0, 0, 1, 2)}
}

// Step makes one change, and then lets up to a minute pass.
func (w *World) Step() {
	w.change()
	time.Sleep(pick(w, 0, 0, 0, 0, 0, 100*time.Millisecond, time.Second, time.Second, 12*time.Second, time.Minute))
}

func (w *World) change() {
	group, member, p := pick(w, Groups()...), w.member(), w.partition()
	g, now := Root.Group(group), time.Now().UnixMilli()
	switch w.r.IntN(16) {
	case 0, 1:
		w.put(Root.Topic(pick(w, p.Topic, p.Topic, "__consumer_offsets")), "", pick(w, `{"version":1,"partitions":{"0":[1]}}`,
			`{"version":1,"partitions":{"0":[1],"1":[1],"2":[2]},"home":{"0":1,"1":1,"2":2}}`, `{"version":1,"partitions":{"0":[]},"home":{"0":0},"no_log":true}`))
	case 2:
		w.remove(pick(w, Root.Topic(p.Topic), Root.Topic(p.Topic), Root.Topics(), Root.Brokers(), Root.Broker(p.Home), Root.PartitionState(p.Topic, p.Number),
			g.Prefix(), g.IDs(), g.ID(member), g.Owners(), g.Owner(p), g.Offsets(), g.History(), g.Protocol(), g.Protocol(), g.Migration(), g.Mixed()))
	case 3:
		w.put(g.ID(member), member, fmt.Sprintf(`{"version":1,"subscription":%s,"timestamp":"%d"%s}`,
			pick(w, `{"t":1},"pattern":"static"`, `{"t":2,"u":1},"pattern":"static"`, `{"t|u":1},"pattern":"white_list"`, `{"u":2},"pattern":"black_list"`),
			now, pick(w, ``, `,"strategy":["range"]`, `,"strategy":["roundrobin"]`, `,"strategy":["sticky"]`,
				`,"stand_in":{"protocol":"consumer","member":"a","instance":"i","client_id":"c"}`)))
	case 4:
		w.Store.Expire(w.leases[member])
		delete(w.leases, member)
	case 5:
		w.put(g.Owner(p), member, member+"-0")
	case 6, 7:
		w.put(g.Offset(p), "", fmt.Sprint(w.r.IntN(50)))
	case 8, 9:
		w.put(g.HistoryEntry(now, member, w.r.Uint64N(9)), "", w.historyEntry(now, member, p))
	case 10:
		w.putRare(g, member, p)
	case 11:
		if w.Brokers {
			w.put(Root.Broker(p.Home), member, `{"version":1,"host":"broker.invalid","port":1,"jmx_port":-1,"timestamp":"1"}`)
		}
	default:
		w.changeBrokers(group, p.TopicPartition())
	}
}

func (w *World) historyEntry(now int64, member string, p registry.Partition) string {
	head := fmt.Sprintf(`{"version":1,"timestamp":"%d","member":%q,"action":%q,"strategy":"range","reason":%q,`, now, member, pick(w, "claimed", "released"),
		pick(w, "", "joined", "leaving", w.member()+" joined", w.member()+" left", w.member()+" is gone", w.member()+" died (its session ended)"))
	handover := fmt.Sprintf(`"topic":%q,"partitions":[%d],"from":%q,"to":%q`, p.Topic, p.Number, w.member(), w.member())
	return head + pick(w,
		fmt.Sprintf(`"partitions":{%q:[%q]},"snapshot":"%d"%s}`, p.Topic, p.Name(), w.Store.Revision(), pick(w, "", `,"zookeeper":true`, `,"stand_in":true`)),
		fmt.Sprintf(`"partitions":{%q:["1-0","1-1"]}}`, p.Topic),
		pick(w, `"departure":"left"}`, `"departure":"died (seen by the daemon on its host)"}`),
		fmt.Sprintf(`"generation":2,"members":1,"started":"%d","transfers":[{%s,"stopped":"%d","resumed":"%d"}]%s}`, now, handover, now, now,
			pick(w, "", `,"restart":true`, `,"continues":true`, `,"partial":true`, `,"consumer":true,"moved":2,"moves":[{`+handover+`}]`)))
}

func (w *World) putRare(g registry.GroupPaths, member string, p registry.Partition) {
	key := pick(w, [][2]string{
		{g.Protocol(), `{"version":1,"type":"` + pick(w, "classic", "consumer") + `"}`},
		{g.Migration(), `{"version":1,"phase":"` + pick(w, "registry", "dual", "topic") + `","from":"registry","to":"topic","timestamp":"1"}`},
		{g.Storage(member), `{"version":1,"offsets":"` + pick(w, "registry", "dual", "topic") + `","follows":true,"revision":"8","timestamp":"1"}`},
		{g.Mixed(), `{"version":1,"topics":["t"]}`},
		{g.Joining(member), "refused"},
		{g.Reset(p), `{"version":1,"offset":"42","timestamp":"1","by":"ops"}`},
		{g.Target(), `{"version":1,"revision":8,"strategy":"sticky","group":"5d","members":["a"],"streams":[2],"topics":{"t":{"created":1,"homes":[1],"owners":[0,1]}}}`},
		{g.Paused(), `{"version":1,"pauses":[{"topic":"` + p.Topic + `","by":"ops","timestamp":"1"}],"drains":[{"member":"` + member + `","by":"ops","timestamp":"1"}]}`},
		{Root.PartitionState(p.Topic, p.Number), `{"controller_epoch":0,"leader":1,"version":1,"leader_epoch":0,"isr":[1]}`},
		{Root.DeletedTopic(p.Topic), `{"version":1,"topic_id":"5f8a0c86-7a6e-4a3b-9a57-0d3a4f6c1b11","keep_offsets":false}`},
		{keys.ZooKeeperSession(Root, w.leases[member]), `{"version":1,"broker":1,"host":"client"}`},
		{pick(w, g.IDs(), g.Owners(), g.Offsets(), g.History(), Root.Groups(), Root.Topics()) + pick(w, "%zz", "t/x", "t/1-0/more"), "1"},
	}...)
	w.put(key[0], pick(w, "", "", member), key[1])
}

// token matches the parts of a JSON value that damage replaces.
var token = regexp.MustCompile(`"[^"]*"|\d+|\[[^\[\]]*\]|\{[^{}]*\}`)

func (w *World) damage(value string) string {
	from := w.r.IntN(len(value))
	at := token.FindStringIndex(value[from:])
	if at == nil || w.r.IntN(5) == 0 {
		return pick(w, "", "null", "{}", "\xff", value[:from])
	}
	return value[:from+at[0]] + pick(w, "null", `""`, "[]", "{}", "0", "-1", "2147483647", "999999999999999", "9223372036854775807", `"-999999999999999"`) + value[from+at[1]:]
}

// put writes a key under the lease of a member, if it names one. It may damage the value.
func (w *World) put(key, member, value string) {
	if w.r.IntN(6) == 0 {
		value, member = w.damage(value), pick(w, member, member, member, "")
	}
	if member != "" && w.leases[member] == 0 {
		lease, _ := w.Store.Grant(context.Background(), 1000*time.Hour)
		w.leases[member] = lease.ID
	}
	w.write(registry.Put(key, []byte(value), w.leases[member]))
}

func (w *World) remove(prefix string) {
	w.write(registry.Op{Kind: registry.OpDelete, Key: prefix, Prefix: true})
}

func (w *World) write(op registry.Op) {
	if _, err := w.Store.Txn(context.Background(), registry.Txn{Then: []registry.Op{op}}); err != nil {
		panic(err)
	}
}

func (w *World) changeBrokers(group string, p registry.TopicPartition) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch w.r.IntN(10) {
	case 0:
		w.down = w.r.IntN(3) == 0
	case 1:
		delete(w.committed, group)
		delete(w.classic, group)
	case 2, 3:
		if w.committed[group] == nil {
			w.committed[group] = map[registry.TopicPartition]groupapi.Offset{}
		}
		w.committed[group][p] = groupapi.Offset{Offset: pick(w, w.r.Int64N(50), w.ends[p], 1<<63-1), At: pick(w, nil, new(time.Now()), new(time.UnixMilli(1<<60)))}
	case 4:
		c := groupapi.Classic{State: pick(w, "Stable", "Stable", "Empty", "PreparingRebalance", "CompletingRebalance", "Reconciling", "Assigning"),
			ProtocolType: pick(w, "consumer", "consumer", "connect"), Assignor: pick(w, "", "range"), Generation: pick(w, nil, new(int32(3))),
			Consumer: w.r.IntN(2) == 0, Mixed: w.r.IntN(4) == 0, Since: pick(w, time.Time{}, time.Now()), Awaited: pick(w, nil, []string{"a", "gone"})}
		for _, id := range []string{"a", "b"}[:w.r.IntN(3)] {
			some := func() []registry.TopicPartition {
				return pick(w, nil, []registry.TopicPartition{p}, []registry.TopicPartition{{Topic: "gone", Number: -1}})
			}
			c.Members = append(c.Members, groupapi.ClassicMember{ID: id, Topics: pick(w, nil, []string{"t", "u"}), Assigned: some(), Target: some(), Revoking: some(),
				BadAssignment: w.r.IntN(9) == 0, Epoch: pick[int32](w, 3, 2, groupapi.EpochAway), Regex: pick(w, "", "t.*")})
		}
		w.classic[group] = c
	default:
		w.ends[p] += w.r.Int64N(100)
	}
}

var errDown = errors.New("the broker does not answer")

// Groups lists the groups of the coordinators.
func (w *World) Groups(context.Context) (list []groupapi.Group, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.down {
		return nil, errDown
	}
	for _, name := range Groups() {
		if c, joined := w.classic[name]; joined || len(w.committed[name]) > 0 {
			list = append(list, groupapi.Group{Name: name, State: c.State, ProtocolType: c.ProtocolType})
		}
	}
	return list, nil
}

// FetchPending returns the offsets that groups have in the topic. None is pending.
func (w *World) FetchPending(_ context.Context, groups ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, map[string]groupapi.Pending, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.down {
		return nil, nil, errDown
	}
	found := map[string]map[registry.TopicPartition]groupapi.Offset{}
	for _, name := range groups {
		found[name] = maps.Clone(w.committed[name])
	}
	return found, nil, nil
}

// HidesGroups returns false.
func (w *World) HidesGroups() bool { return false }

// DescribeShares knows no group.
func (w *World) DescribeShares(context.Context, int, ...string) map[string]groupapi.Shares {
	return nil
}

// Holds answers as daemons without --kafka do.
func (w *World) Holds(context.Context, ...string) (map[string]groupapi.Hold, error) {
	return nil, groupapi.ErrNoKafka
}

// Identify does nothing, because no transaction is open.
func (w *World) Identify(context.Context, ...*groupapi.OpenTransaction) {}

// Ends returns the ends of logs.
func (w *World) Ends(ctx context.Context, partitions []registry.TopicPartition, _ func(registry.TopicPartition) []int64, _ *groupapi.Probes) (groupapi.Ends, error) {
	found, err := w.ListOffsets(ctx, partitions, groupapi.Latest)
	return groupapi.Ends{Offsets: found}, err
}

// DescribeClassic returns the members that groups have at their coordinators.
func (w *World) DescribeClassic(_ context.Context, groups ...string) map[string]groupapi.Classic {
	w.mu.Lock()
	defer w.mu.Unlock()
	found := map[string]groupapi.Classic{}
	for _, name := range groups {
		c, joined := w.classic[name]
		if w.down {
			c = groupapi.Classic{Err: errDown}
		} else if !joined {
			c.State = groupapi.StateDead
		}
		found[name] = c
	}
	return found
}

// ListOffsets returns the ends of logs, or their starts.
func (w *World) ListOffsets(_ context.Context, partitions []registry.TopicPartition, timestamp int64) (map[registry.TopicPartition]int64, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.down {
		return nil, errDown
	}
	found := map[registry.TopicPartition]int64{}
	for _, p := range partitions {
		found[p] = 0
		if timestamp != groupapi.Earliest {
			found[p] = w.ends[p]
		}
	}
	return found, nil
}

// ProbeEnds is Ends for the doctor.
func (w *World) ProbeEnds(ctx context.Context, partitions []registry.Partition) map[registry.Partition]int64 {
	found := map[registry.Partition]int64{}
	for _, p := range partitions {
		asked := p.TopicPartition()
		if ends, err := w.ListOffsets(ctx, []registry.TopicPartition{asked}, groupapi.Latest); err == nil {
			found[p] = ends[asked]
		}
	}
	return found
}

// DeleteGroup is not supported.
func (w *World) DeleteGroup(context.Context, string) error { return errors.ErrUnsupported }

// DeleteOffsets implements groups.Topic.
func (w *World) DeleteOffsets(context.Context, string, []registry.TopicPartition) error {
	return errors.ErrUnsupported
}

// FetchFromKafka implements groups.Topic.
func (w *World) FetchFromKafka(context.Context, string) (groupapi.KafkaOffsets, error) {
	return groupapi.KafkaOffsets{}, groupapi.ErrNoKafka
}

// Close does nothing.
func (w *World) Close() {}
