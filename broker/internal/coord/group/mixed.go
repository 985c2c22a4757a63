package group

import (
	"bytes"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// A mixed group shares its partitions with members in the registry. It is a consumer group that
// runs no assignor and neither claims nor releases its name: package proxymember keeps its keys, and
// gives it its target. This file has the ways in and out.

// ErrMixed ends a claim that has found members in the registry with which the group may mix.
var ErrMixed = errors.New("the group is to be mixed")

// Each member of a mixed group has a registration, which every consumer of Kafka 0.8 reads at
// each rebalance.
const (
	maxMixedMembers    = 1000
	maxMixedTopicBytes = 64 << 10
)

// mixedInterval limits the heartbeat interval of a group that is or may become mixed. The consumer
// of Kafka 0.8 reads nothing until all its partitions are free.
const mixedInterval = time.Second

// mixedGroup is the part of a group that only mixed groups have. The log only has that it exists.
type mixedGroup struct {
	shares   map[partition]Share
	departed map[string]string // how members have gone since the last Lineup, by stand-in
	joins    []heldJoin
	ending   bool // the registry has no other member
}

func (s *step) isMixed() bool { return s.g != nil && s.g.mixed != nil }

// Mix makes a Kafka group with members a mixed one, or returns why it cannot be. It does nothing
// while the group is empty or its name is being claimed.
func (m *Machine) Mix(name string, now time.Time) (out Output, err error) {
	s := m.begin(name, now)
	if g := s.g; g != nil && g.mixed == nil && g.claim == claimed && g.occupied() {
		err = s.mix()
	}
	return s.finish(), err
}

func (s *step) mix() error {
	g := s.g
	if g.share != nil {
		return g.refuseOtherKind(kerr.InconsistentGroupProtocol)
	}
	if err := s.checkMembersMix(); err != nil {
		return err
	}
	if len(g.members) > 0 {
		s.upgrade("")
	} else if g.state == PreparingRebalance { // its first members have left again
		s.completeJoin()
	}
	g.mixed, s.out.StandIns = &mixedGroup{}, true
	if g.consumer != nil && len(g.consumer.members) > 0 {
		g.consumer.assigning = nil
		s.touch(grouprecord.TypeGroup, "")
	}
	return nil
}

// Unmix ends the mixed state once the stand-ins are gone. Unless the group has its protocol key
// again, it must be empty.
func (m *Machine) Unmix(name string, hasKey bool, now time.Time) Output {
	s := m.begin(name, now)
	g := s.g
	if !s.isMixed() || !hasKey && g.occupied() {
		return s.finish()
	}
	s.answerHeldJoins(true)
	g.mixed = nil
	if !hasKey {
		g.claim = claimUnknown
	}
	if c := g.consumer; c != nil && len(c.members) > 0 {
		c.assignedAt, c.changes, c.rebalance = never, nil, nil
		s.noteChange(CauseLeft, "", "the last member in the registry is gone")
		s.afterRemoval()
	}
	return s.finish()
}

// Evict empties a mixed group that has left phase dual before it got its stand-ins.
func (m *Machine) Evict(name string, now time.Time) Output {
	s := m.begin(name, now)
	if s.isMixed() {
		s.evict()
		s.out.StandIns = true
	}
	return s.finish()
}

// advanceMixed ends every step of a mixed group. The stand-ins write its history, and the
// registry's observers count its rebalances.
func (s *step) advanceMixed() {
	// The next client waits for Unmix and a new claim, which checks the members in the registry.
	if s.g.claim == claimed && !s.g.occupied() {
		s.g.claim, s.out.StandIns = claimUnknown, true
	}
	if l := s.g.transfers; l != nil {
		s.charge(s.g, -l.bytes)
	}
	s.g.transfers, s.out.History, s.out.Targets, s.out.Rebalances = nil, nil, nil, nil
}

func cannotMix(format string, args ...any) error {
	return refusal(kerr.InconsistentGroupProtocol, "Kafka clients cannot share the group with members in the registry: "+format, args...)
}

// checkMembersMix returns an error unless all members can be part of a mixed group.
func (s *step) checkMembersMix() error {
	g := s.g
	if n := g.summary().Members; n > maxMixedMembers {
		return cannotMix("there are %d of them, and the limit is %d", n, maxMixedMembers)
	}
	if c := g.consumer; c != nil {
		for _, sub := range c.subscriptions {
			if err := errors.Join(checkMixedTopics(sub.names), checkMixedTopics(c.regexes[sub.regex].matches())); err != nil {
				return err
			}
		}
	}
	if len(g.members) == 0 {
		return nil
	}
	for _, mb := range g.members {
		if err := s.checkClassicMix(g.protocolType, mb, g.currentProtocol(mb)); err != nil {
			return err
		}
	}
	if err := s.checkConvertible(true); err != nil {
		return cannotMix("%v", err)
	}
	return nil
}

// checkClassicMix returns an error unless a classic client can do without its own assignor.
func (s *step) checkClassicMix(protocolType string, in *member, protocol string) error {
	switch meta, err := consumerproto.ParseSubscription(in.metadata(protocol)); {
	case protocolType != ConsumerType:
		return cannotMix("client %.64q has the protocol type %.64q, not %q", in.clientID, protocolType, ConsumerType)
	case !s.cfg.Consumer.MigrationPolicy.allows(MigrationUpgrade):
		return cannotMix("client %.64q uses the classic protocol, and --group-consumer-migration-policy is %s", in.clientID, s.cfg.Consumer.MigrationPolicy)
	case err != nil || meta.Version < 0:
		return cannotMix("the subscription of client %.64q cannot be read", in.clientID)
	case len(meta.UserData) > 0 && !onlyRemembers(protocol, meta.UserData):
		return cannotMix("the assignor %.64q of client %.64q passes user data", protocol, in.clientID)
	default:
		return checkMixedTopics(meta.Topics)
	}
}

// onlyRemembers reports whether a subscription's user data is just the previous assignment.
func onlyRemembers(protocol string, userData []byte) bool {
	userData = bytes.TrimPrefix(userData, []byte{0, 1}) // kafka-python puts a version first
	return protocol == cooperativeSticky || protocol == "sticky" && new(kmsg.StickyMemberMetadata).ReadFrom(userData) == nil
}

func checkMixedTopics(names []string) error {
	if n := stringsBytes(names); n > maxMixedTopicBytes {
		return refusal(kerr.InvalidRequest, "the topics of a client take %d bytes, and the limit in a mixed group is %d", n, maxMixedTopicBytes)
	}
	return nil
}
