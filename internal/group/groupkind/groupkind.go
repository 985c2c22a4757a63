// Package groupkind names the kinds of groups, for the daemon and for the tools.
package groupkind

// Kind is the protocol by which members divide their partitions. A consumer-protocol group
// also admits classic members, and a mixed group admits all.
// Switch on a Kind or compare it with the one that you mean: there may be more of them.
type Kind uint8

// The kinds. The zero value is Classic, as which every group at a coordinator begins.
const (
	Classic  Kind = iota // the members' leader assigns the partitions
	Consumer             // the coordinator assigns them (KIP-848)
	Registry             // each member claims its share in the registry
	Mixed                // like Registry, and the coordinator claims for the Kafka clients
	Share                // members take records from the same partitions (KIP-932)
)

// IsKafka reports whether the group has only Kafka clients.
func (k Kind) IsKafka() bool { return k == Classic || k == Consumer || k == Share }

// String returns the name that the tools print and the metrics use as a label.
func (k Kind) String() string {
	switch k {
	case Classic:
		return "classic"
	case Consumer:
		return "consumer"
	case Registry:
		return "registry"
	case Mixed:
		return "mixed"
	case Share:
		return "share"
	}
	return "unknown"
}
