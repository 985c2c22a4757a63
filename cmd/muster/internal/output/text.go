package output

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
)

// ReadTime reads the time of a flag as exactly as timestamps have it, and tells the user how it has read it.
func ReadTime(c *cli.Command, flag, value string, now time.Time) (time.Time, error) {
	at, how, err := cmdline.ParseTime(value, now)
	if err != nil {
		return at, cmdline.WrongUse("%s: %w", flag, err)
	}
	at = at.UTC().Truncate(time.Millisecond)
	Notice(c, "%s %s is %s (%s)", flag, value, at.Format(time.RFC3339Nano), how)
	return at, nil
}

// When shows a time that may be unknown.
func When(t *time.Time) string {
	if t == nil {
		return "-"
	}
	return t.Format(time.RFC3339)
}

// Seconds shows a duration that may be unknown.
func Seconds(s *float64) string {
	if s == nil {
		return "-"
	}
	return strconv.FormatFloat(*s, 'f', 0, 64) + "s"
}

// YesNo shows b in a table.
func YesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// OrUnknown is like or, for a value that a broker may have failed to supply.
func OrUnknown[T any](v *T, unknown bool, none string) string {
	if unknown {
		return "unknown"
	}
	return Or(v, none)
}

// Age returns the time since at, in a short form.
func Age(at *time.Time, now time.Time) string {
	if at == nil {
		return "-"
	}
	d := max(now.Sub(*at), 0)
	switch {
	case d < time.Minute:
		return d.Truncate(100 * time.Millisecond).String()
	case d < time.Hour:
		return fmt.Sprintf("%dm%02ds", int(d.Minutes()), int(d.Seconds())%60)
	case d < 100*time.Hour:
		return fmt.Sprintf("%dh%02dm", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%dd", int(d.Hours())/24)
}

// ShownTroubles limits each kind of line above the tables of a consumer-protocol group, in which
// thousands of members may move at once.
const ShownTroubles = 10

// ShortTime is how tables show a time of any day.
const ShortTime = "2006-01-02T15:04:05.000Z07:00"

// Or shows a value that may be unknown.
func Or[T any](v *T, none string) string {
	if v == nil {
		return none
	}
	return fmt.Sprint(*v)
}

// Ints joins numbers with commas.
func Ints(list []int32) string {
	text := make([]string, len(list))
	for i, n := range list {
		text[i] = fmt.Sprint(n)
	}
	return strings.Join(text, ",")
}
