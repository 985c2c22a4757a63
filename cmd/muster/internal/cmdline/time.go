package cmdline

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// InItsZone is how ParseTime has read a date that names its zone.
const InItsZone = "shown in UTC"

// ParseTime reads a date, an age or a Unix time, and says how it read it. A date without a zone is in
// UTC, as it is for Kafka's tools.
func ParseTime(text string, now time.Time) (at time.Time, how string, err error) {
	trimmed := strings.TrimSpace(text)
	if strings.EqualFold(trimmed, "now") {
		return now, "the current time", nil
	}
	date := strings.Replace(strings.Replace(strings.ToUpper(trimmed), " ", "T", 1), " ", "", 1)
	for _, layout := range []string{time.DateOnly, "2006-01-02T15:04", "2006-01-02T15:04:05"} {
		if at, err := time.Parse(layout, date); err == nil {
			return at, "UTC, because it names no zone", nil
		}
		for _, zone := range []string{"Z07:00", "Z0700", "Z07", "UTC"} {
			if at, err := time.Parse(layout+zone, date); err == nil && layout != time.DateOnly {
				return at, InItsZone, nil
			}
		}
	}
	// A number of another length could be in another unit, or a date such as 20261201.
	if n, err := strconv.ParseUint(trimmed, 10, 63); err == nil {
		switch digits := len(strconv.FormatUint(n, 10)); {
		case digits == 10:
			return time.Unix(int64(n), 0), "seconds since 1970", nil
		case digits == 13, digits < 8:
			return time.UnixMilli(int64(n)), "milliseconds since 1970", nil
		}
	}
	if d, ok := ParseAge(trimmed); ok {
		return now.Add(-d), d.String() + " ago", nil
	}
	return at, "", fmt.Errorf("%q: want a date such as 2026-12-01 or 2026-12-01T03:00:00+01:00, an age such as 90m, 2d or PT1H, or seconds (10 digits) or milliseconds (13) since 1970", text)
}

var (
	// isoAge is the form of Kafka's --by-duration.
	isoAge = regexp.MustCompile(`(?i)^P(\d+D)?(?:T((?:[\d.]+[HMS])+))?$`)
	// age has days, which package time lacks, before a duration.
	age = regexp.MustCompile(`^(?:(\d+(?:\.\d+)?)d)?(\d.*[hms])?$`)
)

// ParseAge reads 90m, 1d12h and PT1H. Months and years have no fixed length, so it refuses them.
func ParseAge(text string) (time.Duration, bool) {
	if m := isoAge.FindStringSubmatch(text); m != nil {
		text = strings.ToLower(m[1] + m[2])
	}
	m := age.FindStringSubmatch(text)
	if m == nil || text == "" {
		return 0, false
	}
	days, _ := strconv.ParseFloat(cmp.Or(m[1], "0"), 64) // The pattern admits only numbers.
	rest, err := time.ParseDuration(cmp.Or(m[2], "0"))
	total := days*float64(24*time.Hour) + float64(rest)
	return time.Duration(total), err == nil && total < math.MaxInt64
}
