// Package groupsettings has the settings that a consumer-protocol group may override. It holds the
// daemon's defaults and bounds, the rules for a group's own values, and the daemon's copy of those.
package groupsettings

import (
	"fmt"
	"strings"
	"time"
)

// Kafka's names of the settings.
const (
	SessionTimeout     = "consumer.session.timeout.ms"
	HeartbeatInterval  = "consumer.heartbeat.interval.ms"
	AssignmentInterval = "consumer.assignment.interval.ms"
)

// A Range is the daemon's value of a setting, and the bounds for the values of groups.
type Range struct{ Value, Min, Max time.Duration }

// Limits are the ranges of a daemon.
type Limits struct{ Session, Heartbeat, Assignment Range }

// Standard returns Kafka's defaults.
func Standard() Limits {
	return Limits{
		Session:    Range{45 * time.Second, 45 * time.Second, 60 * time.Second},
		Heartbeat:  Range{5 * time.Second, 5 * time.Second, 15 * time.Second},
		Assignment: Range{time.Second, 0, 15 * time.Second},
	}
}

// A Setting is one of the three, with its range.
type Setting struct {
	Name string
	Doc  string // a sentence without its full stop
	Range
}

// All returns the settings, sorted by name.
func (l Limits) All() []Setting {
	return []Setting{
		{AssignmentInterval, "The minimum time between two target assignments of the group", l.Assignment},
		{HeartbeatInterval, "The interval between a member's heartbeats while the group is stable", l.Heartbeat},
		{SessionTimeout, "The time after which the group removes a silent member", l.Session},
	}
}

// BrokerName returns Kafka's name of the daemon's value, or of the bound "min." or "max.".
func (s Setting) BrokerName(bound string) string {
	return "group.consumer." + bound + strings.TrimPrefix(s.Name, "consumer.")
}

// Flag returns the flag for BrokerName.
func (s Setting) Flag(bound string) string {
	return "--" + strings.ReplaceAll(s.BrokerName(bound), ".", "-")
}

// checkBounds returns an error that names the flag of the bound that ms violates.
func (s Setting) checkBounds(ms int64) error {
	if least := s.Min.Milliseconds(); ms < least {
		return fmt.Errorf("want at least %s, which is %d", s.Flag("min."), least)
	}
	if most := s.Max.Milliseconds(); ms > most {
		return fmt.Errorf("want at most %s, which is %d", s.Flag("max."), most)
	}
	return nil
}

// Check returns an error that names the flag if the limits contradict each other.
func (l Limits) Check() error {
	for _, s := range l.All() {
		value, most := s.Value.Milliseconds(), s.Max.Milliseconds()
		if err := s.checkBounds(most); err != nil {
			return fmt.Errorf("%s %d: %w", s.Flag("max."), most, err)
		}
		if err := s.checkBounds(value); err != nil {
			return fmt.Errorf("%s %d: %w", s.Flag(""), value, err)
		}
	}
	if heartbeat, session := l.Heartbeat.Value.Milliseconds(), l.Session.Value.Milliseconds(); heartbeat >= session {
		return fmt.Errorf("--group-consumer-heartbeat-interval-ms %d: want less than --group-consumer-session-timeout-ms, which is %d", heartbeat, session)
	}
	return nil
}
