package group_test

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

// A kafkaRecord was written by Kafka 4.4, and decoded by its kafka-dump-log.
type kafkaRecord struct {
	Group      string
	Key, Value hexBytes
	Decoded    struct {
		ProtocolType, Protocol, Leader string
		Generation                     int32
		CurrentStateTimestamp          int64
		Members                        []struct {
			MemberID, ClientID, ClientHost string
			GroupInstanceID                *string
		}
	}
}

type hexBytes []byte

func (b *hexBytes) UnmarshalText(text []byte) (err error) {
	*b, err = hex.AppendDecode(nil, text)
	return err
}

// kafkaRecords returns a new group, a group of Kafka Streams, and one with a static member.
func kafkaRecords(t testing.TB) (records []kafkaRecord) {
	text, err := os.ReadFile("testdata/kafka-records.json")
	if err == nil {
		err = json.Unmarshal(text, &records)
	}
	if err != nil {
		t.Fatal(err)
	}
	if len(records) != 3 {
		t.Fatalf("%d records of Kafka, want 3", len(records))
	}
	return records
}

func (d *driver) load(key, value []byte) error {
	err := d.Load(key, value)
	d.Loaded(d.now, func(string, time.Time) {})
	return err
}

// checkReplay checks that the last record restores a group.
func (d *driver) checkReplay(t *testing.T, groupName string) {
	t.Helper()
	other, last := newDriver(group.Config{}), d.writes[len(d.writes)-1].Records[0]
	wantErr(t, other.load(last.Key, last.Value), nil)
	want, _ := d.Describe(groupName)
	if got, _ := other.Describe(groupName); !sameGroup(got, want) {
		t.Errorf("replayed %+v\nwant %+v", got, want)
	}
}

func TestReadsKafkasRecords(t *testing.T) {
	members := 0
	for _, r := range kafkaRecords(t) {
		d, want := newDriver(group.Config{}), r.Decoded
		wantErr(t, d.load(r.Key, r.Value), nil)
		g, exists := d.Describe(r.Group)
		if !exists || g.ProtocolType != want.ProtocolType || g.Protocol != want.Protocol || g.Leader != want.Leader ||
			g.Generation != want.Generation || g.Since.UnixMilli() != want.CurrentStateTimestamp || len(g.Members) != len(want.Members) {
			t.Fatalf("got %+v\nwant %+v", g, want)
		}
		members += len(want.Members)
		for _, mb := range want.Members {
			wantErr(t, d.Heartbeat(&kmsg.HeartbeatRequest{Group: r.Group, Generation: want.Generation, MemberID: mb.MemberID, InstanceID: mb.GroupInstanceID}, d.now), nil)
			if got := memberOf(g, mb.MemberID); got.ClientID != mb.ClientID || got.ClientHost != mb.ClientHost {
				t.Errorf("got %+v, want %+v", got, mb)
			}
		}
		wantErr(t, d.load(r.Key, nil), nil)
		if _, exists := d.Summary(r.Group); exists || d.memory.Load() != 0 {
			t.Errorf("%s outlives its tombstone", r.Group)
		}
	}
	if members == 0 {
		t.Error("no record has a member")
	}
}

// The members in Kafka's record join and sync here, which must give the same bytes.
func TestWritesKafkasRecords(t *testing.T) {
	records := kafkaRecords(t)
	created, stable := records[0], records[2]
	check := func(d *driver, want kafkaRecord) {
		t.Helper()
		if got := d.writes[len(d.writes)-1].Records[0]; !bytes.Equal(got.Key, want.Key) || !bytes.Equal(got.Value, want.Value) {
			t.Errorf("got  %x %x\nwant %x %x", got.Key, got.Value, want.Key, want.Value)
		}
	}
	d := newDriver(group.Config{})
	d.now = time.UnixMilli(created.Decoded.CurrentStateTimestamp)
	d.join(joinRequest(created.Group, "", 0))
	check(d, created)

	var v kmsg.GroupMetadataValue
	wantErr(t, v.ReadFrom(stable.Value), nil)
	var uuid string
	d.now = time.UnixMilli(v.CurrentStateTimestamp)
	d.Machine = group.New(group.Config{}, group.Env{NewID: func() string { return uuid }, HasOffsets: func(string) bool { return false }, Memory: &d.memory})
	sync := &kmsg.SyncGroupRequest{Group: stable.Group, Generation: 1, MemberID: *v.Leader}
	for _, mb := range slices.Backward(v.Members) { // the leader is the last
		uuid = mb.MemberID[len(mb.MemberID)-36:]
		req := &kmsg.JoinGroupRequest{Version: 3, Group: stable.Group, InstanceID: mb.InstanceID, ProtocolType: v.ProtocolType,
			SessionTimeoutMillis: mb.SessionTimeoutMillis, RebalanceTimeoutMillis: mb.RebalanceTimeoutMillis,
			Protocols: []kmsg.JoinGroupRequestProtocol{{Name: *v.Protocol, Metadata: mb.Subscription}}}
		d.carryOut(d.Join(&group.Call{}, req, mb.ClientID, mb.ClientHost, d.now))
		sync.GroupAssignment = append(sync.GroupAssignment, kmsg.SyncGroupRequestGroupAssignment{MemberID: mb.MemberID, MemberAssignment: mb.Assignment})
	}
	d.carryOut(d.Tick(stable.Group, d.now))
	d.carryOut(d.Sync(&group.Call{}, sync, d.now))
	check(d, stable)
}

const groupKey = "\x00\x02\x00\x01" + name

func groupValue(version int16) *kmsg.GroupMetadataValue {
	v := &kmsg.GroupMetadataValue{Version: version, ProtocolType: group.ConsumerType, Generation: 7, Protocol: new("range"), Leader: new("b"), CurrentStateTimestamp: 1000}
	for _, id := range []string{"b", "a"} {
		v.Members = append(v.Members, kmsg.GroupMetadataValueMember{MemberID: id, InstanceID: new(strings.ToUpper(id)),
			SessionTimeoutMillis: 20_000, RebalanceTimeoutMillis: 30_000, Subscription: []byte("of " + id), Assignment: []byte("for " + id)})
	}
	v.UnknownTags.Set(9, []byte("of a later Kafka"))
	return v
}

func TestReadsEveryVersion(t *testing.T) {
	for version := range int16(5) {
		d := newDriver(group.Config{})
		wantErr(t, d.load([]byte(groupKey), groupValue(version).AppendTo(nil)), nil)
		g, _ := d.Describe(name)
		a := memberOf(g, "a")
		if g.State != "Stable" || g.Generation != 7 || g.Leader != "b" || string(a.ProtocolMetadata) != "of a" || string(a.MemberAssignment) != "for a" ||
			g.Since.IsZero() != (version < 2) || (a.InstanceID == nil) != (version < 3) {
			t.Errorf("version %d: %+v", version, g)
		}
		timeout := 30 * time.Second
		if version == 0 {
			timeout = 20 * time.Second
		}
		d.join(joinRequest(name, "", 0))
		if g, _ := d.Describe(name); g.Deadline.Sub(d.now) != timeout {
			t.Errorf("version %d: the rebalance timeout is %v, want %v", version, g.Deadline.Sub(d.now), timeout)
		}
	}
}

func TestBadRecordChangesNothing(t *testing.T) {
	type value = kmsg.GroupMetadataValue
	good := groupValue(3).AppendTo(nil)
	var bad [][]byte
	for n := range good {
		bad = append(bad, good[:n])
	}
	for _, damage := range []func(*value){
		func(v *value) { v.Version = -1 },
		func(v *value) { v.Version = 5 },
		func(v *value) { v.Generation = -1 },
		func(v *value) { v.Protocol = nil },
		func(v *value) { v.Leader = nil },
		func(v *value) { v.Members[1].MemberID = "" },
		func(v *value) { v.Members[1].MemberID = "b" },
		func(v *value) { v.Members[1].InstanceID = new("B") },
	} {
		v := groupValue(3)
		damage(v)
		bad = append(bad, v.AppendTo(nil))
	}
	empty := (&value{Version: 4}).AppendTo(nil)
	bad = append(bad, append(empty[:len(empty)-1], 0xff, 0xff, 0xff, 0xff, 0x0f)) // announces four billion tags

	d := newDriver(group.Config{})
	wantErr(t, d.load([]byte(groupKey), good), nil)
	want, _ := d.Describe(name)
	for _, b := range bad {
		err := d.Load([]byte(groupKey), b)
		if got, _ := d.Describe(name); err == nil || !sameGroup(got, want) {
			t.Fatalf("%x: error %v, group %+v", b, err, got)
		}
	}
}

// Whatever record loads, its group can be joined, runs empty, and is written so that it loads again.
func FuzzLoad(f *testing.F) {
	for _, r := range kafkaRecords(f) {
		f.Add([]byte(r.Value))
	}
	for version := range int16(5) {
		f.Add(groupValue(version).AppendTo(nil))
	}
	f.Add((&kmsg.GroupMetadataValue{Generation: math.MaxInt32}).AppendTo(nil))
	f.Fuzz(func(t *testing.T, value []byte) {
		d := newDriver(group.Config{MaxSize: 3})
		if d.load([]byte(groupKey), value) != nil {
			return
		}
		d.Subscriptions(name)
		req := joinRequest(name, "", 1)
		req.InstanceID = new("A")
		d.join(req)
		for range 3 {
			d.tick(30 * 24 * time.Hour) // longer than any timeout
		}
		if g, _ := d.Describe(name); g.State != "Empty" {
			t.Fatalf("the group is stuck: %+v", g)
		}
		d.checkReplay(t, name)
		if d.Close(); d.memory.Load() != 0 {
			t.Errorf("%d bytes remain", d.memory.Load())
		}
	})
}
