package groupsettings

import (
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/registry"
)

// Own has the values that a group sets itself, by name, as Parse returns them.
type Own map[string]string

// Parse reads a value as Kafka does, and returns its normal form. With an error about the bounds,
// it returns the nearest value within them, and usable is true.
func (s Setting) Parse(text string) (value string, usable bool, err error) {
	value = strings.TrimSpace(text)
	if s.Type == kmsg.ConfigTypeBoolean {
		value = strings.ToLower(value)
	}
	if s.check != nil {
		if err := s.check(value); err != nil {
			return "", false, fmt.Errorf("%s %.40q: %w", s.Name, text, err)
		}
		return value, true, nil
	}
	n, err := strconv.ParseInt(value, 10, 64)
	switch {
	case err != nil && strings.HasSuffix(s.Name, ".ms"):
		return "", false, fmt.Errorf("%s %.40q: want a whole number of milliseconds", s.Name, text)
	case err != nil:
		return "", false, fmt.Errorf("%s %.40q: want a whole number", s.Name, text)
	}
	if err = s.checkBounds(n); err != nil {
		err = fmt.Errorf("%s %d: %w", s.Name, n, err)
	}
	return strconv.FormatInt(min(max(n, int64(s.bounds.Min)), int64(s.bounds.Max)), 10), true, err
}

// ErrConflict is wrapped by the error about a heartbeat interval that is not less than the
// session timeout.
var ErrConflict = errors.New("members would be removed between two heartbeats")

// Resolve returns the stored values that this daemon uses, and an error about the others. They
// may have been edited by hand, or accepted by a daemon with other limits. It ignores a value that
// it cannot parse, and moves one outside the bounds to the nearest. If the session timeout and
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
	for kind, s := range l.complete(own).conflicts {
		errs = append(errs, fmt.Errorf("%s %d must be less than %s %d: %w",
			kind+heartbeatInterval, s.HeartbeatInterval.Milliseconds(), kind+sessionTimeout, s.SessionTimeout.Milliseconds(), ErrConflict))
		delete(own, kind+heartbeatInterval)
		delete(own, kind+sessionTimeout)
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

// complete adds the daemon's values for those that a group does not set.
func (l Limits) complete(own Own) Own {
	all := Own{}
	for _, s := range l.All() {
		all[s.Name] = s.Default
	}
	maps.Copy(all, own)
	return all
}

func (o Own) number(name string) int {
	n, _ := strconv.Atoi(o[name])
	return n
}

func (o Own) duration(name string) time.Duration {
	return time.Duration(o.number(name)) * time.Millisecond
}

func (o Own) timing(kind string) group.Settings {
	return group.Settings{SessionTimeout: o.duration(kind + sessionTimeout), HeartbeatInterval: o.duration(kind + heartbeatInterval),
		AssignmentInterval: o.duration(kind + assignmentInterval)}
}

// conflicts yields each kind of group whose heartbeat interval is not less than its session timeout.
func (o Own) conflicts(yield func(string, group.Settings) bool) {
	for _, kind := range []string{"consumer", "share"} {
		if s := o.timing(kind); s.HeartbeatInterval >= s.SessionTimeout && !yield(kind, s) {
			return
		}
	}
}

// inEffect has all settings of a group.
type inEffect struct {
	consumer, share group.Settings
	delivery        share.Settings
	disconnectGrace time.Duration
}

func (l Limits) settings(own Own) *inEffect {
	all := l.complete(own)
	return &inEffect{all.timing("consumer"), all.timing("share"), all.delivery(), all.duration(disconnectGrace)}
}
