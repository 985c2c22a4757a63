package registry_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const offsetsTopic = "__consumer_offsets"

func offsetsSpec(partitions int32, store string) registry.TopicSpec {
	return registry.TopicSpec{Name: offsetsTopic, Partitions: partitions, ReplicationFactor: 1, Config: map[string]string{registry.SettingStore: store}}
}

func TestEncodeOverKeepsUnknownFields(t *testing.T) {
	const known = `{"controller_epoch":0,"leader":2,"version":1,"leader_epoch":7,"isr":[2]`
	s := registry.PartitionState{Version: 1, Leader: 2, LeaderEpoch: 7, ISR: []int32{2}}
	for old, want := range map[string]string{
		``:      known + `}`,
		`null`:  known + `}`,
		`[1]`:   known + `}`,
		`{"x":`: known + `}`,
		`{"controller_epoch":3,"leader":1,"version":1,"leader_epoch":6,"isr":[1],"store":"etcd"}`: known + `}`,
		`{"z":{"a":["<"]},"leader":1,"big":9007199254740993}`:                                     known + `,"big":9007199254740993,"z":{"a":["<"]}}`,
	} {
		if got, err := s.EncodeOver([]byte(old)); err != nil || string(got) != want {
			t.Errorf("over %s: got %s, %v; want %s", old, got, err, want)
		}
	}
}

func TestStoreSettingIsRefused(t *testing.T) {
	st, ctx := memory.New(), t.Context()
	var root registry.Root
	create := func(spec registry.TopicSpec) error {
		_, dry := registry.ValidateTopic(ctx, st, root, spec, []int32{1})
		_, err := registry.CreateTopic(ctx, st, root, spec, []int32{1})
		if (dry == nil) != (err == nil) {
			t.Errorf("validation: %v; creation: %v", dry, err)
		}
		return err
	}
	alter := func(topic, name, value string) error {
		_, err := registry.AlterTopicConfig(ctx, st, root, topic, map[string]string{name: value}, nil)
		return err
	}
	want := func(err error, refusal string) {
		t.Helper()
		if refusal == "" && err != nil || refusal != "" && (!errors.Is(err, registry.ErrTopicConfig) || !strings.Contains(err.Error(), refusal)) {
			t.Errorf("got %v, want %q", err, refusal)
		}
	}
	orders := offsetsSpec(1, registry.StoreDisk)
	orders.Name = "orders"
	want(create(orders), "only __consumer_offsets")
	orders.Config = nil
	want(create(orders), "")
	want(alter("orders", registry.SettingStore, registry.StoreEtcd), "only __consumer_offsets")
	want(registry.ValidateTopicDefaults(map[string]string{registry.SettingStore: registry.StoreDisk}), "no default")

	want(create(offsetsSpec(1, "tape")), "tape")
	want(create(offsetsSpec(1, registry.StoreDisk)), "")
	want(alter(offsetsTopic, registry.SettingStore, registry.StoreEtcd), "")
	want(alter(offsetsTopic, "segment.ms", "1000"), "")
	want(alter(offsetsTopic, registry.SettingStore, registry.StoreDisk), "")
}

// Only the states that fit into the transaction of the topic's record begin in etcd.
func TestTopicInEtcdBeginsVacant(t *testing.T) {
	const fit = registry.MaxNested - 2
	for _, n := range []int32{1, fit, 300} {
		st := memory.New()
		var root registry.Root
		if _, err := registry.CreateTopic(t.Context(), st, root, offsetsSpec(n, registry.StoreEtcd), []int32{4}); err != nil {
			t.Fatal(err)
		}
		keys := listed(t, st, root)
		for p := range n {
			want := `"leader":-1,"version":1,"leader_epoch":0,"isr":[],"store":"etcd"}`
			if p >= fit {
				want = `"leader":4,"version":1,"leader_epoch":0,"isr":[4]}`
			}
			if got := keys[root.PartitionState(offsetsTopic, p)]; !strings.HasSuffix(got, want) {
				t.Fatalf("partition %d of %d: got %s, want …%s", p, n, got, want)
			}
		}
	}
}

// failsOnce fails the transaction with that number, after it has run.
type failsOnce struct {
	registry.Store
	number int
}

func (s *failsOnce) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	res, err := s.Store.Txn(ctx, t)
	if s.number--; s.number == 0 {
		err = errors.New("the answer is lost")
	}
	return res, err
}

func TestRestoreVacatesPartitionsInEtcd(t *testing.T) {
	const states = "/brokers/topics/__consumer_offsets/partitions/"
	keys := map[string]string{
		states + "0/state": `{"controller_epoch":0,"leader":2,"version":1,"leader_epoch":7,"isr":[2],"store":"etcd","later":true}`,
		states + "1/state": `{"leader":2,"version":1,"leader_epoch":7,"isr":[2]}`,
		states + "2/state": `{"store":"etcd"`,
	}
	for i := range 300 {
		keys[fmt.Sprintf("/coordination/__consumer_offsets/0/g/offsets/t/%d", i)] = "\x01\x00\xff"
	}
	source := memory.New()
	for key, value := range keys {
		txn(t, source, registry.Put("/a"+key, []byte(value), 0))
	}
	text := backUp(t, source, "/a")
	keys[states+"0/state"] = `{"controller_epoch":0,"leader":-1,"version":1,"leader_epoch":1007,"isr":[],"store":"etcd","later":true}`
	for lost := 1; lost <= 4; lost++ {
		st := &failsOnce{memory.New(), lost}
		for try := range 3 {
			if _, err := unguarded.Restore(t.Context(), st, "/b", strings.NewReader(text)); (err != nil) != (try == 0) {
				t.Fatalf("answer %d lost, try %d: %v", lost, try, err)
			}
		}
		if got := listed(t, st, "/b"); !maps.Equal(got, keys) {
			t.Errorf("answer %d lost: %d keys, with the state %s", lost, len(got), got[states+"0/state"])
		}
	}
}
