package group

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Versions of Kafka's GroupMetadata record.
const (
	keyVersion      = 2
	valueVersion    = 3 // written
	maxValueVersion = 4 // read
)

// WriteID numbers the writes of a machine.
type WriteID uint64

// Write is a record to append. A nil Value is a tombstone.
type Write struct {
	ID         WriteID
	Key, Value []byte
}

// writeState is the outcome of a group's latest write.
type writeState uint8

const (
	written writeState = iota
	writing
	writeFailed // the record may still be in the log
)

// IsKey reports whether a record of __consumer_offsets is a group record.
func IsKey(key []byte) bool { return len(key) >= 2 && binary.BigEndian.Uint16(key) == keyVersion }

// create makes a group exist when its first client is admitted.
func (s *step) create() {
	if s.g.exists {
		return
	}
	s.g.exists = true
	s.enter(Empty)
	// The record would replace the time from which existing offsets expire.
	if !s.env.HasOffsets(s.g.name) {
		s.save()
	}
}

// save writes the group, which must be empty or have an assignment.
func (s *step) save() {
	g := s.g
	s.writes++
	g.lastWrite, g.write = s.writes, writing
	s.out.Write = &Write{ID: s.writes, Key: (&kmsg.GroupMetadataKey{Version: keyVersion, Group: g.name}).AppendTo(nil)}
	if !g.exists {
		return
	}
	v := kmsg.GroupMetadataValue{Version: valueVersion, ProtocolType: g.protocolType, Generation: g.generation, CurrentStateTimestamp: g.since,
		Members: make([]kmsg.GroupMetadataValueMember, len(g.members))}
	if g.leader != nil {
		v.Protocol, v.Leader = &g.protocol, &g.leader.id
	}
	for i, mb := range g.members {
		v.Members[i] = kmsg.GroupMetadataValueMember{MemberID: mb.id, InstanceID: mb.instance, ClientID: mb.clientID, ClientHost: mb.host,
			RebalanceTimeoutMillis: mb.rebalanceMs, SessionTimeoutMillis: mb.sessionMs, Subscription: mb.metadata(g.protocol), Assignment: mb.assignment}
	}
	s.out.Write.Value = v.AppendTo(nil)
}

// Written handles the end of a write. Without an error, the record is durable.
func (m *Machine) Written(name string, id WriteID, err error, now time.Time) Output {
	s := m.begin(name, now)
	g := s.g
	if g != nil && g.state == Stable {
		s.answerTakeOvers(id, err)
	}
	if g == nil || id != g.lastWrite {
		return s.finish()
	}
	if g.write = written; err != nil {
		g.write, g.retry = writeFailed, s.after(retryDelay)
	}
	if g.state == CompletingRebalance && g.assigned {
		s.completeSync(err)
	}
	return s.finish()
}

func tooLarge(err error) bool {
	return errors.Is(err, kerr.MessageTooLarge) || errors.Is(err, kerr.RecordListTooLarge)
}

// writeCode returns what Kafka tells members after a failed write.
func writeCode(err error) int16 {
	switch {
	case tooLarge(err), errors.Is(err, errGroupBytes):
		return kerr.UnknownServerError.Code
	case errors.Is(err, kerr.NotCoordinator):
		return kerr.NotCoordinator.Code
	}
	return kerr.CoordinatorNotAvailable.Code
}

func writeProblem(err error) string {
	if tooLarge(err) {
		return "the group's record exceeds max.message.bytes of __consumer_offsets"
	}
	return clip(err.Error(), maxClientText)
}

// Adopt decides about a group record that the offsets table proposes, to note when registry
// members came and went. It returns the value to write, or false for no record.
func (m *Machine) Adopt(key, value []byte) ([]byte, bool) {
	name, v, err := decode(key, value)
	switch g := m.groups[name]; {
	case err != nil:
		return nil, false
	case g == nil || !g.exists:
		return value, true
	case g.state != Empty || value == nil:
		return nil, false
	default:
		v.ProtocolType, v.Generation = cmp.Or(g.protocolType, v.ProtocolType), g.generation
		return v.AppendTo(nil), true
	}
}

func decode(key, value []byte) (name string, v kmsg.GroupMetadataValue, err error) {
	var k kmsg.GroupMetadataKey
	if err := k.ReadFrom(key); err != nil {
		return "", v, fmt.Errorf("key of a group: %w", err)
	}
	if value == nil {
		return k.Group, v, nil
	}
	if err = v.ReadFrom(value); err == nil {
		err = checkValue(&v)
	}
	if err != nil {
		return "", v, fmt.Errorf("value of group %.256q: %w", k.Group, err)
	}
	return k.Group, v, nil
}

func checkValue(v *kmsg.GroupMetadataValue) error {
	if v.Version < 0 || v.Version > maxValueVersion {
		return fmt.Errorf("unknown version %d", v.Version)
	}
	if v.Generation < 0 {
		return fmt.Errorf("negative generation %d", v.Generation)
	}
	if len(v.Members) > 0 && (v.Protocol == nil || v.Leader == nil) {
		return errors.New("members without a protocol or leader")
	}
	ids, instances := map[string]bool{}, map[string]bool{}
	for _, mb := range v.Members {
		if mb.MemberID == "" || ids[mb.MemberID] || mb.InstanceID != nil && instances[*mb.InstanceID] {
			return fmt.Errorf("empty or repeated member %.256q", mb.MemberID)
		}
		if ids[mb.MemberID] = true; mb.InstanceID != nil {
			instances[*mb.InstanceID] = true
		}
	}
	return nil
}

// Load replays a group record. An unreadable one changes nothing.
func (m *Machine) Load(key, value []byte) error {
	name, v, err := decode(key, value)
	if err != nil {
		return err
	}
	if old := m.groups[name]; old != nil {
		m.dropGroup(old)
	}
	registryGroup := v.Generation == 0 && v.ProtocolType != "" && len(v.Members) == 0 // see Adopt
	if value == nil || registryGroup || !validName(name) {
		return nil
	}
	g := m.addGroup(name)
	g.exists, g.generation, g.since = true, v.Generation, v.CurrentStateTimestamp
	m.setProtocolType(g, v.ProtocolType)
	for _, in := range v.Members {
		if v.Version == 0 {
			in.RebalanceTimeoutMillis = in.SessionTimeoutMillis
		}
		m.link(g, &member{id: in.MemberID, instance: in.InstanceID, clientID: in.ClientID, host: in.ClientHost,
			sessionMs: max(in.SessionTimeoutMillis, 0), rebalanceMs: in.RebalanceTimeoutMillis,
			protocols: []protocol{{*v.Protocol, bytes.Clone(in.Subscription)}}, assignment: bytes.Clone(in.Assignment)})
	}
	if len(g.members) > 0 {
		g.state, g.claim, g.protocol, g.leader = Stable, claimed, *v.Protocol, cmp.Or(g.member(*v.Leader), g.members[0])
	}
	return nil
}

// Loaded starts the sessions of all loaded members, and calls setTimer for their groups.
func (m *Machine) Loaded(now time.Time, setTimer func(group string, at time.Time)) {
	for name, g := range m.groups {
		s := m.begin(name, now)
		for _, mb := range g.members {
			mb.expires = s.after(millis(mb.sessionMs) + m.env.Grace)
		}
		if len(g.members) > m.cfg.MaxSize {
			s.rebalance(CauseCoordinator, nil, "the group exceeds --group-max-size")
		}
		if s.out.SetTimer {
			setTimer(name, s.out.Timer)
		}
	}
}
