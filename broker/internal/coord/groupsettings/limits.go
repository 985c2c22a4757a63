// Package groupsettings has the settings that a Kafka group or a share group may set. It
// holds the daemon's defaults and bounds, the rules for a group's own values, and the daemon's copy of those.
package groupsettings

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Kafka's names of the settings. Both kinds of group have the first three, each with its prefix.
const (
	sessionTimeout     = ".session.timeout.ms"
	heartbeatInterval  = ".heartbeat.interval.ms"
	assignmentInterval = ".assignment.interval.ms"

	SessionTimeout     = "consumer" + sessionTimeout
	HeartbeatInterval  = "consumer" + heartbeatInterval
	AssignmentInterval = "consumer" + assignmentInterval

	disconnectGrace = "disconnect.grace.ms" // Muster's own, for every kind of group

	lockDuration    = "share.record.lock.duration.ms"
	deliveryLimit   = "share.delivery.count.limit"
	maxLocks        = "share.partition.max.record.locks"
	renew           = "share.renew.acknowledge.enable"
	isolation       = "share.isolation.level"
	offsetReset     = "share.auto.offset.reset"
	deadLetterTopic = "errors.deadletterqueue.topic.name"
	copyRecord      = "errors.deadletterqueue.copy.record.enable"
)

// MaxDisconnectGrace is the longest session that Kafka allows by default.
const MaxDisconnectGrace = 30 * time.Minute

// A Range is the daemon's value of a setting, and the bounds for the values of groups.
type Range struct{ Value, Min, Max time.Duration }

// A Count is like a Range, for a plain number.
type Count struct{ Value, Min, Max int32 }

func (r Range) millis() Count {
	return Count{int32(r.Value.Milliseconds()), int32(r.Min.Milliseconds()), int32(r.Max.Milliseconds())}
}

// Timing has the ranges that concern the members of one kind of group.
type Timing struct{ Session, Heartbeat, Assignment Range }

// Limits are the ranges of a daemon.
type Limits struct {
	Consumer, Share         Timing
	LockDuration            Range
	DeliveryLimit, MaxLocks Count
	DisconnectGrace         time.Duration
}

// Standard returns Kafka's defaults.
func Standard() Limits {
	timing := Timing{
		Session:    Range{45 * time.Second, 45 * time.Second, 60 * time.Second},
		Heartbeat:  Range{5 * time.Second, 5 * time.Second, 15 * time.Second},
		Assignment: Range{time.Second, 0, 15 * time.Second},
	}
	return Limits{Consumer: timing, Share: timing, LockDuration: Range{30 * time.Second, 15 * time.Second, 60 * time.Second},
		DeliveryLimit: Count{5, 2, 10}, MaxLocks: Count{2000, 100, 4000}}
}

// A Setting is something that a group may set. Only numbers have flags and bounds.
type Setting struct {
	Name    string
	Doc     string // a sentence without its full stop
	Type    kmsg.ConfigType
	Default string // the daemon's value

	bounds Count
	check  func(value string) error // for anything but a number
}

// All returns the settings, sorted by name.
func (l Limits) All() []Setting {
	number := func(name string, c Count, doc string) Setting {
		return Setting{Name: name, Doc: doc, Type: kmsg.ConfigTypeInt, Default: strconv.Itoa(int(c.Value)), bounds: c}
	}
	text := func(name, value string, check func(string) error, doc string) Setting {
		return Setting{Name: name, Doc: doc, Type: kmsg.ConfigTypeString, Default: value, check: check}
	}
	boolean := func(name, value, doc string) Setting {
		return Setting{Name: name, Doc: doc, Type: kmsg.ConfigTypeBoolean, Default: value, check: either("true", "false")}
	}
	const (
		assignment = "The minimum time between two target assignments of the group"
		heartbeat  = "The interval between a member's heartbeats while the group is stable"
		session    = "The time after which the group removes a silent member"
	)
	return []Setting{
		number(AssignmentInterval, l.Consumer.Assignment.millis(), assignment),
		number(HeartbeatInterval, l.Consumer.Heartbeat.millis(), heartbeat),
		number(SessionTimeout, l.Consumer.Session.millis(), session),
		number(disconnectGrace, Range{l.DisconnectGrace, 0, MaxDisconnectGrace}.millis(),
			"How late the next heartbeat of a dynamic member may be once it has closed its connection; 0 waits for the session timeout"),
		boolean(copyRecord, "false", "Whether a dead letter has the key and value of its record"),
		text(deadLetterTopic, "", checkDeadLetterTopic, "The topic that gets a dead letter for each record that is rejected or reaches the delivery limit"),
		number("share"+assignmentInterval, l.Share.Assignment.millis(), assignment),
		// Kafka's default is latest, which skips the records that were written before the group's first fetch.
		text(offsetReset, "earliest", checkReset, "Where the share group begins to read a partition: earliest, latest, or a time ago, such as by_duration:PT1H"),
		number(deliveryLimit, l.DeliveryLimit, "How often a record is delivered before the share group dead-letters it"),
		number("share"+heartbeatInterval, l.Share.Heartbeat.millis(), heartbeat),
		text(isolation, "read_uncommitted", either("read_uncommitted", "read_committed"), "Whether the share group gets the records of open and aborted transactions"),
		number(maxLocks, l.MaxLocks, "How many offsets of a partition may be in flight"),
		number(lockDuration, l.LockDuration.millis(), "How long a member may hold a record before it goes to another"),
		boolean(renew, "true", "Whether a member may renew the lock of a record"),
		number("share"+sessionTimeout, l.Share.Session.millis(), session),
	}
}

// BrokerName returns Kafka's name of the daemon's value of a number, or of the bound "min." or "max.".
func (s Setting) BrokerName(bound string) string {
	kind, rest, _ := strings.Cut(s.Name, ".")
	return "group." + kind + "." + bound + rest
}

// Flag returns the flag for BrokerName.
func (s Setting) Flag(bound string) string {
	return "--" + strings.ReplaceAll(s.BrokerName(bound), ".", "-")
}

// checkBounds returns an error that names the flag of the bound that n violates.
func (s Setting) checkBounds(n int64) error {
	if s.Name == disconnectGrace && (n < 0 || n > int64(s.bounds.Max)) { // its bounds have no flags
		return fmt.Errorf("want 0 to %d", s.bounds.Max)
	}
	if n < int64(s.bounds.Min) {
		return fmt.Errorf("want at least %s, which is %d", s.Flag("min."), s.bounds.Min)
	}
	if n > int64(s.bounds.Max) {
		return fmt.Errorf("want at most %s, which is %d", s.Flag("max."), s.bounds.Max)
	}
	return nil
}

// Check returns an error that names the flag if the limits contradict each other.
func (l Limits) Check() error {
	for _, s := range l.All() {
		if err := s.checkBounds(int64(s.bounds.Max)); err != nil {
			return fmt.Errorf("%s %d: %w", s.Flag("max."), s.bounds.Max, err)
		}
		if err := s.checkBounds(int64(s.bounds.Value)); err != nil {
			return fmt.Errorf("%s %d: %w", s.Flag(""), s.bounds.Value, err)
		}
	}
	for kind, s := range l.complete(nil).conflicts {
		return fmt.Errorf("--group-%s-heartbeat-interval-ms %d: want less than --group-%s-session-timeout-ms, which is %d",
			kind, s.HeartbeatInterval.Milliseconds(), kind, s.SessionTimeout.Milliseconds())
	}
	return nil
}
