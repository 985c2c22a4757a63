package lag

import "time"

const (
	// steadyFall is how long a lag must have fallen with each commit to foretell its end. A lag also
	// falls between two bursts.
	steadyFall = 65 // seconds
	// longestForecast is the most that is foretold.
	longestForecast = 30 * 24 * time.Hour
)

// A fall is the latest run of commits of which none has raised the lag. The lag may have risen for a part of
// the time between the first two, so the pace of the fall counts from the second.
type fall struct {
	from, to          float32 // the lags at the second commit and at the last
	seconds, firstGap float32 // from the first commit to the last, and to the second
	steadyFrom        float32 // the lag with which the last steady fall before this one began
}

func (f *fall) add(lag, gap float32) {
	if lag <= f.to {
		if f.seconds == 0 {
			f.from, f.firstGap = lag, gap
		}
		f.to = lag
		f.seconds += gap
		return
	}
	if f.seconds >= steadyFall {
		f.steadyFrom = f.from
	}
	f.from, f.to, f.seconds = lag, lag, 0
}

// secondsLeft returns how long after the last commit the lag will be gone, or 0 if it does not fall for good.
func (t *troughs) secondsLeft() float32 {
	// A period's least lag is that at its end only if the period before had more.
	l := &t.looks[0]
	oldest, last := len(l.closed)-int(l.count), len(l.closed)-1
	fell := func(i int) bool {
		if i == oldest {
			return !l.oldestRose
		}
		return l.closed[i].least < l.closed[i-1].least
	}
	first, seconds := last, float32(0)
	for first > oldest && fell(first) && fell(first-1) {
		seconds += l.closed[first].seconds
		first--
	}
	if seconds >= periodSeconds()[0]/2 {
		least := l.closed[last].least
		return max(least/(l.closed[first].least-least)*seconds-l.open.seconds, 0)
	}
	f := t.fall
	relapsed := f.steadyFrom > 0 && f.from > f.steadyFrom
	if f.seconds >= steadyFall && f.to < f.from && !relapsed {
		return f.to / (f.from - f.to) * (f.seconds - f.firstGap)
	}
	return 0
}

// caughtUpAt returns when the last partition will have no lag, or zero if one has a backlog that does not shrink.
func (j *Judge) caughtUpAt() time.Time {
	var last time.Time
	for _, p := range j.partitions {
		if p.troughs == nil || !p.counts {
			continue
		}
		left := p.troughs.secondsLeft()
		isBehind := p.delay() > StillAfter || p.overdue(j.at)
		staysBehind := left == 0 && isBehind
		if staysBehind || left > float32(longestForecast.Seconds()) {
			return time.Time{}
		}
		if at := p.troughs.lastCommit.Add(time.Duration(left) * time.Second); at.After(last) {
			last = at
		}
	}
	if !last.After(j.at) {
		return time.Time{}
	}
	return last
}
