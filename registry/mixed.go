package registry

// A mixed group is one in phase dual that has both members in the registry and Kafka clients. It
// has no [ProtocolRecord]. Instead its coordinator keeps a stand-in for each Kafka client: a
// registration, and an owner key for each partition that the client may read.

// StandIn describes the Kafka client that a registration stands for.
type StandIn struct {
	Protocol string `json:"protocol"` // "classic" or "consumer"
	Member   string `json:"member"`   // its member id at the coordinator
	Instance string `json:"instance,omitempty"`
	ClientID string `json:"client_id,omitempty"`
}

// Mixed returns the key that exists while the group has stand-ins. They share its lease.
func (g GroupPaths) Mixed() string { return g.base + "/mixed" }

// Joinings returns the prefix of the requests to join a Kafka group in phase dual.
func (g GroupPaths) Joinings() string { return g.base + "/joining/" }

// Joining returns the key by which a consumer asks the coordinator to let it register. The key
// has the consumer's lease. Its value is empty, or the reason why the coordinator refuses.
func (g GroupPaths) Joining(consumer string) string { return g.Joinings() + element(consumer) }

// InDual reports whether a read of [GroupPaths.Migration] has found the phase in which a group may be mixed.
func InDual(found []KV) bool {
	for _, kv := range found {
		if rec, err := ParseMigration(kv); err == nil {
			return rec.Phase == StorageDual
		}
	}
	return false
}
