package grouprecord

import (
	"bytes"
	"encoding/hex"
	"os"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type record struct{ key, value []byte }

func unhex(t testing.TB, text string) []byte {
	t.Helper()
	b, err := hex.DecodeString(strings.ReplaceAll(text, " ", ""))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// kafkaRecords returns the captured records by name.
func kafkaRecords(t testing.TB) map[string]record {
	text, err := os.ReadFile("testdata/kafka-4.4.txt")
	if err != nil {
		t.Fatal(err)
	}
	records := map[string]record{}
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		name, rest, _ := strings.Cut(line, ":")
		fields := strings.Fields(rest)
		r := record{key: unhex(t, fields[0])}
		if len(fields) > 1 {
			r.value = unhex(t, fields[1])
		}
		records[name] = r
	}
	return records
}

func TestKafkaRecords(t *testing.T) {
	orders, id := []string{"orders-0-ede95bec"}, uuid.MustParse("0687cfe7-820e-4291-85d5-4dbbbcd38cd7")
	subscription := (&kmsg.ConsumerMemberMetadata{Topics: orders}).AppendTo(nil)
	const host = "/127.0.0.1"
	cases := map[string]struct {
		key   Key
		value Value
	}{
		"static member": {Key{TypeMember, "g", "a"},
			&Member{Instance: new("one"), Rack: new("r1"), ClientID: "a", Host: host, Topics: orders, RebalanceTimeoutMs: 10_000, Assignor: new("range")}},
		"member":              {Key{TypeMember, "g", "b"}, &Member{ClientID: "b", Host: host, Topics: orders, RebalanceTimeoutMs: 10_000}},
		"member with a regex": {Key{TypeMember, "r", "d"}, &Member{ClientID: "d", Host: host, Regex: new(".*orders.*"), RebalanceTimeoutMs: 10_000}},
		"classic member": {Key{TypeMember, "g", "8tIXdx_FSCWUnyhhDNEzpQ"},
			&Member{ClientID: "c", Host: host, Topics: orders, RebalanceTimeoutMs: 10_000, Classic: &Classic{10_000, []Protocol{{"range", subscription}}}}},
		"group":                    {Key{TypeGroup, "g", ""}, &Group{Epoch: 2, MetadataHash: -642492637994382594}},
		"group without topics":     {Key{TypeGroup, "r", ""}, &Group{Epoch: 3}},
		"target":                   {Key{TypeTarget, "g", ""}, &Target{2, 1798248098726}},
		"target of an empty group": {Key{TypeTarget, "r", ""}, &Target{Epoch: 3}},
		"target of a member":       {Key{TypeMemberTarget, "g", "a"}, &MemberTarget{[]Topic{{id, []int32{0, 1, 2}, nil}}}},
		"stable":                   {Key{TypeCurrent, "g", "a"}, &Current{2, 0, Stable, []Topic{{id, []int32{0, 1, 2}, []int32{2, 2, 2}}}, nil}},
		"unrevoked": {Key{TypeCurrent, "g", "a"},
			&Current{2, 2, Unrevoked, []Topic{{id, []int32{0, 1}, []int32{2, 2}}}, []Topic{{id, []int32{2}, []int32{2}}}}},
		"unreleased":                      {Key{TypeCurrent, "g", "b"}, &Current{3, 0, Unreleased, nil, nil}},
		"static member that will be back": {Key{TypeCurrent, "g", "a"}, &Current{-2, 2, Stable, []Topic{{id, []int32{0, 1}, []int32{0, 0}}}, nil}},
		"regex":                           {Key{TypeRegex, "r", ".*orders.*"}, &Regex{orders, 135, 1798248098915}},
		"tombstone of partition metadata": {Key{TypeTopics, "r", ""}, nil},
		"tombstone of a member":           {Key{TypeMember, "r", "d"}, nil},

		"share member":             {Key{TypeShareMember, "s", "a"}, &ShareMember{new("r1"), "c", host, []string{"t"}}},
		"share group":              {Key{TypeShareGroup, "s", ""}, &ShareGroup{3, 7}},
		"share target":             {Key{TypeShareTarget, "s", ""}, &Target{3, 9}},
		"share target of a member": {Key{TypeShareMemberTarget, "s", "a"}, &MemberTarget{[]Topic{{id, []int32{1}, nil}}}},
		"share assignment":         {Key{TypeShareCurrent, "s", "a"}, &ShareCurrent{3, 2, Stable, []Topic{{id, []int32{1}, nil}}}},
		"share topics": {Key{TypeShareTopics, "s", ""},
			&ShareTopics{[]ShareTopic{{id, "t", []int32{0}, 0}}, []ShareTopic{{id, "t", []int32{1}, 0}}, []ShareTopic{{id, "u", nil, 0}}, 0}},
	}
	records := kafkaRecords(t)
	if len(records) != len(cases) {
		t.Errorf("%d records for %d cases", len(records), len(cases))
	}
	for name, want := range cases {
		r := records[name]
		if key, err := DecodeKey(r.key); err != nil || key != want.key || !bytes.Equal(want.key.Encode(), r.key) {
			t.Errorf("%s: the key is %+v, %v; want %+v, which is %x", name, key, err, want.key, want.key.Encode())
		}
		input := bytes.Clone(r.value)
		got, err := Decode(want.key.Type, input)
		clear(input) // the result must not share it
		if err != nil || !reflect.DeepEqual(got, want.value) {
			t.Errorf("%s: got %+v, %v; want %+v", name, got, err, want.value)
		}
		if want.value != nil && !bytes.Equal(Encode(want.value), r.value) {
			t.Errorf("%s:\ngot  %x\nwant %x", name, Encode(want.value), r.value)
		}
	}
}

func TestTruncatedRecordsAreRefused(t *testing.T) {
	for name, r := range kafkaRecords(t) {
		for n := range r.key {
			if key, err := DecodeKey(r.key[:n]); err == nil {
				t.Errorf("%s: %d bytes of the key give %+v", name, n, key)
			}
		}
		if key, err := DecodeKey(append(r.key, 0)); err == nil {
			t.Errorf("%s: the key and one more byte give %+v", name, key)
		}
		key, _ := DecodeKey(r.key)
		for n := range r.value {
			if v, err := Decode(key.Type, r.value[:n]); err == nil {
				t.Errorf("%s: %d bytes of the value give %+v", name, n, v)
			}
		}
	}
}

func TestOnlyTheseTypesAreKeys(t *testing.T) {
	for n := Type(-1); n < 30; n++ {
		key, want := Key{Type: n}.Encode(), slices.Contains([]Type{3, 4, 5, 6, 7, 8, 10, 11, 12, 13, 14, 15, 16}, n)
		if _, err := DecodeKey(key); IsKey(key) != want || (err == nil) != want {
			t.Errorf("type %d: IsKey is %t, and DecodeKey returns %v", n, IsKey(key), err)
		}
	}
}

func TestValuesThatKafkaDoesNotWrite(t *testing.T) {
	const topic = "00000000000000000000000000000000"
	for name, c := range map[string]struct {
		kind  Type
		value string
		want  Value // nil for an error
	}{
		"the private tag":     {TypeGroup, "0000 00000002 01 a54e 08 0000000000000009", &Group{Epoch: 2, EmptySince: 9}},
		"an unknown tag":      {TypeGroup, "0000 00000002 02 00 08 0000000000000009 07 01 ff", &Group{Epoch: 2, MetadataHash: 9}},
		"null regex, no tag":  {TypeMember, "0000 00 00 01 01 01 00 00000005 00 00", &Member{RebalanceTimeoutMs: 5}},
		"too few epochs":      {TypeMemberTarget, "0000 02" + topic + "03 00000000 00000001 01 00 05 02 00000007 00", &MemberTarget{[]Topic{{Partitions: []int32{0, 1}}}}},
		"a tag that is short": {TypeGroup, "0000 00000002 01 00 01 09", nil},
		"a newer version":     {TypeGroup, "0001 00000002 00", nil},
	} {
		if got, err := Decode(c.kind, unhex(t, c.value)); !reflect.DeepEqual(got, c.want) || (err != nil) != (c.want == nil) {
			t.Errorf("%s: got %+v, %v; want %+v", name, got, err, c.want)
		}
	}
}

// FuzzDecode checks that no length in a record makes Decode allocate out of proportion, and
// that whatever it accepts survives another round.
func FuzzDecode(f *testing.F) {
	for _, r := range kafkaRecords(f) {
		f.Add(r.key, r.value)
		f.Add(r.key, unhex(f, "0000 ffffffff07 00"))
		f.Add(r.key, unhex(f, "0000 00000002 ffffffff0f 00 ffffffff0f"))
	}
	f.Fuzz(func(t *testing.T, rawKey, value []byte) {
		key, err := DecodeKey(rawKey)
		if err != nil {
			return
		}
		if !bytes.Equal(key.Encode(), rawKey) {
			t.Fatalf("the key %x is encoded again as %x", rawKey, key.Encode())
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		v, err := Decode(key.Type, value)
		runtime.ReadMemStats(&after)
		const perByte, noise = 256, 1 << 20 // other goroutines allocate too
		if n := after.TotalAlloc - before.TotalAlloc; n > perByte*uint64(len(value))+noise {
			t.Fatalf("%d bytes were allocated for a value of %d", n, len(value))
		}
		if err != nil || v == nil {
			return
		}
		if again, err := Decode(key.Type, Encode(v)); err != nil || !reflect.DeepEqual(again, v) {
			t.Fatalf("%+v comes back as %+v, %v", v, again, err)
		}
	})
}

func TestStringsBeyondKafkasLimitAreStoredWhole(t *testing.T) {
	long := strings.Repeat("t", 40_000)
	want := &Member{Rack: &long, Topics: []string{long, "u"}}
	if got, err := Decode(TypeMember, Encode(want)); err != nil || !reflect.DeepEqual(got, Value(want)) {
		t.Errorf("the member has changed; error: %v", err)
	}
}
