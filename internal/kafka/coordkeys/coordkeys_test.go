package coordkeys_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func offsetKey(group, topic string, partition int32) []byte {
	return offsets.AppendKey(nil, offsets.Key{Group: group, Topic: topic, Partition: partition})
}

func groupKey(group string) []byte {
	return (&kmsg.GroupMetadataKey{Version: 2, Group: group}).AppendTo(nil)
}

func consumerKey(kind grouprecord.Type, group, name string) []byte {
	return grouprecord.Key{Type: kind, Group: group, Name: name}.Encode()
}

var names = []struct {
	key  []byte
	want string
}{
	{offsetKey("shop", "orders", 3), "shop/offsets/orders/3"},
	{append([]byte{0, 0}, offsetKey("shop", "orders", 3)[2:]...), "shop/offsets/orders/3"},
	{offsetKey("", "..", -1), "%/offsets/%2E%2E/-1"},
	{offsetKey("a/offsets/b", "\xff\n", 0), "a%2Foffsets%2Fb/offsets/%FF%0A/0"},
	{groupKey("shop"), "shop/group"},
	{groupKey(coordkeys.Last), ".last/group"},
	{groupKey("a\x00"), "%61%00/group"},
	{groupKey("%61%00"), "%2561%2500/group"},
	{append(groupKey("g"), 0), "%/unknown/000200016700"},
	{[]byte{0, 2, 0xff, 0xff}, "%/unknown/0002ffff"},
	{consumerKey(grouprecord.TypeGroup, "shop", ""), "shop/consumer/group"},
	{consumerKey(grouprecord.TypeTopics, "", ""), "%/consumer/topics"},
	{consumerKey(grouprecord.TypeTarget, "shop/consumer", ""), "shop%2Fconsumer/consumer/target"},
	{consumerKey(grouprecord.TypeMember, "shop", "m"), "shop/consumer/members/m/subscription"},
	{consumerKey(grouprecord.TypeMemberTarget, "shop", "m/current"), "shop/consumer/members/m%2Fcurrent/target"},
	{consumerKey(grouprecord.TypeCurrent, "shop", "m\x00"), "shop/consumer/members/%6D%00/current"},
	{consumerKey(grouprecord.TypeRegex, "shop", "orders-.*"), "shop/consumer/regexes/orders-.%2A"},
	{consumerKey(grouprecord.TypeShareGroup, "jobs", ""), "jobs/share/group"},
	{consumerKey(grouprecord.TypeShareTarget, "jobs", ""), "jobs/share/target"},
	{consumerKey(grouprecord.TypeShareTopics, "jobs", ""), "jobs/share/topics"},
	{consumerKey(grouprecord.TypeShareMember, "jobs", "m"), "jobs/share/members/m/subscription"},
	{consumerKey(grouprecord.TypeShareMemberTarget, "jobs", "m"), "jobs/share/members/m/target"},
	{consumerKey(grouprecord.TypeShareCurrent, "jobs", "m"), "jobs/share/members/m/current"},
	{(&txnrecord.Transaction{ID: "a/b"}).Key(), "%/transactions/a%2Fb"},
	{(&txnrecord.Pending{Of: offsets.Key{Group: "shop", Topic: "orders", Partition: 3}, ProducerID: 7}).Key(), "shop/pending/orders/3/7"},
	{[]byte{0, 3, 0, 0, 0}, "%/unknown/0003000000"},
	{[]byte{0, 5, 0, 0, 0xff, 0xff}, "%/unknown/00050000ffff"},
	{[]byte{0, 9, 0, 0}, "%/unknown/00090000"},
	{[]byte{0}, "%/unknown/00"},
	{nil, "%/unknown/"},
}

func TestNames(t *testing.T) {
	for _, c := range names {
		if got := coordkeys.Name(c.key); got != c.want {
			t.Errorf("%x: got %s, want %s", c.key, got, c.want)
		}
	}
	if got := coordkeys.Prefix("/kc", "a/b", 1); got != "/kc/coordination/a%2Fb/1/" {
		t.Errorf("prefix %s", got)
	}
}

// keyOf is the inverse of Name, so that no two keys can share a name.
func keyOf(name string) (key []byte) {
	unescape := func(s string) string {
		var b []byte
		for i := 0; i < len(s) && s != "%"; i++ {
			c := s[i]
			if c == '%' {
				_, _ = fmt.Sscanf(s[i+1:i+3], "%X", &c)
				i += 2
			}
			b = append(b, c)
		}
		return string(b)
	}
	switch parts := strings.Split(name, "/"); {
	case len(parts) == 3 && parts[1] == "transactions":
		return (&txnrecord.Transaction{ID: unescape(parts[2])}).Key()
	case len(parts) == 5 && parts[1] == "pending":
		p := txnrecord.Pending{Of: offsets.Key{Group: unescape(parts[0]), Topic: unescape(parts[2])}}
		_, _ = fmt.Sscan(parts[3]+" "+parts[4], &p.Of.Partition, &p.ProducerID)
		return p.Key()
	case len(parts) == 2 && parts[1] == "group":
		return groupKey(unescape(parts[0]))
	case len(parts) == 4 && parts[1] == "offsets":
		var partition int32
		_, _ = fmt.Sscan(parts[3], &partition)
		return offsetKey(unescape(parts[0]), unescape(parts[2]), partition)
	case len(parts) == 3 && parts[1] == "consumer":
		return consumerKey(map[string]grouprecord.Type{"group": 3, "topics": 4, "target": 6}[parts[2]], unescape(parts[0]), "")
	case len(parts) == 3 && parts[1] == "share":
		return consumerKey(map[string]grouprecord.Type{"group": 11, "topics": 15, "target": 12}[parts[2]], unescape(parts[0]), "")
	case len(parts) == 5 && parts[1] == "share":
		return consumerKey(map[string]grouprecord.Type{"subscription": 10, "target": 13, "current": 14}[parts[4]], unescape(parts[0]), unescape(parts[3]))
	case len(parts) == 4 && parts[2] == "regexes":
		return consumerKey(grouprecord.TypeRegex, unescape(parts[0]), unescape(parts[3]))
	case len(parts) == 5 && parts[2] == "members":
		return consumerKey(map[string]grouprecord.Type{"subscription": 5, "target": 7, "current": 8}[parts[4]], unescape(parts[0]), unescape(parts[3]))
	}
	_, _ = fmt.Sscanf(strings.TrimPrefix(name, "%/unknown/"), "%x", &key)
	return key
}

func FuzzNameIsOneToOne(f *testing.F) {
	for _, c := range names {
		f.Add(c.key)
	}
	f.Fuzz(func(t *testing.T, key []byte) {
		name := coordkeys.Name(key)
		if name == coordkeys.Last || strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' }) {
			t.Fatalf("%x is named %q", key, name)
		}
		if k, err := offsets.ReadKey(key); err == nil {
			key = offsets.AppendKey(nil, k) // versions 0 and 1 name the same offset
		}
		if back := keyOf(name); !bytes.Equal(back, key) {
			t.Fatalf("%x is named %s, like %x", key, name, back)
		}
	})
}

func TestRoundTripAndDamage(t *testing.T) {
	want := coordkeys.Record{Offset: 1 << 40, Time: -1, Epoch: 7, Key: []byte("key"), Value: []byte{}}
	value := want.Encode()
	if got, err := coordkeys.Decode(registry.KV{Value: value}); err != nil || !reflect.DeepEqual(got, want) || want.Size() != len(value) {
		t.Errorf("got %+v, %v from %d bytes", got, err, len(value))
	}
	want.Value = nil
	if got, err := coordkeys.Decode(registry.KV{Value: want.Encode()}); err != nil || !reflect.DeepEqual(got, want) || want.Encode()[0] == value[0] {
		t.Errorf("a tombstone comes back as %+v, %v", got, err)
	}
	damaged := [][]byte{append([]byte{3}, value[1:]...), append(want.Encode(), 0), (&coordkeys.Record{Offset: -1}).Encode(), (&coordkeys.Record{Offset: 1<<63 - 1}).Encode()}
	for n := range value {
		damaged = append(damaged, value[:n])
	}
	for _, value := range damaged {
		if _, err := coordkeys.Decode(registry.KV{Value: value}); !errors.Is(err, registry.ErrRecord) {
			t.Errorf("%x: %v", value, err)
		}
	}
}

func readableCases() map[string]coordkeys.Record {
	group := func(protocolType string) []byte {
		return (&kmsg.GroupMetadataValue{Version: 3, ProtocolType: protocolType, Generation: 4, Protocol: new("range"), Leader: new("m"), CurrentStateTimestamp: -1,
			Members: []kmsg.GroupMetadataValueMember{{MemberID: "m", ClientID: "c", ClientHost: "h", SessionTimeoutMillis: 1, RebalanceTimeoutMillis: 2,
				Subscription: (&kmsg.ConsumerMemberMetadata{Topics: []string{"t"}}).AppendTo(nil),
				Assignment:   (&kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: "t", Partitions: []int32{0}}}}).AppendTo(nil)}}}).AppendTo(nil)
	}
	const member = `"generation":4,"protocol":"range","leader":"m","members":[{"member":"m","client":"c","host":"h","session_timeout_ms":1,"rebalance_timeout_ms":2,`
	consumer := func(kind grouprecord.Type, name string, v grouprecord.Value) coordkeys.Record {
		return coordkeys.Record{Key: consumerKey(kind, "g", name), Value: grouprecord.Encode(v)}
	}
	const ofGroup, ofMember, topicID = `"key":{"group":"g"},"value":`, `"key":{"group":"g","member":"m"},"value":`, `"topic_id":"01000000-0000-0000-0000-000000000000"`
	return map[string]coordkeys.Record{
		ofGroup + `{"group_epoch":3,"metadata_hash":"-7","empty_since":"1970-01-01T00:00:01.500Z"}}`: consumer(grouprecord.TypeGroup, "",
			&grouprecord.Group{Epoch: 3, MetadataHash: -7, EmptySince: 1500}),
		ofGroup + `{"assignment_epoch":3}}`: consumer(grouprecord.TypeTarget, "", &grouprecord.Target{Epoch: 3}),
		ofMember + `{"instance":"i","rack":"r","client":"c","host":"h","regex":"\u001b.*","rebalance_timeout_ms":2,"assignor":"range"}}`: consumer(grouprecord.TypeMember, "m",
			&grouprecord.Member{Instance: new("i"), Rack: new("r"), ClientID: "c", Host: "h", Regex: new("\x1b.*"), RebalanceTimeoutMs: 2, Assignor: new("range")}),
		ofMember + `{"client":"","host":"","subscription":["t"],"rebalance_timeout_ms":0,"classic":{"session_timeout_ms":1,"protocols":["range"]}}}`: consumer(grouprecord.TypeMember, "m",
			&grouprecord.Member{Topics: []string{"t"}, Classic: &grouprecord.Classic{SessionTimeoutMs: 1, Protocols: []grouprecord.Protocol{{Name: "range"}}}}),
		ofMember + `{"target":[{` + topicID + `,"partitions":[0,1]}]}}`: consumer(grouprecord.TypeMemberTarget, "m",
			&grouprecord.MemberTarget{Topics: []grouprecord.Topic{{ID: [16]byte{1}, Partitions: []int32{0, 1}}}}),
		ofMember + `{"member_epoch":3,"previous_epoch":2,"state":"unrevoked","assigned":[],"revoking":[{` + topicID + `,"partitions":[4],"assigned_at_epochs":[2]}]}}`: consumer(grouprecord.TypeCurrent, "m",
			&grouprecord.Current{Epoch: 3, PreviousEpoch: 2, State: grouprecord.Unrevoked, Revoking: []grouprecord.Topic{{ID: [16]byte{1}, Partitions: []int32{4}, Epochs: []int32{2}}}}),
		`"key":{"group":"g","regex":"t.*"},"value":{"topics":["t"],"topics_version":5,"resolved":"1970-01-01T00:00:01.500Z"}}`: consumer(grouprecord.TypeRegex, "t.*",
			&grouprecord.Regex{Topics: []string{"t"}, Version: 5, Time: 1500}),
		`"key":{"group":"g","member":"m"},"value_base64":"AAk="}`: {Key: consumerKey(grouprecord.TypeCurrent, "g", "m"), Value: []byte{0, 9}},
		`"key":{"group":"g\u001b","topic":"t","partition":0},"value":{"offset":42,"leader_epoch":-1,"metadata":"","committed":"1970-01-01T00:00:01.500Z"}}`: {
			Key: offsetKey("g\x1b", "t", 0), Value: offsets.AppendValue(nil, offsets.Value{Offset: 42, LeaderEpoch: -1, Timestamp: 1500, Expiry: offsets.NoExpiry})},
		`"key":{"group":"g"},"value":{"protocol_type":"consumer",` + member + `"subscription":["t"],"assignment":{"t":[0]}}]}}`: {
			Key: groupKey("g"), Value: group("consumer")},
		`"key":{"group":"g"},"value":{"protocol_type":"connect",` + member + `"subscription_base64":"AAAAAAABAAF0/////w==","assignment_base64":"AAAAAAABAAF0AAAAAQAAAAD/////"}]}}`: {
			Key: groupKey("g"), Value: group("connect")},
		`"key":{"group":"g"},"value_base64":"AAk="}`: {Key: groupKey("g"), Value: []byte{0, 9}},
		`"key_base64":"AAk=","value_base64":"/w=="}`: {Key: []byte{0, 9}, Value: []byte{0xff}},
	}
}

func TestReadable(t *testing.T) {
	for want, r := range readableCases() {
		r.Offset, r.Epoch = 9, 2
		want = `{"offset":9,"epoch":2,"time":"1970-01-01T00:00:00.000Z",` + want
		if got := coordkeys.Readable("/kc", registry.KV{Key: "/kc/coordination/x", Value: r.Encode()}); string(got) != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
		if got := coordkeys.Readable("/kc", registry.KV{Key: "/kc/x", Value: r.Encode()}); !bytes.Equal(got, r.Encode()) {
			t.Errorf("another key's value became %s", got)
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, r := range readableCases() {
		f.Add(r.Encode())
	}
	f.Fuzz(func(t *testing.T, value []byte) {
		kv := registry.KV{Key: "/coordination/x", Value: value}
		r, err := coordkeys.Decode(kv)
		if err == nil && !bytes.Equal(r.Encode(), value) {
			t.Fatalf("%x is encoded again as %x", value, r.Encode())
		}
		if text := coordkeys.Readable("", kv); bytes.Equal(text, value) != (err != nil) {
			t.Fatalf("%x, with the error %v, is shown as %q", value, err, text)
		}
	})
}

// counting counts the keys that are read, and calls after after each read.
type counting struct {
	registry.Store
	keys  int
	after func()
}

func (c *counting) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	res, err := c.Store.Range(ctx, r)
	c.keys += len(res.KVs)
	c.after()
	return res, err
}

func TestSkipJumpsOverCoordinators(t *testing.T) {
	st := &counting{Store: memory.New(), after: func() {}}
	put := func(key string) {
		if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, nil, 0)}}); err != nil {
			t.Fatal(err)
		}
	}
	want := []string{"/kc/a", "/kc/coordination", "/kc/coordination0", "/kc/z"}
	for _, key := range append(want, "/kc/coordination/\xff\xff") {
		put(key)
	}
	for i := range 100 {
		put(fmt.Sprint("/kc/coordination/", i))
	}
	list := func(prefix string, limit int64) (keys []string) {
		r := registry.RangeRequest{Key: prefix, Prefix: true, Limit: limit}
		for {
			res, err := coordkeys.Skip(st, "/kc").Range(t.Context(), r)
			if err != nil || limit > 0 && int64(len(res.KVs)) > limit {
				t.Fatalf("%d keys, %v", len(res.KVs), err)
			}
			for _, kv := range res.KVs {
				keys, r.After = append(keys, kv.Key), kv.Key
			}
			if !res.More {
				return keys
			}
		}
	}
	for limit := range int64(8) {
		st.keys = 0
		if got := list("/kc/", limit); !slices.Equal(got, want) || limit > 0 && st.keys > len(want)+1+int(limit) {
			t.Errorf("pages of %d: got %q after reading %d keys", limit, got, st.keys)
		}
	}
	if got := list("/kc/coordination/", 7); len(got) != 101 {
		t.Errorf("got %d keys where they are asked for", len(got))
	}
	st.after = func() { put("/kc/later") }
	if got := list("/kc/", 9); !slices.Equal(got, want) {
		t.Errorf("one page is of several revisions: %q", got)
	}
}
