package mirror

import (
	"testing"

	"github.com/muster-io/muster/registry"
)

func TestFateOfOffsetsAtANewID(t *testing.T) {
	at := func(offset int64) map[registry.TopicPartition]int64 {
		return map[registry.TopicPartition]int64{{Topic: "t"}: offset}
	}
	copied := func(offset int64) []map[registry.TopicPartition]int64 {
		return []map[registry.TopicPartition]int64{at(offset)}
	}
	for name, c := range map[string]struct {
		e    evidence
		want fate
	}{
		"all records are older":             {evidence{ends: at(90), dated: at(0), recent: at(-1)}, kept},
		"some records are older":            {evidence{ends: at(90), dated: at(0), recent: at(80)}, kept},
		"Kafka has kept a copy":             {evidence{ends: at(90), dated: at(-1), inKafka: copied(40)}, kept},
		"a copy is beyond the log":          {evidence{ends: at(90), dated: at(-1), inKafka: copied(95)}, rewound},
		"the records have no timestamps":    {evidence{ends: at(90), dated: at(-1), recent: at(-1)}, rewound},
		"only the last ones have":           {evidence{ends: at(90), dated: at(80), recent: at(80)}, rewound},
		"the daemon has missed the change":  {evidence{ends: at(90), dated: at(0)}, rewound},
		"all records are newer":             {evidence{ends: at(90), dated: at(0), recent: at(0)}, deleted},
		"old records are being loaded anew": {evidence{ends: at(10), dated: at(0), recent: at(-1)}, deleted},
	} {
		if got := c.e.fateOf(at(50)); got != c.want {
			t.Errorf("%s: the offsets %s, want that they %s", name, got, c.want)
		}
	}
}
