package group

import (
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/assignor"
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
	var c consumerGroup
	if s.g != nil && s.g.consumer != nil {
		c = *s.g.consumer
	}
	if c.subscriptions[subscriptionKey(p.names, p.regex)] != nil {
		return s.checkRoom(growth)
	}
	// The first member with a subscription may get all of its partitions.
	assignment := maxMemberString
	for _, name := range p.names {
		if t, exists := s.env.Topic(name); exists && c.subscribed[name] == 0 {
			assignment += recordTopicBytes + recordPartitionBytes*int(t.Partitions)
			growth += partitionOverhead * int(t.Partitions)
		}
	}
	if err := s.checkRecord("the member's assignment", assignment); err != nil {
		return err
	}
	return s.checkRoom(growth + 2*(namesSize(p.names)+len(p.regex)))
}

// checkTargets returns an error unless the group can store new targets. It covers what
// checkProfile cannot: topics that grow or match a regular expression, and members that leave.
func (s *step) checkTargets(result assignor.Result) error {
	c := s.g.consumer
	for expr, rx := range c.regexes {
		if err := s.checkRegex(expr, rx); err != nil {
			return err
		}
	}
	for i, target := range result.Targets {
		bytes := len(c.members[i].id) + recordPartitionBytes*len(target)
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

func (s *step) checkRegex(expr string, rx *regex) error {
	return s.checkRecord("the list of topics that match a regular expression", len(expr)+stringsBytes(rx.Topics))
}
