package survey

import (
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
)

// ZooKeeper never expires an offset, but Kafka does after its offsets.retention.minutes. Muster's
// commits cannot prevent that once Muster is switched off, so the operator must raise that setting.

const (
	// longRetention is the smallest value of Kafka's offsets.retention.minutes that causes no warning. It is one year.
	longRetention = 365 * 24 * 60
	// usualRetention is Kafka's default for offsets.retention.minutes. The survey assumes it if the real value is unknown.
	usualRetention = 7 * 24 * 60

	acceptRetention = "muster cutover accept --finding " + cutover.ShortRetention
)

// retentionItem returns Kafka's offset retention as the text that is stored when an operator accepts a
// short retention. The acceptance therefore stops applying when the setting changes.
func (f *facts) retentionItem() string {
	if f.kafka.retention.Minutes == 0 {
		return "unknown"
	}
	return fmt.Sprint(f.kafka.retention.Minutes)
}

// shortRetention reports whether Kafka's offset retention is below a year or unknown. It is false if
// no Kafka was asked, or if Kafka is too old for Muster.
func (f *facts) shortRetention() bool {
	return f.kafka.asked && f.kafka.tooOld == "" && f.kafka.retention.Minutes < longRetention
}

func (f *facts) retentionAccepted() bool {
	return f.estate.Accepted[""].Cover(cutover.ShortRetention, f.retentionItem())
}

func (f *facts) retentionText() string {
	r := f.kafka.retention
	if r.Minutes == 0 {
		return fmt.Sprintf("Kafka's %s is unknown, and so counts as short (%s)", upstreaminfo.RetentionSetting, r.Trouble)
	}
	return fmt.Sprintf("broker %d of Kafka has %s=%d", r.Broker, upstreaminfo.RetentionSetting, r.Minutes)
}

func raiseRetention() string {
	return fmt.Sprintf("set %s=%d or more on all brokers, and restart them", upstreaminfo.RetentionSetting, longRetention)
}

// retentionWarning returns the warning that Kafka expires offsets too soon. It returns "" if the
// retention is long enough, or if an operator has accepted it.
func (f *facts) retentionWarning() string {
	if !f.shortRetention() || f.retentionAccepted() {
		return ""
	}
	return f.retentionText() + "; unlike ZooKeeper, Kafka forgets the offsets of a group that rests for that long; " + raiseRetention()
}

func (s subject) fearsRetention() bool { return s.shortRetention() && !s.retentionAccepted() }

// hasLastingOffsets reports whether Kafka has lasting offsets from Muster, which keep the group in
// Kafka after its offset retention has run out.
func (s standing) hasLastingOffsets() bool {
	hold := s.kafka.hold
	switch c := s.copies(); {
	case hold == nil:
		return false
	case hold.Fragile:
		return true
	case hold.Joined: // for a group that has had members in Kafka, Fragile would be true if it had lasting offsets
		return false
	case c.Inspected && s.facts.kafka.retention.Minutes != 0: // a daemon that is new enough to report the retention also sets c.Lasting
		return c.Lasting
	}
	migrated := s.here != nil && s.here.Migration != "" && len(s.inKafka()) > 0
	return migrated || (s.copies().Inspected && len(s.inRegistry()) > 0)
}

// restsForLong reports whether the group may stay unused for so long that Kafka expires its offsets. That is
// assumed if the group was stopped at its take, or has been seen unused for half of Kafka's offset retention.
func (s standing) restsForLong() bool {
	minutes := s.facts.kafka.retention.Minutes
	if minutes == 0 {
		minutes = usualRetention
	}
	c := s.copies()
	longest := time.Duration(c.LongestRestMs) * time.Millisecond
	if !c.RestingSince.IsZero() {
		longest = max(longest, s.now.Sub(c.RestingSince))
	}
	for _, h := range s.estate.Moves[s.name] {
		if h.Idle {
			return true
		}
		longest = max(longest, time.Duration(h.RestMs)*time.Millisecond)
	}
	return longest >= time.Duration(minutes)*time.Minute/2
}
