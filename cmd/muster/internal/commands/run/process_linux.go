package run

import (
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// firstRealTime is SIGRTMIN as programs see it. The C library keeps the two signals before it.
const firstRealTime = 34

// parseSignal takes what kill(1) takes: TERM, SIGTERM, 15 or RTMIN+3.
func parseSignal(text string) (unix.Signal, error) {
	name := strings.TrimPrefix(strings.ToUpper(text), "SIG")
	if sig := unix.SignalNum("SIG" + name); sig != 0 {
		return sig, nil
	}
	if name == "RTMIN" {
		return firstRealTime, nil
	}
	digits, realTime := strings.CutPrefix(name, "RTMIN+")
	n, err := strconv.ParseUint(digits, 10, 8)
	if realTime {
		n += firstRealTime
	}
	if err != nil || n == 0 {
		return 0, fmt.Errorf("unknown signal %.40q: want a name such as TERM, INT or USR1, or a number", text)
	}
	return unix.Signal(n), nil
}
