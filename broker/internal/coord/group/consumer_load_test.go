package group_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

func consumerRecord(kind grouprecord.Type, member string, v grouprecord.Value) group.Record {
	return group.Record{Key: grouprecord.Key{Type: kind, Group: name, Name: member}.Encode(), Value: grouprecord.Encode(v)}
}

// memberRecords returns those of a stable member at epoch 5.
func memberRecords(id string, partitions ...int32) []group.Record {
	topics := []grouprecord.Topic{{ID: uuid.UUID{1}, Partitions: partitions}}
	return []group.Record{
		consumerRecord(grouprecord.TypeMember, id, &grouprecord.Member{Topics: []string{topic}}),
		consumerRecord(grouprecord.TypeMemberTarget, id, &grouprecord.MemberTarget{Topics: topics}),
		consumerRecord(grouprecord.TypeCurrent, id, &grouprecord.Current{Epoch: 5, Assigned: topics}),
	}
}

func TestLoadRepairsPartialWrites(t *testing.T) {
	epochs := []group.Record{consumerRecord(grouprecord.TypeGroup, "", &grouprecord.Group{Epoch: 5}), consumerRecord(grouprecord.TypeTarget, "", &grouprecord.Target{Epoch: 5})}
	classic := func(members ...kmsg.GroupMetadataValueMember) []group.Record {
		v := kmsg.GroupMetadataValue{Version: 3, ProtocolType: group.ConsumerType, Generation: 4, Protocol: new("range"), Leader: new("c"), Members: members}
		return []group.Record{{Key: (&kmsg.GroupMetadataKey{Version: 2, Group: name}).AppendTo(nil), Value: v.AppendTo(nil)}}
	}
	a, member := memberRecords("a", 0, 1), kmsg.GroupMetadataValueMember{MemberID: "c", SessionTimeoutMillis: 10_000}
	for what, c := range map[string]struct {
		log  [][]group.Record
		want string // the members, and the records that the repair writes (+) or deletes (-)
	}{
		"nothing":                    {[][]group.Record{epochs, a}, "a[0 1]"},
		"a partition at two members": {[][]group.Record{epochs, a, memberRecords("b", 1)}, "a[0] b[1] +8a"},
		"a join":                     {[][]group.Record{epochs, a, memberRecords("b")[:2]}, "a[0 1] -7b -5b"},
		"the last leave":             {[][]group.Record{epochs, a[:2]}, "-7a -5a +3"},
		"a new group":                {[][]group.Record{a[:1]}, "-2 -5a"},
		"a conversion":               {[][]group.Record{classic(member), epochs, a}, "c +2 -8a -7a -6 -5a -3"},
		"an empty group's":           {[][]group.Record{epochs, classic()}, "+2 -6 -3"},
		"an unused expression":       {[][]group.Record{epochs, a, {consumerRecord(grouprecord.TypeRegex, "x", &grouprecord.Regex{})}}, "a[0 1] -16x"},
		"Kafka 4.0's topics":         {[][]group.Record{epochs, a, {consumerRecord(grouprecord.TypeTopics, "", &grouprecord.MemberTarget{})}}, "a[0 1] -4"},
	} {
		d := newConsumerDriver(group.Config{}, 2)
		for _, r := range slices.Concat(c.log...) {
			wantErr(t, d.Load(r.Key, r.Value), nil)
		}
		d.Loaded(d.now, func(string, time.Time) {})
		d.tick(0)
		var got []string
		if g, ok := d.DescribeConsumerGroup(name); ok {
			for _, mb := range g.Members {
				got = append(got, fmt.Sprint(mb.MemberID, mb.Assignment.TopicPartitions[0].Partitions))
			}
		} else if g, _ := d.Describe(name); len(g.Members) > 0 {
			got = memberIDs(g)
		}
		for _, w := range d.writes {
			for _, r := range w.Records {
				k, _ := grouprecord.DecodeKey(r.Key)
				got = append(got, fmt.Sprintf("%c%d%s", "-+"[min(len(r.Value), 1)], r.Key[1], k.Name))
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("repair of %s: got %q, want %q", what, got, c.want)
		}
	}
}

// Until its first audit, a new coordinator knows only from the log that it must not assign all partitions.
func TestMixedGroupIsLoadedAsMixed(t *testing.T) {
	d, next := newConsumerDriver(group.Config{}, 2), newConsumerDriver(group.Config{}, 2)
	wantErr(t, d.beat("a"), nil)
	out, err := d.Mix(name, d.now)
	wantErr(t, err, nil)
	d.carryOut(out)
	d.loadInto(t, next.driver)
	if g, _ := next.Summary(name); !g.Mixed {
		t.Errorf("a loaded group is not mixed: %+v", g)
	}
}
