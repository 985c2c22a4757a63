package group

import (
	"cmp"

	"github.com/twmb/franz-go/pkg/kerr"
)

// A consumer group changes in memory before its records are written, so a change whose record
// the log would refuse must be refused first.

// Upper bounds of the bytes in a record.
const (
	recordFixedBytes     = 256 // its share of a batch, and the fixed fields
	recordStringBytes    = 3   // the length of a string or array
	recordTopicBytes     = 64  // in both lists of a current assignment
	recordPartitionBytes = 8   // with its epoch
)

// checkRecord returns an error unless the log takes a record with so many bytes.
func (s *step) checkRecord(what string, bytes int) error {
	if bytes, limit := bytes+recordFixedBytes+len(s.out.Group), s.env.MaxRecordBytes(); bytes > limit {
		// Kafka has the same code for a record that is too large.
		return refusal(kerr.UnknownServerError, "%s needs a record of %d bytes, but __consumer_offsets takes %d: raise its max.message.bytes, or subscribe to fewer topics",
			what, bytes, limit)
	}
	return nil
}

func stringsBytes(list []string) (n int) {
	for _, s := range list {
		n += recordStringBytes + len(s)
	}
	return n
}

// checkProfile returns an error unless a member, or a new one if mb is nil, can have a profile.
// regexErr is that of compiling its regular expression.
func (s *step) checkProfile(mb *consumer, p profile, regexErr error) error {
	if mb.matches(p) {
		return nil
	}
	if regexErr != nil {
		return regexErr
	}
	growth := (&consumer{rack: p.rack, clientID: p.clientID, host: p.host, classic: p.classic}).size()
	if err := s.checkRecord("the member's subscription", growth+2*maxMemberString+stringsBytes(p.names)+len(p.regex)); err != nil {
		return err
	}
	if mb != nil {
		growth -= mb.size()
	}
	return s.checkSubscription(p.names, p.regex, growth)
}

// checkSubscription returns an error unless the group can have a subscription, and grow by further bytes.
func (s *step) checkSubscription(names []string, regex string, growth int) error {
	if c := s.g.targeted(); c != nil && c.subscriptions[subscriptionKey(names, regex)] != nil {
		return s.checkRoom(growth)
	}
	return s.checkTopics(names, growth+2*(namesSize(names)+len(regex)))
}

// checkTopics returns an error unless the group can take on some topics, and grow by further
// bytes. The first member that subscribes to topics may get all of their partitions.
func (s *step) checkTopics(names []string, growth int) error {
	if s.isMixed() {
		if err := checkMixedTopics(names); err != nil {
			return err
		}
	}
	assignment := maxMemberString
	for _, name := range names {
		if c := s.g.targeted(); c != nil && c.subscribed[name] > 0 {
			continue
		}
		growth += nameOverhead
		if t, exists := s.env.Topic(name); exists {
			assignment += recordTopicBytes + recordPartitionBytes*int(t.Partitions)
			growth += topicSize(t)
		}
	}
	return cmp.Or(s.checkRecord("the member's assignment", assignment), s.checkRoom(growth))
}

// checkMatches returns an error unless a regular expression can have these matches.
func (s *step) checkMatches(expr string, rx *regex, names []string) error {
	return cmp.Or(s.checkRecord("the list of topics that match a regular expression", len(expr)+stringsBytes(names)),
		s.checkTopics(names, topicOverhead*rx.subscriptions*(len(names)-len(rx.Topics))))
}

// checkTargets returns an error unless the group can store new targets. It covers what
// checkProfile cannot: topics that grow, and members that leave.
func (s *step) checkTargets(a *Assignment) error {
	for i, target := range a.result.Targets {
		bytes := len(a.members[i].ID) + recordPartitionBytes*len(target)
		for n := range target {
			if n == 0 || target[n].Topic != target[n-1].Topic {
				bytes += recordTopicBytes
			}
		}
		if err := s.checkRecord("a member's assignment", bytes); err != nil {
			return err
		}
	}
	if s.g.bytes > maxGroupBytes {
		return errGroupBytes
	}
	return nil
}
