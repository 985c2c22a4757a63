package kafkagroup

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Readers sorts the members of a group by where they read their offsets, in a cluster whose
// daemons run with --kafka. Members that keep no offsets are in neither list.
type Readers struct {
	// FromKafka need the group in Kafka, and wait while Kafka's own clients have it.
	FromKafka []string
	// FromRegistry do not ask Kafka, so nothing makes them wait.
	FromRegistry []string

	hasMembers bool
	topics     map[string]bool // that the members name or own
}

// ReadersOf returns the Readers of a group, given its keys and its coordinator's answer.
func ReadersOf(g *keys.Group, c groupapi.Classic) (r Readers) {
	r.hasMembers = len(c.Members)+len(g.Members) > 0
	r.topics = map[string]bool{}
	for _, o := range g.Owners {
		r.topics[o.Partition.Topic] = true
	}
	for _, m := range c.Members {
		for _, topic := range m.Topics {
			r.topics[topic] = true
		}
		r.FromKafka = append(r.FromKafka, m.ID)
	}
	for _, id := range slices.Sorted(maps.Keys(g.Members)) {
		for topic := range placement.Undrained(g.Members[id].Record).Subscription {
			r.topics[topic] = true
		}
		storage, stated := g.Storages[id]
		switch {
		case stated && storage.Record.Offsets == registry.StorageRegistry && len(g.Offsets) > 0: // without any, it asks Kafka
			r.FromRegistry = append(r.FromRegistry, id)
		case !stated && g.Clients[id] == "":
		case !stated && InRegistryOnly(g): // a ZooKeeper member does not state its store
			r.FromRegistry = append(r.FromRegistry, id)
		default:
			r.FromKafka = append(r.FromKafka, id)
		}
	}
	return r
}

// InRegistryOnly reports whether a registry group has offsets in the registry, and no migration
// takes them to the topic.
func InRegistryOnly(g *keys.Group) bool {
	m := g.Migration.Valid()
	return len(g.Offsets) > 0 && g.Protocol.Key == "" && (m == nil || m.Phase == registry.StorageRegistry)
}

// A Conflict is what the group in Kafka means for the members at Muster.
type Conflict int

const (
	NoConflict Conflict = iota
	Refused             // the members need the group, and Kafka does not give it to the holder
	Taken               // the members wait, because Kafka's own clients have the group
	ReadTwice           // Kafka's own clients have the group, and the members read nevertheless
	Kept                // Kafka's own clients wait for a hold that no member is known to need
)

// Conflict judges a hold, and explains any conflict.
func (r Readers) Conflict(h groupapi.Hold) (_ Conflict, why string) {
	if len(r.FromKafka) == 0 {
		r.FromKafka = h.Waiting
	}
	switch {
	case h.Taken() && len(r.FromRegistry) > 0:
		return ReadTwice, "upstream clients are using the group: " + Clients(h) + "; these members read by the offsets in the registry: " + Names(r.FromRegistry)
	case h.Wanted() && !r.hasMembers && h.Problem == "": // a problem may have stopped the members
		return Kept, WantedText(h) + "; it is kept for a client that has committed without membership: stop that client, and run muster offsets release"
	case h.Wanted() && len(r.FromKafka) == 0 && len(r.FromRegistry) > 0:
		return Kept, WantedText(h) + "; its members here keep their offsets in the registry: run muster offsets migrate, and then stop them"
	case len(r.Unread(h)) > 0:
		return Kept, WantedText(h) + "; " + cutover.UnreadText(r.Unread(h)) + "; " + cutover.MoveTogether
	case len(r.FromKafka) == 0:
	case h.Taken():
		return Taken, "upstream clients are using the group: " + Clients(h) + "; these members wait: " + Names(r.FromKafka)
	case h.Problem != "":
		return Refused, h.Problem
	}
	return NoConflict, ""
}

// Unread returns the topics that only the clients which wait at Kafka want.
func (r Readers) Unread(h groupapi.Hold) []string {
	if !h.Wanted() || len(r.topics) == 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(h.Topics), func(topic string) bool { return r.topics[topic] })
}

// WantedText describes a hold for whose end clients wait.
func WantedText(h groupapi.Hold) string {
	return fmt.Sprintf("daemon %d holds the group; upstream clients wait for its release: %s", h.Holder, Clients(h))
}

// Clients names the first few of Kafka's own clients in a group.
func Clients(h groupapi.Hold) string {
	names := make([]string, len(h.Others))
	for i, m := range h.Others {
		names[i] = m.ClientID + " on " + strings.TrimPrefix(m.Host, "/")
	}
	return Names(names)
}

// AheadText describes offsets in Kafka that are not known to be the progress of a group in the registry.
func AheadText(records int64) string {
	return "Kafka's offsets are " + safetext.Count(int(records), "record") + " ahead of those in the registry, and may be another client's"
}
