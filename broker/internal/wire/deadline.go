package wire

import "time"

// deadlineSlack is the part of a time limit by which it may end early.
const deadlineSlack = 100

// deadline remembers when a socket's deadline was set. Moving it for each request of a busy connection
// is costly, and changes next to nothing.
type deadline struct {
	set  time.Time
	wait time.Duration
}

// renew returns the time after wait, unless the present deadline is close enough to that.
func (d *deadline) renew(wait time.Duration) (_ time.Time, moved bool) {
	if wait == d.wait && time.Since(d.set) < wait/deadlineSlack {
		return time.Time{}, false
	}
	d.set, d.wait = time.Now(), wait
	return d.set.Add(wait), true
}
