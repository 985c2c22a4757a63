package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	migration "github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

// In each script, consumers of different kinds take turns in one group. Each must start
// where the step before it left the group. A step moves the group 5 records on, or to the
// offset after its colon. See relay.step for the words.
func TestSwitchBetweenKinds(t *testing.T) {
	t.Parallel()
	shortScripts := []string{"default", "rolled", "phase-dual", "pending-reset", "version-1", "deleted", "recreated", "intruders"}
	for title, script := range map[string]string{
		"default":           "muster kafka phase-topic muster kafka muster kafka",
		"pinned-registry":   "registry kafka registry kafka registry kafka",
		"pinned-topic":      "topic kafka topic kafka topic",
		"pinned-dual":       "dual kafka dual kafka dual muster kafka",
		"rolled":            "registry dual topic kafka registry",
		"began-classic":     "kafka phase-topic kafka no-keys muster kafka muster kafka",
		"history-lost":      "kafka:50 no-history registry:3 kafka",
		"began-idle":        "idle no-record muster delete:0 kafka delete:0 no-record",
		"never-joined":      "tool:5 half-join no-record kafka",
		"phase-dual":        "muster advance muster mirrored phase-dual muster advance kafka phase-topic muster rollback muster mirrored phase-dual",
		"phase-dual-seeks":  "muster:50 advance mirrored:40 muster:30 mirrored:20 v0:10 mirrored reset:2 mirrored tool:1 muster idle phase-dual rollback registry",
		"rolled-back":       "muster kafka rollback rollback muster:2 kafka:1 rollback rollback muster kafka",
		"stale-larger":      "muster:50 advance advance muster:3 kafka registry kafka",
		"classic-seeks":     "muster:50 kafka:30 dual kafka:20 registry kafka:3 muster",
		"muster-seeks":      "kafka:50 muster:40 kafka registry:30 kafka dual:20 kafka muster:3 kafka",
		"version-0":         "v0 kafka v0 kafka v0:2 kafka",
		"version-0-second":  "kafka no-history v0 kafka v0",
		"manual":            "manual kafka manual kafka manual:2 kafka",
		"reset":             "muster reset:2 kafka reset:1 kafka reset:50 registry reset:3 kafka reset:0 dual",
		"shift-pinned":      "muster:30 advance advance shift:95 registry:97",
		"seeks-below-tool":  "tool:50 muster:3 kafka",
		"reset-classic":     "kafka reset:2 kafka muster reset:1 kafka",
		"kafka-reset":       "muster adminclient-1:2 kafka registry tool:1 kafka tool:0 dual kafka tool:50 registry",
		"any-client":        "muster:80 ops:10 kafka",
		"any-client-muster": "ops:5 muster:80 ops:10 muster ops:3 v0 muster",
		"version-1":         "muster:80 v1:10 v0-stays:80 v1:9 v0-stays:80 muster v1:3 kafka",
		"version-1-then-0":  "v0:80 v1:10 v0-stays:80 v0-commit:10 v0:8 kafka",
		"version-0-lower":   "ops:80 v0-commit:10 kafka",
		"version-0-later":   "v0:50 ops:80 v0:10 kafka v0:3 registry",
		"seeks-after-reset": "muster:80 ops:50 muster:3 kafka",
		"seeks-in-topic":    "muster kafka ops:50 muster:3 kafka",
		"key-made-again":    "v0:2 ops:10 delete:0 ops:80 v0-commit:10 kafka",
		"deleted-simple":    "v0:2 ops:10 delete:0 v0 ops:10 delete-offsets:0 muster delete:0 kafka",
		"deleted-migrated":  "muster advance advance muster delete:0 registry",
		"kafka-reset-later": "kafka muster tool:2 muster tool:1 kafka",
		"pending-reset":     "muster pending:2 kafka muster pending:1 reset:4 kafka pending:0 tool:3 kafka",
		"only-a-reset":      "pending:7 kafka muster",
		"deleted":           "muster kafka delete:0 kafka muster delete:0 registry kafka delete:0 registry",
		"offsets-deleted":   "muster kafka registry delete-offsets:0 kafka",
		"never-committed":   "muster idle muster idle kafka",
		"unreadable":        "muster garbage reset:3 kafka",
		"recreated":         "muster:50 kafka recreate:0 kafka registry kafka",
		"dual-commit":       "setting muster mirrored muster mirrored:2 registry mirrored",
		"dual-commit-new":   "setting mirrored mirrored muster",
		"intruders":         "intruded no-keys muster intruded muster",
	} {
		t.Run(title, func(t *testing.T) {
			if testing.Short() && !slices.Contains(shortScripts, title) {
				soak.Only(t, "it runs the same goroutines as other scripts")
			}
			t.Parallel()
			playRelay(t, script)
		})
	}
}

func playRelay(t *testing.T, script string) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
	defer cancel()
	r := &relay{t: t, ctx: ctx, group: name(t, "g")}
	r.paths = root.Group(r.group)
	r.fill(name(t, "t"))
	for step := range strings.FieldsSeq(script) {
		t.Logf("at %d: %s", r.at, step)
		word, number, _ := strings.Cut(step, ":")
		to, err := strconv.ParseInt(number, 10, 64)
		if err != nil {
			to = r.at + 5
		}
		r.step(word, to)
	}
}

const relayRecords = 100

// relay is a group that reads one partition.
type relay struct {
	t     *testing.T
	ctx   context.Context
	group string
	paths registry.GroupPaths
	p     registry.Partition
	at    int64 // where the next consumer must start
}

func (r *relay) step(word string, to int64) {
	switch t := r.t; word {
	case "muster":
		r.muster("", to)
	case "registry", "dual", "topic":
		r.muster(offsets.Storage(word), to)
	case "kafka", "idle", "intruded", "mirrored":
		to = r.kafka(word, to)
	case "v0":
		r.startsAt(r.fetchV0())
		r.step("v0-commit", to)
	case "manual":
		m, err := offsets.NewManual(offsets.InRegistry, offsets.TopicOptions{Store: shared.store, Group: r.group})
		must(t, err)
		defer m.Close()
		found, err := m.Resume(r.ctx, offsets.Claim{Partition: r.p})
		must(t, err)
		r.startsAt(found[r.p])
		must(t, m.Commit(r.ctx, map[offsets.Claim]int64{{Partition: r.p}: to})[r.p])
	case "reset":
		r.reset(transfer.ToOffset(to))
	case "shift":
		r.shift(to + 5)
	case "v1":
		must(t, r.commit(r.client(kgo.MaxVersions(offsetsUpTo(1))), -1, "", to))
	case "v0-commit":
		must(t, r.commit(r.client(kgo.MaxVersions(offsetsUpTo(0))), -1, "", to))
	case "v0-stays":
		if got := r.fetchV0(); got != to {
			t.Fatalf("version 0 reads %d, want %d", got, to)
		}
		return
	case "tool", "ops", "adminclient-1":
		must(t, r.commit(r.client(kgo.ClientID(word)), -1, "", to))
	case "pending":
		r.put(r.paths.Reset(r.p), fmt.Sprintf(`{"version":1,"offset":"%d"}`, to))
	case "delete":
		_, err := kadm.NewClient(r.client()).DeleteGroup(r.ctx, r.group)
		must(t, err)
	case "delete-offsets":
		res, err := kadm.NewClient(r.client()).DeleteOffsets(r.ctx, r.group, kadm.TopicsSet{r.p.Topic: {0: {}}})
		must(t, errors.Join(err, res.Error()))
	case "recreate":
		_, err := registry.DeleteTopic(r.ctx, shared.store, root, r.p.Topic, registry.DeleteOptions{})
		must(t, err)
		r.fill(r.p.Topic)
	default:
		r.stepInPlace(word)
		return
	}
	r.at = to
}

// stepInPlace takes the steps that do not move the group.
func (r *relay) stepInPlace(word string) {
	switch t := r.t; word {
	case "advance", "rollback":
		c, err := migration.NewCoordinator(shared.daemon.Address())
		must(t, err)
		defer c.Close()
		_, err = (&migration.Migrator{Store: shared.store, Topic: c}).Run(r.ctx, r.group, migration.Command(word), migration.Options{})
		must(t, err)
	case "setting":
		r.put(root.GroupConfig(r.group), `{"version":1,"config":{"offsets.dual.commit":"true"}}`)
	case "phase-topic", "phase-dual":
		if rec := r.values(r.paths.Migration()); !strings.Contains(rec, `"phase":"`+strings.TrimPrefix(word, "phase-")+`"`) {
			t.Fatalf("migration record %q", rec)
		}
	case "no-keys":
		if found := r.values(r.paths.Offsets()) + r.values(r.paths.Since()); found != "" {
			t.Fatalf("the registry has %s", found)
		}
	case "no-record":
		if rec := r.values(r.paths.Migration()); rec != "" {
			t.Fatalf("migration record %s", rec)
		}
	case "no-history":
		_, err := shared.store.Txn(r.ctx, registry.Txn{Then: []registry.Op{{Kind: registry.OpDelete, Key: r.paths.History(), Prefix: true}}})
		must(t, err)
	case "half-join":
		k := r.client()
		res, err := (&kmsg.LeaveGroupRequest{Group: r.group, Members: []kmsg.LeaveGroupRequestMember{{MemberID: r.join(k).MemberID}}}).RequestWith(r.ctx, k)
		must(t, err)
		must(t, kerr.ErrorForCode(res.Members[0].ErrorCode))
		r.awaitRelease()
	case "garbage":
		r.put(r.paths.Offset(r.p), "abc")
		k := r.client()
		_, err := kadm.NewClient(k).FetchOffsets(r.ctx, r.group) // waits for the coordinator
		must(t, err)
		res := r.join(k)
		r.awaitRelease()
		if err := kerr.ErrorForCode(res.ErrorCode); !kerr.IsRetriable(err) || committed(t, r.group, r.p) != "abc" {
			t.Fatalf("join: %v; the key holds %s", err, committed(t, r.group, r.p))
		}
	default:
		t.Fatalf("unknown step %q", word)
	}
}

func (r *relay) muster(storage offsets.Storage, to int64) {
	cfg := consumer.Config{Group: r.group, Topics: map[string]int32{r.p.Topic: 1}, Reset: consumer.Smallest, ManualCommit: true,
		Storage: storage, ChannelBackoff: 20 * time.Millisecond, CommitRetries: 1000}
	if storage == offsets.InTopic {
		cfg.Dual = new(false)
	}
	read := make(chan int64, relayRecords)
	c := start(r.t, cfg, func(_ context.Context, rec *consumer.Record) error { read <- rec.Offset; return nil })
	select {
	case first := <-read:
		r.startsAt(first)
	case <-c.done:
		r.t.Fatal(c.err)
	case <-r.ctx.Done():
		r.t.Fatal("no record arrives")
	}
	must(r.t, c.Commit(r.ctx, map[registry.Partition]int64{r.p: to})[r.p])
	c.stop(r.t)
	must(r.t, c.err)
}

// kafka runs a classic member, and returns where it leaves the group. An idle member
// commits nothing. Beside an intruded or mirrored one, others try to commit; a mirrored
// one's commit must reach the registry.
func (r *relay) kafka(word string, to int64) int64 {
	t := r.t
	k := r.client(kgo.ConsumerGroup(r.group), kgo.ConsumeTopics(r.p.Topic), kgo.DisableAutoCommit(), kgo.FetchMaxWait(20*time.Millisecond))
	fetches := k.PollRecords(r.ctx, 1)
	must(t, fetches.Err())
	r.startsAt(fetches.Records()[0].Offset)
	member, generation := k.GroupMetadata()
	inRegistry := committed(t, r.group, r.p)
	if word == "idle" {
		to = r.at
	} else {
		must(t, r.commit(k, generation, member, to))
	}
	if word == "mirrored" {
		inRegistry = fmt.Sprint(to)
	}
	if word == "mirrored" || word == "intruded" {
		got := []error{r.commit(r.client(kgo.MaxVersions(offsetsUpTo(0))), -1, "", 90), r.commit(k, -1, "", 91),
			r.commit(k, generation, "", 92), r.commit(k, generation+1, member, 93)}
		if want := []error{kerr.UnknownMemberID, kerr.UnknownMemberID, kerr.UnknownMemberID, kerr.IllegalGeneration}; !slices.Equal(got, want) {
			t.Fatalf("commits of others: %v, want %v", got, want)
		}
	}
	if got := committed(t, r.group, r.p); got != inRegistry {
		t.Fatalf("the registry has %s, want %s", got, inRegistry)
	}
	must(t, k.LeaveGroupContext(r.ctx))
	r.awaitRelease()
	wait.For(t, func() string { // the release does not wait for it
		if !strings.Contains(r.values(r.paths.History()), fmt.Sprintf(`"generation":%d`, generation+1)) {
			return "the history lacks the last rebalance"
		}
		return ""
	})
	return to
}

// join sends a new member's first request, which at best yields a member id.
func (r *relay) join(k *kgo.Client) *kmsg.JoinGroupResponse {
	res, err := (&kmsg.JoinGroupRequest{Group: r.group, SessionTimeoutMillis: 60000, RebalanceTimeoutMillis: 60000,
		ProtocolType: "consumer", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range"}}}).RequestWith(r.ctx, k.Broker(1))
	must(r.t, err)
	return res
}

func (r *relay) awaitRelease() {
	wait.For(r.t, func() string { return r.values(r.paths.Protocol()) })
}

func (r *relay) reset(aim transfer.Aim) {
	c, err := groupapi.Open(groupapi.Dialer{}, shared.daemon.Address())
	must(r.t, err)
	defer c.Close()
	s := transfer.Stores{Registry: shared.store, Topic: c}
	plan, _, err := s.PlanReset(r.ctx, transfer.Reset{Group: r.group, Aim: aim}, c)
	must(r.t, err)
	must(r.t, s.Execute(r.ctx, plan, transfer.Execution{Now: time.Now(), Wait: patience}))
}

func (r *relay) commit(k *kgo.Client, generation int32, member string, offset int64) error {
	res, err := (&kmsg.OffsetCommitRequest{Group: r.group, Generation: generation, MemberID: member, Topics: []kmsg.OffsetCommitRequestTopic{
		{Topic: r.p.Topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset, LeaderEpoch: -1}}}}}).RequestWith(r.ctx, k)
	must(r.t, err)
	return kerr.ErrorForCode(res.Topics[0].Partitions[0].ErrorCode)
}

func offsetsUpTo(version int16) *kversion.Versions {
	v := kversion.V3_7_0()
	v.SetMaxKeyVersion(int16(kmsg.OffsetCommit), version)
	v.SetMaxKeyVersion(int16(kmsg.OffsetFetch), version)
	return v
}

func (r *relay) client(opts ...kgo.Opt) *kgo.Client {
	k, err := kgo.NewClient(append([]kgo.Opt{kgo.SeedBrokers(shared.daemon.Address()), kgo.MaxVersions(kversion.V3_7_0())}, opts...)...)
	must(r.t, err)
	r.t.Cleanup(k.Close)
	return k
}

func (r *relay) startsAt(offset int64) {
	if max(offset, 0) != r.at {
		r.t.Fatalf("the consumer starts at %d, want %d", offset, r.at)
	}
}

func (r *relay) fill(topic string) {
	r.p = createTopic(r.t, topic, 1)[0]
	served(r.t, topic)
	produce(r.t, topic, 1, 0, relayRecords)
}

func (r *relay) put(key, value string) {
	_, err := shared.store.Txn(r.ctx, registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), 0)}})
	must(r.t, err)
}

// values joins the values of the keys with a prefix.
func (r *relay) values(prefix string) (all string) {
	kvs, _, err := registry.List(r.ctx, shared.store, prefix, 0)
	must(r.t, err)
	for _, kv := range kvs {
		all += string(kv.Value)
	}
	return all
}

// shift shifts the group by -5 beside a member that stays in the registry, and is at offset from.
func (r *relay) shift(from int64) {
	t := r.t
	read := make(chan int64, 2*relayRecords)
	c := start(t, consumer.Config{Group: r.group, Topics: map[string]int32{r.p.Topic: 1}, ManualCommit: true, Storage: offsets.InRegistry},
		func(_ context.Context, rec *consumer.Record) error { read <- rec.Offset; return nil })
	next := func() int64 {
		select {
		case offset := <-read:
			return offset
		case <-r.ctx.Done():
			t.Fatal("no record arrives")
			return 0
		}
	}
	for next() < relayRecords-1 {
	}
	must(t, c.Commit(r.ctx, map[registry.Partition]int64{r.p: from})[r.p])
	r.reset(transfer.ShiftBy(-5))
	if got := next(); got != from-5 {
		t.Fatalf("the member goes on at %d, want %d", got, from-5)
	}
	c.stop(t)
}

func (r *relay) fetchV0() int64 {
	k := r.client(kgo.MaxVersions(offsetsUpTo(0)))
	res, err := (&kmsg.OffsetFetchRequest{Group: r.group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: r.p.Topic, Partitions: []int32{0}}}}).RequestWith(r.ctx, k.Broker(1))
	must(r.t, err)
	return res.Topics[0].Partitions[0].Offset
}
