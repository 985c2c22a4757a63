package txnrecord

import (
	"encoding/hex"
	"reflect"
	"strings"
	"testing"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// The bytes are those of stored data, and must not change.
func TestStoredForm(t *testing.T) {
	txn := Transaction{ID: "x", Producer: Producer{1, 2}, Previous: NoProducer(), State: PrepareAbort, Cause: ByTimeout, Number: 3, TimeoutMs: 4,
		StartedMs: 5, UpdatedMs: 6, Partitions: []registry.TopicPartition{{Topic: "a", Number: 7}, {Topic: "a", Number: 8}, {Topic: "b", Number: 9}}}
	pending := Pending{Of: offsets.Key{Group: "g", Topic: "a", Partition: 1}, ProducerID: 2, Number: 3, Overtaken: true, Commit: offsets.Value{Offset: 4, Expiry: offsets.NoExpiry}}
	for want, got := range map[string][]byte{
		"00c8 000178": txn.Key(),
		"0000 0000000000000001 0002 ffffffffffffffff ffff 03 01 00000003 00000004 0000000000000005 0000000000000006 " +
			"00000003 000161 00000007 0000 00000008 000162 00000009": txn.Value(),
		"00c9 000167 000161 00000001 0000000000000002":                                    pending.Key(),
		"0000 00000003 01" + hex.EncodeToString(offsets.AppendValue(nil, pending.Commit)): pending.Value(),
	} {
		if hex.EncodeToString(got) != strings.ReplaceAll(want, " ", "") {
			t.Errorf("got %x, want %s", got, want)
		}
	}
	readsOnlyWhole(t, txn, txn.Key(), txn.Value(), ReadTransaction)
	readsOnlyWhole(t, pending, pending.Key(), pending.Value(), ReadPending)
}

func readsOnlyWhole[T any](t *testing.T, want T, key, value []byte, read func(key, value []byte) (T, error)) {
	if got, err := read(key, value); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v (%v), want %+v", got, err, want)
	}
	for n := range len(key) {
		if _, err := read(key[:n], value); err == nil {
			t.Errorf("%d bytes of the key of %T are accepted", n, want)
		}
	}
	for n := range len(value) {
		if _, err := read(key, value[:n]); err == nil {
			t.Errorf("%d bytes of the value of %T are accepted", n, want)
		}
	}
}
