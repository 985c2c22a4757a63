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

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// Versions of Kafka's GroupMetadata record.
const (
	keyVersion      = 2
	valueVersion    = 3 // written
	maxValueVersion = 4 // read
)

// noLeader in a record makes the group rebalance when it is loaded.
const noLeader = ""

// WriteID numbers the writes of a machine.
type WriteID uint64

// Record is a record of __consumer_offsets. A nil Value is a tombstone.
type Record struct{ Key, Value []byte }

// Write is records to append in their order.
type Write struct {
	ID      WriteID
	Records []Record
}

// writeState is the outcome of a group's latest write.
type writeState uint8

const (
	written writeState = iota
	writing
	writeFailed // the record may still be in the log
)

// IsKey reports whether a record of __consumer_offsets belongs to a group of any kind.
func IsKey(key []byte) bool {
	return len(key) >= 2 && binary.BigEndian.Uint16(key) == keyVersion || grouprecord.IsKey(key)
}

// create makes a classic group exist when its first client is admitted.
func (s *step) create() {
	if s.g.consumer != nil { // it is empty
		s.dropConsumerGroup()
		s.g.generation = 0
		s.enter(Empty)
		s.save() // with the protocol type, so that offsets expire from now
		s.setProtocolType(s.g, "")
	}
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

// save writes a classic group, which must be empty or have an assignment. It also deletes
// what is left of the consumer group that it was.
func (s *step) save() {
	own := Record{Key: (&kmsg.GroupMetadataKey{Version: keyVersion, Group: s.g.name}).AppendTo(nil), Value: s.g.value()}
	s.startWrite(append([]Record{own}, s.takeDirty()...))
}

func (s *step) startWrite(records []Record) {
	s.writes++
	s.g.lastWrite, s.g.write = s.writes, writing
	s.out.Write = &Write{ID: s.writes, Records: records}
}

// value returns the value of a classic group's record, or nil for a tombstone.
func (g *group) value() []byte {
	if !g.exists {
		return nil
	}
	v := kmsg.GroupMetadataValue{Version: valueVersion, ProtocolType: g.protocolType, Generation: g.generation, CurrentStateTimestamp: g.since,
		Members: make([]kmsg.GroupMetadataValueMember, len(g.members))}
	if g.leader != nil {
		v.Protocol, v.Leader = &g.protocol, &g.leader.id
	}
	if g.state == PreparingRebalance { // it was just converted
		v.Leader = new(noLeader)
	}
	for i, mb := range g.members {
		v.Members[i] = kmsg.GroupMetadataValueMember{MemberID: mb.id, InstanceID: mb.instance, ClientID: mb.clientID, ClientHost: mb.host,
			RebalanceTimeoutMillis: mb.rebalanceMs, SessionTimeoutMillis: mb.sessionMs, Subscription: mb.metadata(g.protocol), Assignment: mb.assignment}
	}
	return v.AppendTo(nil)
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
	g.write, s.out.StandIns = written, g.mixed != nil
	if err != nil {
		g.write, g.retry = writeFailed, s.after(retryDelay)
	}
	s.dirtyWritten(err)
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
	return safetext.Clip(err.Error(), maxClientText)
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
	case g.targeted() != nil: // its generation 0 keeps a load from taking it for a classic group
		return value, g.state == Empty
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
		ids[mb.MemberID] = true
		if mb.InstanceID != nil {
			instances[*mb.InstanceID] = true
		}
	}
	return nil
}

// Load replays a group record. An unreadable one changes nothing.
func (m *Machine) Load(key, value []byte) error {
	if grouprecord.IsKey(key) {
		return m.loadConsumerRecord(key, value)
	}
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
		g.assigned = *v.Leader != noLeader
	}
	return nil
}

// Loaded starts the sessions of all loaded members, and calls setTimer for their groups.
func (m *Machine) Loaded(now time.Time, setTimer func(group string, at time.Time)) {
	for name := range m.loading {
		if m.groups[name] == nil {
			m.addGroup(name)
		}
	}
	for name, g := range m.groups {
		s := m.begin(name, now)
		if records := m.loading[name]; records != nil {
			s.restoreGroup(records)
		}
		g.granted = loadedGrowth * g.bytes
		if len(g.members) > 0 && !g.assigned {
			s.rebalance(CauseCoordinator, nil, "the consumer group became a classic group")
		}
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
	m.loading = nil
}
