package holds

import (
	"time"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// membership is the daemon's part in Kafka's group. It is zero while the daemon is no member.
type membership struct {
	member     string
	standing   standing
	generation int32
	genState   generationState
	doubt      doubt
	leader     bool // the last join has made the member the leader of a classic group
	rejoin     *rejoining
	covered    topicSizes // what no other member can get
	offsets    map[registry.TopicPartition]stored
	hasCopies  bool // among the offsets, when these were last known
	onlyCopies bool // the group had no other offsets when the hold began
	session    time.Duration
	beat       time.Time // of the last heartbeat or join
	confirmed  time.Time // when Kafka last accepted the member
}

// upstreamGroup is what the last look at Kafka's group has shown.
type upstreamGroup struct {
	seen      *view // only until the next action
	others    []client.KafkaMember
	protocol  protocol
	newcomer  bool      // the group was last seen without this cluster's instance
	taken     bool      // clients of Kafka have the group, or may have it after the hold has lapsed
	denied    bool      // a consumer has asked for partitions that a waiting client has got
	lookUntil time.Time // until when Kafka may have an instance that nobody looks after
}

// localClients is what the daemon knows of the group's clients at Muster.
type localClients struct {
	local     presence
	committed bool      // a commit has come lately, so the members use Kafka even if it was refused
	used      time.Time // by the last request that needs the hold
	memberAt  time.Time // when a member was last seen
	keepUntil time.Time // for outsiders
	// firstCommit and lastCommit bound the latest series of commits by outsiders.
	firstCommit, lastCommit time.Time
	released                time.Time // the AsOf of the last release
	// waiting has the clients that have asked while the group was not held, and until when they count.
	waiting map[string]time.Time
}

// The package's comment lists the transitions of these states.
type (
	standing        int
	generationState int
	doubt           int
	protocol        int
	presence        int
)

const (
	unproven standing = iota // no member, or one that has not read the offsets yet
	holding
	outvoted // a join or a read has shown that clients of Kafka use the group
)

const (
	upToDate    generationState = iota
	rebalancing                 // Kafka waits for a join, and takes commits meanwhile
	stale                       // no commit is sent before the next join
)

const (
	noDoubt         doubt = iota
	aboutMembers          // they may have changed
	aboutPartitions       // covered has some that only a look can confirm
)

const (
	newer     protocol = iota
	converted          // newer, and seen so by this member
	classic
	reverted // classic again after converted, so the leader may be anybody
)

const (
	orphaned presence = iota - 1 // this daemon no longer coordinates the group
	noMembers
	someMembers  // they may keep their offsets in the registry alone
	takenMembers // likewise, and a cut-over has taken their group; see optional.go
	kafkaMembers // they need the hold even if they commit nothing
)

func (m *membership) held() bool         { return m.standing == holding }
func (g *upstreamGroup) isClassic() bool { return g.protocol >= classic }
func (c *localClients) hasMembers() bool { return c.local > noMembers }

// doubtMembers says whether the members need another look. Only a look ends a doubt about partitions.
func (m *membership) doubtMembers(is bool) {
	if is {
		m.doubt = max(m.doubt, aboutMembers)
	} else if m.doubt == aboutMembers {
		m.doubt = noDoubt
	}
}

// after returns the protocol after a look.
func (p protocol) after(v view, isMember bool) protocol {
	switch wasConverted := p == converted || p == reverted; {
	case v.lowest != nil && isMember:
		return converted
	case v.lowest != nil:
		return newer
	case isMember && wasConverted && len(v.others) > 0:
		return reverted
	}
	return classic
}
