package kafkagroup

import (
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// BothAddresses is the advice for a client that has a list of brokers beside its ZooKeeper.
const BothAddresses = "put Muster into its list of brokers too"

// SecondAddress names the ZooKeeper members that commit at Kafka itself, or returns "". pykafka and
// kafka-pixy do so if only their ZooKeeper has changed. A commit through a daemon would have taken the hold,
// under which Kafka refuses theirs.
func SecondAddress(g *keys.Group, h groupapi.Hold, inKafka map[registry.TopicPartition]int64) string {
	if h.Held || h.Taken() {
		return ""
	}
	offsets := map[registry.Partition]keys.Key[int64]{}
	for _, k := range g.Offsets {
		offsets[k.Partition] = k
	}
	elsewhere, here := map[registry.LeaseID]bool{}, map[registry.LeaseID]bool{}
	for _, owner := range g.Owners {
		key := offsets[owner.Partition]
		offset, committed := inKafka[owner.Partition.TopicPartition()]
		if key.ModRevision > owner.CreateRevision {
			here[owner.Lease] = true
		} else if committed && (key.Key == "" || offset > key.Record) {
			elsewhere[owner.Lease] = true
		}
	}
	var ids []string
	for _, id := range slices.Sorted(maps.Keys(g.Clients)) {
		// The JVM consumer finds its brokers in ZooKeeper.
		if lease := g.Members[id].Lease; elsewhere[lease] && !here[lease] && g.Clients[id] != keys.ClientJVM {
			ids = append(ids, id)
		}
	}
	if len(ids) == 0 {
		return ""
	}
	return "the commits of member " + Names(ids) + " have reached Kafka without passing a daemon, and would fail after a migration"
}
