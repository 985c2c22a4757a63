package cmdline

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// ParseTime reads a point in time, and says how it read it. A time without a zone is in
// UTC, as it is for Kafka's tools.
func ParseTime(text string, now time.Time) (at time.Time, how string, err error) {
	trimmed := strings.Join(strings.Fields(text), " ")
	const day = 24 * time.Hour
	switch strings.ToLower(trimmed) {
	case "now":
		return now, "the current time", nil
	case "today":
		return now.Truncate(day), "midnight in UTC", nil
	case "yesterday":
		return now.Truncate(day).Add(-day), "midnight in UTC", nil
	}
	if at, how, ok := parseDate(trimmed); ok {
		return at, how, nil
	}
	if at, unit, ok := parseEpoch(trimmed); ok {
		return at, unit + " since 1970", nil
	}
	if d, ok := ParseAge(trimmed); ok {
		return now.Add(-d), d.String() + " ago", nil
	}
	return at, "", fmt.Errorf("%q: want a date such as 2026-12-01 or 2026-12-01T03:00:00+01:00, an age such as 90m, 2d or PT1H, or seconds or milliseconds since 1970", text)
}

func parseDate(text string) (at time.Time, how string, ok bool) {
	text = strings.ReplaceAll(strings.ToUpper(text), "/", "-")
	if at, err := time.Parse("Mon Jan 2 15:04:05 UTC 2006", text); err == nil { // from date -u
		return at, "shown in UTC", true
	}
	layouts := []string{"2006-1-2", "2006-1-2T15:04:05", "2006-1-2 15:04:05", "2006-1-2T15:04", "2006-1-2 15:04", "20060102T150405", "Mon, 2 Jan 2006 15:04:05",
		"Jan 2 2006", "Jan 2, 2006", "January 2 2006", "January 2, 2006", "2 Jan 2006", "2 January 2006"}
	if strings.HasPrefix(text, "20") { // as milliseconds these would be in the 1970s, or after 2600
		layouts = append(layouts, "20060102", "200601021504", "20060102150405")
	}
	for _, layout := range layouts {
		// The length keeps 13 digits of milliseconds from passing as a date with a short hour.
		if at, err := time.Parse(layout, text); err == nil && (len(text) == len(layout) || !epochPattern.MatchString(text)) {
			return at, "UTC, because it names no zone", true
		}
		if !strings.Contains(layout, "15") {
			continue
		}
		// Other zone names are ambiguous, and package time would take them for UTC.
		for _, zone := range []string{"Z07:00", "Z0700", "Z07", "UTC", "GMT", "-0700 MST"} {
			for _, space := range []string{"", " "} {
				if at, err := time.Parse(layout+space+zone, text); err == nil {
					return at, "shown in UTC", true
				}
			}
		}
	}
	return at, "", false
}

var epochPattern = regexp.MustCompile(`^([@+]?)(\d+)(\.\d{1,9})?$`)

// parseEpoch takes the unit that puts the number between 2001 and 2286, and milliseconds
// if none does. As for date(1), @ means seconds.
func parseEpoch(text string) (at time.Time, unit string, ok bool) {
	m := epochPattern.FindStringSubmatch(text)
	if m == nil {
		return at, "", false
	}
	n, err := strconv.ParseInt(m[2], 10, 64)
	switch digits := len(strings.TrimLeft(m[2], "0")); {
	case err != nil:
		return at, "", false
	case digits == 10 || digits < 10 && m[1] == "@":
		fraction, _ := time.ParseDuration("0" + m[3] + "s")
		return time.Unix(n, int64(fraction)), "seconds", true
	case digits == 16:
		return time.UnixMicro(n), "microseconds", true
	case digits == 19:
		return time.Unix(0, n), "nanoseconds", true
	default:
		return time.UnixMilli(n), "milliseconds", m[3] == "" || digits == 13
	}
}

var (
	isoDuration = regexp.MustCompile(`(?i)^P((?:[\d.]+[WD])*)(?:T((?:[\d.]+[HMS])+))?$`)
	agePart     = regexp.MustCompile(`^(\d+(?:\.\d+)?) ?([a-zA-Z]+) ?`)
)

// ParseAge reads 1h30m, -2d, now-1w, "2 days ago" and ISO 8601 durations. Months and years
// have no fixed length, so it refuses them.
func ParseAge(text string) (time.Duration, bool) {
	text = strings.TrimSuffix(strings.TrimPrefix(strings.TrimPrefix(text, "now-"), "-"), " ago")
	if m := isoDuration.FindStringSubmatch(text); m != nil {
		text = strings.ToLower(m[1] + m[2])
	}
	var total float64
	for {
		m := agePart.FindStringSubmatch(text)
		if m == nil || m[2] == "M" || ageUnit(m[2]) == 0 { // M is often months
			return 0, false
		}
		n, _ := strconv.ParseFloat(m[1], 64)
		total += n * float64(ageUnit(m[2]))
		text = text[len(m[0]):]
		if text == "" {
			return time.Duration(total), total < math.MaxInt64
		}
	}
}

func ageUnit(name string) time.Duration {
	switch strings.ToLower(name) {
	case "ms":
		return time.Millisecond
	case "s", "sec", "secs", "second", "seconds":
		return time.Second
	case "m", "min", "mins", "minute", "minutes":
		return time.Minute
	case "h", "hr", "hrs", "hour", "hours":
		return time.Hour
	case "d", "day", "days":
		return 24 * time.Hour
	case "w", "week", "weeks":
		return 7 * 24 * time.Hour
	}
	return 0
}
