package consumerproto

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/registry"
)

func subscription(version int16) []byte {
	return (&Subscription{Version: version, Topics: []string{"b", "a", "b"}, UserData: []byte("data"), Rack: new("rack"),
		OwnedPartitions: []kmsg.ConsumerMemberMetadataOwnedPartition{{Topic: "b", Partitions: []int32{1, 0}}}}).AppendTo(nil)
}

func assignment(version int16) []byte {
	return EncodeAssignment(version, []AssignedTopic{{Topic: "b", Partitions: []int32{1, 0, 1}}, {Topic: "a", Partitions: []int32{2}}})
}

func without(b []byte, last int) []byte { return b[:len(b)-last] }

// show prints a result, or the kind of its error.
func show(result any, err error) string {
	switch {
	case errors.Is(err, ErrExcessive):
		return "excessive"
	case err != nil:
		return "malformed"
	}
	return fmt.Sprint(result)
}

func TestSubscriptions(t *testing.T) {
	// The results are those of ParseSubscription, Topics, AddTopics, Owned, TopicsEnd and AssignmentVersion.
	for name, c := range map[string]struct {
		in   []byte
		want string
	}{
		"our own":            {EncodeSubscription([]string{"a"}), "[a]; [a]; [a] true; []; 9; 0"},
		"version 0":          {subscription(0), "[b a b]; [a b]; [a b] true; []; 15; 0"},
		"version 1":          {subscription(1), "[b a b]; [a b]; [a b] true; [b/0 b/1]; 15; 1"},
		"future version":     {append(subscription(9), "more"...), "[b a b]; [a b]; [a b] true; [b/0 b/1]; 15; 3"},
		"negative version":   {subscription(-1), "[b a b]; malformed; [a b] true; []; 15; 0"},
		"no rack":            {without(subscription(3), 6), "malformed; [a b]; [a b] true; [b/0 b/1]; 15; 3"},
		"short":              {append([]byte{0, 1}, subscription(0)[2:]...), "[b a b]; [a b]; [a b] true; []; 15; 1"},
		"owned are cut off":  {without(subscription(1), 1), "malformed; [a b]; [a b] true; malformed; 15; 1"},
		"no user data":       {without(subscription(0), 8), "malformed; [a b]; [a b] false; []; 15; 0"},
		"topics are cut off": {subscription(1)[:10], "malformed; malformed; [b] false; malformed; 0; 1"},
		"null topics":        {[]byte("\x00\x00\xff\xff\xff\xff\xff\xff\xff\xff"), "[]; malformed; [] false; []; 6; 0"},
		"huge count":         {[]byte("\x00\x00\x7f\xff\xff\xff"), "malformed; malformed; [] false; []; 0; 0"},
		"empty":              {nil, "malformed; malformed; [] false; []; 0; 0"},
	} {
		whole, err := ParseSubscription(c.in)
		set := map[string]bool{}
		all := AddTopics(set, c.in, 10)
		got := fmt.Sprintf("%s; %s; %v %v; %s; %d; %d", show(whole.Topics, err), show(Topics(c.in)), slices.Sorted(maps.Keys(set)), all,
			show(Owned(c.in, 10)), TopicsEnd(c.in), AssignmentVersion(c.in))
		if got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestAssignments(t *testing.T) {
	// The results are those of ParseAssignment, Assigned, Partitions, CountAssigned and PartitionsEnd.
	const all = "[a/2 b/0 b/1]"
	for name, c := range map[string]struct {
		in   []byte
		want string
	}{
		"version 0":        {assignment(0), "2; " + all + "; " + all + "; map[a:1 b:3]; 36"},
		"future version":   {append(assignment(9), "more"...), "2; " + all + "; " + all + "; map[a:1 b:3]; 36"},
		"negative version": {assignment(-1), "2; " + all + "; malformed; map[a:1 b:3]; 36"},
		"no user data":     {without(assignment(0), 4), "malformed; " + all + "; " + all + "; map[a:1 b:3]; 36"},
		"cut off":          {without(assignment(0), 5), "malformed; malformed; malformed; map[b:3]; 0"},
		"null topics":      {[]byte("\x00\x00\xff\xff\xff\xff"), "malformed; []; []; map[]; 6"},
		"negative count":   {[]byte("\x00\x00\xff\xff\xff\xfe"), "malformed; []; malformed; map[]; 6"},
		"null partitions":  {[]byte("\x00\x00\x00\x00\x00\x01\x00\x01a\xff\xff\xff\xff"), "malformed; []; []; map[a:0]; 13"},
		"huge count":       {[]byte("\x00\x00\x00\x00\x00\x01\x00\x01a\x7f\xff\xff\xff"), "malformed; malformed; malformed; map[]; 0"},
		"empty":            {nil, "malformed; malformed; malformed; map[]; 0"},
	} {
		whole, err := ParseAssignment(c.in)
		counts := map[string]int{}
		CountAssigned(counts, c.in)
		got := fmt.Sprintf("%s; %s; %s; %v; %d", show(len(whole.Topics), err), show(Assigned(c.in, 10)), show(Partitions(c.in)), counts, PartitionsEnd(c.in))
		if got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestLimits(t *testing.T) {
	named := func(length int) []byte {
		return EncodeAssignment(0, []AssignedTopic{{Topic: strings.Repeat("t", length), Partitions: []int32{0}}})
	}
	for name, c := range map[string]struct {
		got       string
		excessive bool
	}{
		"4 of 4 assigned":   {show(Assigned(assignment(0), 4)), false},
		"4 of 3 assigned":   {show(Assigned(assignment(0), 3)), true},
		"2 of 2 owned":      {show(Owned(subscription(1), 2)), false},
		"2 of 1 owned":      {show(Owned(subscription(1), 1)), true},
		"name of 249 bytes": {show(Partitions(named(249))), false},
		"name of 250 bytes": {show(Partitions(named(250))), true},
	} {
		if (c.got == "excessive") != c.excessive || c.got == "malformed" {
			t.Errorf("%s: got %s", name, c.got)
		}
	}
	if set := map[string]bool{}; AddTopics(set, subscription(0), 1) || len(set) != 1 {
		t.Errorf("AddTopics exceeded its limit: %v", set)
	}
}

// damaged returns a valid value with a few bytes changed, or random bytes.
func damaged(random *rand.Rand) []byte {
	version := int16(random.IntN(5))
	b := [][]byte{subscription(version), assignment(version), make([]byte, random.IntN(64))}[random.IntN(3)]
	for range random.IntN(1 + len(b)/(1+random.IntN(16))) {
		b[random.IntN(len(b))] = []byte{0, 1, 2, 0x7f, 0xff, byte(random.Uint32())}[random.IntN(6)]
	}
	return b[:min(len(b), random.IntN(2*len(b)+1))]
}

// No reader panics, returns more than the bytes hold, or disagrees with the parser of whole values.
func TestRandomBytes(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 50_000 {
		b := damaged(random)
		input := bytes.Clone(b)
		topics, topicsErr := Topics(b)
		owned, ownedErr := Owned(b, len(b))
		assigned, assignedErr := Assigned(b, len(b))
		AddTopics(map[string]bool{}, b, len(b))
		CountAssigned(map[string]int{}, b)
		if 2*len(topics) > len(b) || 4*len(owned) > len(b) || 4*len(assigned) > len(b) {
			t.Fatalf("%q holds %v, %v or %v", b, topics, owned, assigned)
		}
		if kept, _ := Topics(b[:TopicsEnd(b)]); !slices.Equal(kept, topics) {
			t.Fatalf("%q has the topics %v, but %v before TopicsEnd", b, topics, kept)
		}
		if kept, _ := Assigned(b[:PartitionsEnd(b)], len(b)); !slices.Equal(kept, assigned) {
			t.Fatalf("%q has the partitions %v, but %v before PartitionsEnd", b, assigned, kept)
		}
		clear(b) // the results must not refer to it
		if s, err := ParseSubscription(input); err == nil && s.Version >= 0 && len(s.Topics) > 0 {
			var lists []AssignedTopic
			for _, t := range s.OwnedPartitions {
				lists = append(lists, AssignedTopic(t))
			}
			if topicsErr != nil || ownedErr != nil || !slices.Equal(topics, slices.Compact(slices.Sorted(slices.Values(s.Topics)))) || !slices.Equal(owned, flatten(lists)) {
				t.Fatalf("%q is %+v, but has the topics %v, %v and owns %v, %v", input, s, topics, topicsErr, owned, ownedErr)
			}
		}
		if a, err := ParseAssignment(input); err == nil && (assignedErr != nil || !slices.Equal(assigned, flatten(a.Topics))) {
			t.Fatalf("%q is %+v, but assigns %v, %v", input, a, assigned, assignedErr)
		}
	}
}

func flatten(topics []AssignedTopic) (list []registry.TopicPartition) {
	for _, t := range topics {
		for _, number := range t.Partitions {
			list = append(list, registry.TopicPartition{Topic: t.Topic, Number: number})
		}
	}
	slices.SortFunc(list, registry.TopicPartition.Compare)
	return slices.Compact(list)
}
