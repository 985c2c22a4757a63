package groupsettings

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/registry"
)

// Own has the values that a group sets itself, by name.
type Own map[string]time.Duration

// Parse reads a value as Kafka does. With an error about the bounds, it returns the nearest value
// within them, and usable is true.
func (s Setting) Parse(text string) (value time.Duration, usable bool, err error) {
	ms, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
	if err != nil {
		return 0, false, fmt.Errorf("%s %.40q: want a whole number of milliseconds", s.Name, text)
	}
	if err = s.checkBounds(ms); err != nil {
		err = fmt.Errorf("%s %d: %w", s.Name, ms, err)
	}
	return time.Duration(min(max(ms, s.Min.Milliseconds()), s.Max.Milliseconds())) * time.Millisecond, true, err
}

// ErrConflict is wrapped by the error about a heartbeat interval that is not less than the
// session timeout.
var ErrConflict = errors.New("members would be removed between two heartbeats")

// Resolve returns the stored values that this daemon uses, and an error about the others. They
// may have been edited by hand, or accepted by a daemon with other limits. It ignores a value that
// is not a number, and moves one outside the bounds to the nearest. If the session timeout and
// the heartbeat interval then conflict, it ignores both.
func (l Limits) Resolve(config map[string]string) (Own, error) {
	own, errs := Own{}, []error(nil)
	for _, s := range l.All() {
		if text, set := config[s.Name]; set {
			value, usable, err := s.Parse(text)
			errs = append(errs, err)
			if usable {
				own[s.Name] = value
			}
		}
	}
	if s := l.settings(own); s.HeartbeatInterval >= s.SessionTimeout {
		errs = append(errs, fmt.Errorf("%s %d must be less than %s %d: %w",
			HeartbeatInterval, s.HeartbeatInterval.Milliseconds(), SessionTimeout, s.SessionTimeout.Milliseconds(), ErrConflict))
		delete(own, HeartbeatInterval)
		delete(own, SessionTimeout)
	}
	return own, errors.Join(errs...)
}

// Read is Resolve for a group's record. It ignores a record that it cannot parse.
func (l Limits) Read(kv registry.KV) (Own, error) {
	rec, err := registry.ParseTopicConfig(kv) // ParseGroupConfig fails for other settings too
	if err != nil {
		return nil, err
	}
	return l.Resolve(rec.Config)
}

// settings fills in the daemon's values for those that a group does not set.
func (l Limits) settings(own Own) group.Settings {
	value := func(name string, r Range) time.Duration {
		if v, set := own[name]; set {
			return v
		}
		return r.Value
	}
	return group.Settings{SessionTimeout: value(SessionTimeout, l.Session), HeartbeatInterval: value(HeartbeatInterval, l.Heartbeat),
		AssignmentInterval: value(AssignmentInterval, l.Assignment)}
}
