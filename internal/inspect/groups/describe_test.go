package groups_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// fixedTopic has offsets of group g in topic t, by partition. If they are nil, it fails.
type fixedTopic struct {
	groups.Topic
	offsets map[int32]int64
}

func (f fixedTopic) FetchPending(context.Context, ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, map[string]groupapi.Pending, error) {
	if f.offsets == nil {
		return nil, nil, errors.New("no answer")
	}
	list := map[registry.TopicPartition]groupapi.Offset{}
	for n, offset := range f.offsets {
		list[registry.TopicPartition{Topic: "t", Number: n}] = groupapi.Offset{Offset: offset}
	}
	return map[string]map[registry.TopicPartition]groupapi.Offset{"g": list}, nil, nil
}

func (fixedTopic) DescribeClassic(context.Context, ...string) map[string]groupapi.Classic {
	return map[string]groupapi.Classic{"g": {State: groupapi.StateDead}}
}

// fixedEnds has the ends of the logs of topic t, by partition. No transaction is open.
type fixedEnds map[int32]int64

func (f fixedEnds) Ends(_ context.Context, partitions []registry.TopicPartition, _ func(registry.TopicPartition) []int64, _ *groupapi.Probes) (groupapi.Ends, error) {
	ends := groupapi.Ends{Offsets: map[registry.TopicPartition]int64{}}
	for _, p := range partitions {
		if end, known := f[p.Number]; known && p.Topic == "t" {
			ends.Offsets[p] = end
		}
	}
	return ends, nil
}

func (fixedEnds) Identify(context.Context, ...*groupapi.OpenTransaction) {}

// summaries returns what a survey says of each group in short.
func summaries(ctx context.Context, st registry.Store, root registry.Root) (list []groups.Summary, bad []error, err error) {
	found, bad, err := groups.Survey(ctx, st, root, nil, nil)
	for _, g := range found {
		list = append(list, g.Overview.Summary)
	}
	return list, bad, err
}

func TestDescribeShowsTheStoreThatCounts(t *testing.T) {
	inTopic := map[int32]int64{0: 90, 1: 20, 3: 40}
	for _, c := range []struct {
		phase, member string
		inTopic       map[int32]int64
		want          string
	}{
		{"topic", "", inTopic, "[90 20 nil 40]"},
		{"topic", "topic", inTopic, "[90 20 nil 40]"},
		{"registry", "", inTopic, "[10 80 30 nil]"},
		{"dual", "dual", inTopic, "[90 80 30 40]"},
		{"", "", inTopic, "[90 80 30 40]"},
		{"", "topic", inTopic, "[90 20 30 40]"},
		{"", "registry", inTopic, "[10 80 30 40]"},
		{"topic", "", nil, "[unknown unknown unknown unknown]"},
		{"registry", "", nil, "[10 80 30 nil]"},
		{"", "registry", nil, "[10 80 30 unknown]"},
	} {
		s := newStage(t)
		s.topic("t", 4)
		s.member("a", nil, map[string]int32{"t": 1})
		for n, offset := range []string{"10", "80", "30"} {
			s.put(s.paths.Offset(partition("t", int32(n))), offset, 0)
		}
		if c.phase != "" {
			s.put(s.paths.Migration(), `{"version":1,"phase":"`+c.phase+`"}`, 0)
		}
		if c.member != "" {
			s.put(s.paths.Storage("a"), `{"version":1,"offsets":"`+c.member+`"}`, s.leases["a"])
		}
		d, _, err := groups.Describe(t.Context(), s.st, root, "g", fixedEnds{0: 100}, fixedTopic{offsets: c.inTopic}, groups.Elsewhere{})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for i, r := range d.Partitions {
			if got = append(got, show(r.Offset)); r.OffsetUnknown {
				got[i] = "unknown"
			}
		}
		if r := d.Partitions[0]; fmt.Sprint(got) != c.want || r.Offset != nil && *r.Lag != 100-*r.Offset {
			t.Errorf("%+v: offsets %v, first lag %s", c, got, show(r.Lag))
		}
	}
}

func TestMissingTopicsAreNamed(t *testing.T) {
	s := newStage(t)
	s.topic("orders", 1)
	s.member("a", nil, map[string]int32{"orders": 1, "odrers": 1})
	s.own("a", 0, "orders", 0)
	want := []string{"topic odrers does not exist"}
	if v, _, err := groups.Verify(t.Context(), s.st, root, "g"); err != nil || !v.Right || !slices.Equal(v.Waiting, want) {
		t.Errorf("%+v, %v", v, err)
	}
	s.member("b", nil, map[string]int32{"odrers": 1})
	s.put(s.paths.ID("c"), `{"version":1,"subscription":{"x.*":1},"pattern":"white_list"}`, s.leases["b"])
	want = slices.Insert(want, 0, "pattern white_list(x.*) matches no topic")
	if got := s.describe().Waiting; !slices.Equal(got, want) {
		t.Errorf("waiting for %q", got)
	}
	s.verdict("Consumer c has no topic: "+want[0], "Consumer b has no topic: "+want[1])
}

func TestHostOfAMemberWithAChosenID(t *testing.T) {
	s := newStage(t)
	s.topic("t", 1)
	s.member("worker:1", nil, nil)
	s.put(s.paths.ID("worker:1"), `{"version":1,"subscription":{"t":1},"pattern":"static","host":"vm"}`, s.leases["worker:1"])
	s.own("worker:1", 0, "t", 0)
	if d := s.describe(); d.Members[0].Host != "vm" || show(d.Partitions[0].Host) != "vm" {
		t.Errorf("%+v", d)
	}
}

func TestRegistryCommitsCountAfterAClassicGroup(t *testing.T) {
	s := newStage(t)
	s.topic("t", 1)
	s.put(s.paths.Migration(), `{"version":1,"phase":"topic","automatic":true}`, 0)
	s.put(s.paths.Offset(partition("t", 0)), "9", 0)
	d, _, err := groups.Describe(t.Context(), s.st, root, "g", nil, fixedTopic{offsets: map[int32]int64{0: 5}}, groups.Elsewhere{})
	if err != nil || *d.Partitions[0].Offset != 9 {
		t.Errorf("want offset 9: %+v, %v", d, err)
	}
}
