package group

import (
	"bytes"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/consumerproto"
)

// ConsumerType is the protocol type of consumers. Only their metadata has a known format.
const ConsumerType = "consumer"

// CheckCommit decides whether a classic group accepts a commit, and reports whether it comes from a
// member. It accepts any commit for a group that it does not have. It has no output and may
// be repeated.
func (m *Machine) CheckCommit(name string, generation int32, id string, instance *string, now time.Time) (isMember bool, err error) {
	g := m.groups[name]
	if g == nil || !g.exists || g.state == Empty && generation < 0 {
		return false, nil
	}
	mb, unknown := g.identifyIn(generation, id, instance)
	switch {
	case unknown != nil:
		return false, unknown
	case g.state == CompletingRebalance: // the member knows the generation, but not its partitions
		return false, kerr.RebalanceInProgress
	}
	m.extendSession(mb, now)
	return true, nil
}

// Subscriptions returns the topics that a group's members subscribe to, or nil if these are
// unknown.
func (m *Machine) Subscriptions(name string) map[string]bool {
	g := m.groups[name]
	if g == nil || g.protocolType != ConsumerType || g.mixed != nil {
		return nil
	}
	topics := map[string]bool{}
	if c := g.consumer; c != nil {
		if c.unresolved() {
			return nil
		}
		for topic := range c.subscribed {
			topics[topic] = true
		}
	}
	for _, mb := range g.members {
		if !consumerproto.AddTopics(topics, mb.metadata(g.protocol), maxSubscribed) {
			return nil
		}
	}
	return topics
}

// maxSubscribed bounds the topics that are read from subscriptions. No heartbeat can name more.
const maxSubscribed = 200_000

// sameTopics reports whether two members subscribe to the same topics, as far as that can be read.
func (g *group) sameTopics(a, b *member) bool {
	one, other := a.metadata(g.currentProtocol(a)), b.metadata(g.currentProtocol(b))
	if g.protocolType != ConsumerType || bytes.Equal(one, other) {
		return true
	}
	ofA, ofB := map[string]bool{}, map[string]bool{}
	consumerproto.AddTopics(ofA, one, maxSubscribed)
	consumerproto.AddTopics(ofB, other, maxSubscribed)
	return maps.Equal(ofA, ofB)
}

// Keep makes a group that has only offsets outlive them until Expire or a reload, as in Kafka.
// It has no output and may be repeated.
func (m *Machine) Keep(name string) {
	if m.groups[name] == nil && validName(name) && m.env.HasOffsets(name) && m.env.Memory.Load() < m.cfg.MaxMemory/2 {
		g := m.addGroup(name)
		g.exists, g.since = true, -1
	}
}
