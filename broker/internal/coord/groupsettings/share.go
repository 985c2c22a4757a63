package groupsettings

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/registry"
)

// delivery needs complete values.
func (o Own) delivery() share.Settings {
	s := share.Settings{LockDuration: o.duration(lockDuration), DeliveryLimit: o.number(deliveryLimit), MaxLocks: o.number(maxLocks),
		Renew: o[renew] == "true", ReadCommitted: o[isolation] == "read_committed", DeadLetterTopic: o[deadLetterTopic], CopyRecord: o[copyRecord] == "true"}
	s.Reset, s.ResetDuration, _ = parseReset(o[offsetReset])
	return s
}

func either(a, b string) func(string) error {
	return func(value string) error {
		if value != a && value != b {
			return fmt.Errorf("want %s or %s", a, b)
		}
		return nil
	}
}

// checkDeadLetterTopic does not look at the prefix or the topic, which may change. The partitions'
// leaders do when they write.
func checkDeadLetterTopic(name string) error {
	switch {
	case name == "":
		return nil
	case strings.HasPrefix(name, "__"):
		return errors.New("names that begin with __ are for internal topics")
	}
	return registry.ValidateTopicName(name)
}

func checkReset(value string) error {
	if _, _, ok := parseReset(value); !ok {
		return errors.New("want latest, earliest, or by_duration: and an ISO 8601 duration of days, hours, minutes and seconds, such as by_duration:P1DT12H")
	}
	return nil
}

// byDuration matches what Java's Duration.parse takes. Each part may have a sign.
var byDuration = regexp.MustCompile(`^by_duration:(?i)([-+]?)P(?:([-+]?\d{1,18})D)?(?:T(?:([-+]?\d{1,18})H)?(?:([-+]?\d{1,18})M)?(?:([-+]?\d{1,18}(?:[.,]\d{0,9})?)S)?)?$`)

func parseReset(value string) (_ share.Reset, ago time.Duration, ok bool) {
	parts := byDuration.FindStringSubmatch(value)
	switch {
	case value == "earliest":
		return share.ResetEarliest, 0, true
	case parts == nil || strings.ContainsAny(value[len(value)-1:], "PpTt"):
		return share.ResetLatest, 0, value == "latest"
	}
	var ms float64
	for i, unit := range []time.Duration{24 * time.Hour, time.Hour, time.Minute, time.Second} {
		n, _ := strconv.ParseFloat(strings.Replace(parts[2+i], ",", ".", 1), 64) // 0 for a missing part
		ms += n * float64(unit.Milliseconds())
	}
	if parts[1] == "-" {
		ms = -ms
	}
	const longest = math.MaxInt64 / time.Millisecond // reaches back before any record
	return share.ResetByDuration, time.Duration(min(math.Round(ms), float64(longest))) * time.Millisecond, ms >= 0
}
