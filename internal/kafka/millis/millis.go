// Package millis reads the times that clients have written, in Unix milliseconds.
package millis

import (
	"strconv"
	"time"
)

// last is the start of the year 9999. JSON has no later years, and one such time would fail the
// encoding of a whole list.
const last = 253_370_764_800_000

// Time returns nil for a time before 1970 or after 9998.
func Time(ms int64) *time.Time {
	if ms < 0 || ms >= last {
		return nil
	}
	return new(time.UnixMilli(ms))
}

// Parse is like Time for a decimal number. It returns nil for any other text.
func Parse(text string) *time.Time {
	ms, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return nil
	}
	return Time(ms)
}
