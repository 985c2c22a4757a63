// Package groupsettings has the rules for the settings that a consumer group may set for
// itself: the daemon's defaults and bounds, and the values that follow for a group.
package groupsettings

import (
	"fmt"
	"math"
	"time"

	"github.com/muster-io/muster/broker/internal/group"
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

// Check returns an error that names the flag if the limits contradict each other.
func (l Limits) Check() error {
	for _, s := range []struct {
		flag  string
		least int64
		Range
	}{{"session-timeout-ms", 1, l.Session}, {"heartbeat-interval-ms", 1, l.Heartbeat}, {"assignment-interval-ms", 0, l.Assignment}} {
		const prefix = "--group-consumer-"
		value, least, most := s.Value.Milliseconds(), s.Min.Milliseconds(), s.Max.Milliseconds()
		switch {
		case least < s.least:
			return fmt.Errorf("%smin-%s %d: want %d or more", prefix, s.flag, least, s.least)
		case most > math.MaxInt32:
			return fmt.Errorf("%smax-%s %d: want at most %d", prefix, s.flag, most, math.MaxInt32)
		case most < least:
			return fmt.Errorf("%[1]smax-%[2]s %[3]d: want at least %[1]smin-%[2]s, which is %[4]d", prefix, s.flag, most, least)
		case value < least:
			return fmt.Errorf("%[1]s%[2]s %[3]d: want at least %[1]smin-%[2]s, which is %[4]d", prefix, s.flag, value, least)
		case value > most:
			return fmt.Errorf("%[1]s%[2]s %[3]d: want at most %[1]smax-%[2]s, which is %[4]d", prefix, s.flag, value, most)
		}
	}
	if heartbeat, session := l.Heartbeat.Value.Milliseconds(), l.Session.Value.Milliseconds(); heartbeat >= session {
		return fmt.Errorf("--group-consumer-heartbeat-interval-ms %d: want less than --group-consumer-session-timeout-ms, which is %d", heartbeat, session)
	}
	return nil
}

// Defaults returns the settings of a group that sets nothing.
func (l Limits) Defaults() group.Settings {
	return group.Settings{SessionTimeout: l.Session.Value, HeartbeatInterval: l.Heartbeat.Value, AssignmentInterval: l.Assignment.Value}
}
