package zookeeper

import (
	"bytes"
	"encoding/json"
	"math/rand"
	"reflect"
	"testing"
	"testing/quick"
)

func TestMetadataIsJSON(t *testing.T) {
	random := rand.New(rand.NewSource(1))
	for field := range reflect.TypeFor[metadata]().Fields() {
		for range 20 {
			m := metadata{Ctime: 1, Mtime: 2}
			value, _ := quick.Value(field.Type, random)
			reflect.ValueOf(&m).Elem().FieldByIndex(field.Index).Set(value)
			want, _ := json.Marshal(m)
			if got := m.encode(); !bytes.Equal(got, want) {
				t.Fatalf("encoded %s, want %s", got, want)
			}
			for _, text := range [][]byte{want, want[:random.Intn(len(want))]} {
				var decoded metadata
				_ = json.Unmarshal(text, &decoded)
				if got := decodeMetadata(text); !reflect.DeepEqual(got, decoded) {
					t.Fatalf("decoded %s as %+v, want %+v", text, got, decoded)
				}
			}
		}
	}
}
