package group_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/group"
	"github.com/muster-io/muster/internal/assignor"
)

// A consumerDriver is a driver with one topic.
type consumerDriver struct {
	*driver
	topicID     uuid.UUID
	partitions  int32
	version     uint64
	recordBytes int
	interval    time.Duration     // of assignments
	regexes     map[string]string // by member
	epochs      map[string]int32
	told        map[string][]assignor.Partition
}

func newConsumerDriver(cfg group.Config, partitions int32) *consumerDriver {
	d := &consumerDriver{driver: &driver{now: start}, topicID: uuid.UUID{1}, partitions: partitions, version: 1, recordBytes: 1 << 20, epochs: map[string]int32{}, told: map[string][]assignor.Partition{}}
	d.Machine = group.New(cfg, group.Env{NewID: uuid.NewString, HasOffsets: func(string) bool { return false }, Memory: &d.memory,
		Settings: func(string) group.Settings {
			return group.Settings{SessionTimeout: time.Hour, HeartbeatInterval: time.Second, AssignmentInterval: d.interval}
		},
		Topic: func(name string) (assignor.Topic, bool) {
			if name != topic {
				return assignor.Topic{}, false
			}
			return assignor.Topic{Name: topic, ID: d.topicID, Partitions: d.partitions}, true
		},
		BackgroundFrom: 50, TopicsVersion: func() uint64 { return d.version }, MaxRecordBytes: func() int { return d.recordBytes }})
	return d
}

func (d *consumerDriver) grow(partitions int32) {
	d.partitions, d.version, d.now = partitions, d.version+1, d.now.Add(time.Second)
}

// beat sends a member's heartbeat, which reports its latest assignment as owned.
func (d *consumerDriver) beat(id string) error {
	req := &kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: name, MemberID: id, MemberEpoch: d.epochs[id], RebalanceTimeoutMillis: 600_000,
		SubscribedTopicNames: []string{topic}, SubscribedTopicRegex: new(d.regexes[id]), Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}
	for _, p := range d.told[id] {
		req.Topics = append(req.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: p.Topic, Partitions: []int32{p.Number}})
	}
	h, err := group.Config{}.ParseHeartbeat(req, group.Client{ID: "c", Host: "/host"})
	if err != nil {
		return err
	}
	call := &group.Call{}
	d.carryOut(d.ConsumerHeartbeat(call, h, d.now))
	resp := call.Response.(*kmsg.ConsumerGroupHeartbeatResponse)
	if resp.ErrorCode != 0 {
		return fmt.Errorf("%s: %w", *resp.ErrorMessage, kerr.ErrorForCode(resp.ErrorCode))
	}
	if d.epochs[id] = resp.MemberEpoch; resp.Assignment != nil {
		d.told[id] = partitionsOf(resp.Assignment)
	}
	return nil
}

func (d *consumerDriver) leave(id string) error {
	d.epochs[id] = -1
	defer delete(d.epochs, id)
	defer delete(d.told, id)
	return d.beat(id)
}

func wantRefusal(t *testing.T, err error, code *kerr.Error, cause string) {
	t.Helper()
	if !errors.Is(err, code) || !strings.Contains(err.Error(), cause) {
		t.Fatalf("got %v, want %s with %q", err, code.Message, cause)
	}
}

// The documentation states this limit.
func TestLargestAssignmentFitsItsRecord(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 131_000)
	wantRefusal(t, d.beat("a"), kerr.UnknownServerError, "max.message.bytes")
	if d.memory.Load() != 0 || len(d.writes) > 0 {
		t.Fatalf("the refusal leaves %d bytes and %d writes", d.memory.Load(), len(d.writes))
	}
	d.grow(130_000)
	for _, id := range []string{strings.Repeat("a", 2048), "b", strings.Repeat("a", 2048)} {
		wantErr(t, d.beat(id), nil)
	}
	for _, w := range d.writes {
		for _, r := range w.Records {
			if n := len(r.Key) + len(r.Value); n > d.recordBytes-100 {
				t.Errorf("a record has %d bytes", n)
			}
		}
	}
}

func TestGroupThatOutgrowsItsStoreGoesOnReading(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 4)
	wantErr(t, d.beat("a"), nil)
	d.recordBytes = 6000
	d.grow(1600)
	wantErr(t, d.beat("a"), nil)
	if got, _ := d.Describe(name); len(d.told["a"]) != 4 || got.State != "Assigning" || !strings.Contains(got.Problem, "max.message.bytes") {
		t.Fatalf("a has %d partitions, the group is %s: %s", len(d.told["a"]), got.State, got.Problem)
	}

	d.recordBytes, d.now = 20_000, d.now.Add(time.Second)
	wantErr(t, d.beat("a"), nil)
	if got, _ := d.Describe(name); len(d.told["a"]) != 1600 || got.State != "Stable" || got.Problem != "" {
		t.Fatalf("a has %d partitions, the group is %s: %s", len(d.told["a"]), got.State, got.Problem)
	}
}

// resolve answers a group's request for matches with so many topics for each expression.
func (d *consumerDriver) resolve(topics int) {
	r := d.resolution
	for range r.Regexes {
		names := []string{topic}
		for i := range topics - 1 {
			names = append(names, fmt.Sprintf("u%06d", i))
		}
		r.Matches = append(r.Matches, names)
	}
	d.carryOut(d.Resolved(name, r, d.now))
}

func TestTooManyMatchesConcernOnlyTheirMembers(t *testing.T) {
	for cause, prepare := range map[string]func(*consumerDriver){
		"max.message.bytes":        func(d *consumerDriver) { d.recordBytes = 10_000 },
		"--group-max-memory-bytes": func(d *consumerDriver) { d.memory.Add(group.DefaultMaxMemory - 100_000) },
	} {
		d := newConsumerDriver(group.Config{}, 1)
		d.regexes = map[string]string{"wide": ".*"}
		for _, id := range []string{"a", "standby", "wide"} {
			wantErr(t, d.beat(id), nil)
		}
		prepare(d)
		d.resolve(5000)
		wantErr(t, d.beat("standby"), nil)
		if err := d.beat("wide"); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("got %v, want %q", err, cause)
		}
		for _, id := range []string{"newcomer", "a", "standby", "newcomer"} {
			wantErr(t, d.beat(id), nil)
		}
		if got, _ := d.Describe(name); got.State != "Stable" || got.Problem != "" {
			t.Errorf("the group is %s: %s", got.State, got.Problem)
		}
	}
}

func TestAssignmentOfAGroupThatHasEmptiedIsDropped(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 100)
	d.regexes = map[string]string{"0": "other"}
	for i := range 50 {
		wantErr(t, d.beat(fmt.Sprint(i)), nil)
	}
	for i := range 50 {
		wantErr(t, d.leave(fmt.Sprint(i)), nil)
	}
	wantErr(t, d.beat("1"), nil)
	if d.assignment == nil {
		t.Fatal("no assignment runs in the background")
	}
	d.assignment.Run()
	d.carryOut(d.Assigned(name, d.assignment, d.now))
	if got, _ := d.Describe(name); got.State != "Stable" {
		t.Errorf("a late result leaves the group %s", got.State)
	}
}

func TestClassicMemberKeepsPartitionsOfATopicThatIsCreatedAnew(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 2)
	wantErr(t, d.beat("z"), nil)
	join := joinRequest(name, "classic", 0)
	join.Protocols[0].Metadata = (&kmsg.ConsumerMemberMetadata{Topics: []string{topic}}).AppendTo(nil)
	for _, err := range []error{d.join(join), d.beat("z"), d.beat("z"), d.join(join)} {
		wantErr(t, err, nil)
	}
	theirs := 1 - d.told["z"][0].Number

	d.topicID[0]++
	d.grow(2)
	for range 3 {
		wantErr(t, d.beat("z"), nil)
		if slices.ContainsFunc(d.told["z"], func(p assignor.Partition) bool { return p.Number == theirs }) {
			t.Fatalf("z is told %v while the classic member reads partition %d", d.told["z"], theirs)
		}
	}
}

// The member would go on reading when the topic is created again, unknown to the group.
func TestUpgradeRevokesPartitionsOfADeletedTopic(t *testing.T) {
	for assigned, want := range map[string]error{topic: nil, "deleted": kerr.RebalanceInProgress} {
		d := newConsumerDriver(group.Config{}, 1)
		join := joinRequest(name, "", 0)
		join.Protocols[0].Metadata = (&kmsg.ConsumerMemberMetadata{Topics: []string{topic, "deleted"}}).AppendTo(nil)
		wantErr(t, d.join(join), nil)
		d.tick(0)
		g, _ := d.Describe(name)
		plan := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: topic, Partitions: []int32{0}}, {Topic: assigned, Partitions: []int32{0}}}}
		d.carryOut(d.Sync(&group.Call{}, &kmsg.SyncGroupRequest{Group: name, Generation: g.Generation, MemberID: g.Leader,
			GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{MemberID: g.Leader, MemberAssignment: plan.AppendTo(nil)}}}, d.now))

		// Without a subscription, the new member itself is no reason for a new target.
		h, err := group.Config{}.ParseHeartbeat(&kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: name, MemberID: "z", RebalanceTimeoutMillis: 1000,
			SubscribedTopicNames: []string{}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}, group.Client{})
		wantErr(t, err, nil)
		d.carryOut(d.ConsumerHeartbeat(&group.Call{}, h, d.now))
		wantErr(t, d.Heartbeat(&kmsg.HeartbeatRequest{Group: name, Generation: g.Generation, MemberID: g.Leader}, d.now), want)
	}
}

func TestRegexMatchesWholeNames(t *testing.T) {
	for expr, want := range map[string]bool{`ab`: true, `a`: false, `b`: false, `a|ab`: true, `a|b`: false, `\Qab`: true, `(?i)AB`: true, `a.*?`: true, strings.Repeat(`\S`, 8000): false} {
		if re, err := group.CompileRegex(expr); err != nil || re.MatchString("ab") != want {
			t.Errorf("%.20s: want a match to be %t; error %v", expr, want, err)
		}
	}
}

func TestConsumerGroupStaysWithinItsMemory(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 400_000)
	d.recordBytes = 100 << 20
	wantRefusal(t, d.beat("a"), kerr.GroupMaxSizeReached, "32 MiB")

	d = newConsumerDriver(group.Config{MaxMemory: 1 << 20}, 1)
	d.interval = time.Hour
	var err error
	for i := 0; err == nil; i++ {
		err = d.beat(fmt.Sprint(i))
	}
	wantRefusal(t, err, kerr.CoordinatorNotAvailable, "--group-max-memory-bytes")
	wantErr(t, d.beat("0"), nil)
	if d.Close(); d.memory.Load() != 0 {
		t.Errorf("%d bytes are left", d.memory.Load())
	}
}

func TestHeartbeatReportsAFailedWrite(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 2)
	d.writeErr = fmt.Errorf("the disk is full: %w", kerr.RequestTimedOut)
	wantRefusal(t, d.beat("a"), kerr.CoordinatorNotAvailable, "the disk is full")
	d.writeErr = nil
	d.tick(time.Second)
	if wantErr(t, d.beat("a"), nil); len(d.told["a"]) != 2 {
		t.Errorf("a has %v", d.told["a"])
	}
}

// BenchmarkConsumerChange measures all that the coordinator does when one member joins or leaves
// a group of 10,000 with 100,000 partitions: the assignment, its report and its records.
func BenchmarkConsumerChange(b *testing.B) {
	d := newConsumerDriver(group.Config{}, 100_000)
	d.interval = time.Hour
	ids := make([]string, 10_000)
	for i := range ids {
		ids[i] = uuid.NewString()
	}
	for range 4 {
		for _, id := range ids {
			if err := d.beat(id); err != nil {
				b.Fatal(err)
			}
		}
		d.interval = 0
	}
	if s, _ := d.Summary(name); s.State != group.Stable {
		b.Fatalf("%+v", s)
	}
	for i := 0; b.Loop(); i++ {
		d.writes = nil
		var err error
		if i%2 == 0 {
			err = d.beat("newcomer")
		} else {
			err = errors.Join(d.leave("newcomer"), d.beat(ids[0]))
		}
		if err != nil {
			b.Fatal(err)
		}
	}
}
