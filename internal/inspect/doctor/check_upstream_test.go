package doctor_test

import (
	"slices"
	"testing"

	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/registry"
)

func TestCheckRegistryWithKafka(t *testing.T) {
	const (
		orders = "/brokers/topics/orders"
		topic  = `{"version":1,"partitions":{"0":[]},"home":{"0":0},"kafka":true}`
		offset = "/consumers/shop/offsets/orders/0-0"
	)
	for name, c := range map[string]struct {
		keys map[string]string
		want []doctor.Code
	}{
		"no states": {map[string]string{orders: topic}, nil},
		"a state": {map[string]string{orders: topic, orders + "/partitions/0/state": `{"leader":1,"isr":[1]}`},
			[]doctor.Code{doctor.CodeStateSurplus}},
		"replicas":        {map[string]string{orders: `{"version":1,"partitions":{"0":[1]}}`}, []doctor.Code{doctor.CodeTopicNotInKafka}},
		"phase registry":  {map[string]string{orders: topic, offset: "5"}, []doctor.Code{doctor.CodeKafkaGroupUnknown}},
		"phase topic":     {map[string]string{orders: topic, offset: "5", "/consumers/shop/migration": `{"version":1,"phase":"topic"}`}, nil},
		"no log":          {map[string]string{orders: `{"version":1,"partitions":{"0":[]},"no_log":true}`, offset: "5"}, nil},
		"no id for Kafka": {map[string]string{"/cluster/kafka": "{}"}, []doctor.Code{doctor.CodeUnreadableRecord}},
	} {
		var tree doctor.Tree
		if c.keys["/cluster/kafka"] == "" {
			c.keys["/cluster/kafka"] = `{"version":1,"cluster_id":"a"}`
		}
		for key, value := range c.keys {
			tree.Keys = append(tree.Keys, registry.KV{Key: key, Value: []byte(value), CreateRevision: 1, ModRevision: 1})
		}
		var got []doctor.Code
		for _, f := range doctor.Check(tree, doctor.Probes{}) {
			got = append(got, f.Code)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
