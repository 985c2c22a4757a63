package lag

import "time"

// A partition's lag rises with each burst and between any two commits, so only its troughs tell whether
// the partition is read fast enough. The commits are divided into periods, and the partition is falling
// behind if its least lag has risen from period to period. Periods of several lengths run side by side,
// because a period has a trough only if it is as long as the pause between two bursts.
const (
	lookBacks = 4
	// oldAfter is how long a record must have waited before a rising lag matters.
	oldAfter = time.Minute
	// A rise of less than leastRise records is chance, however few records are read.
	leastRise = 2
)

// periodSeconds returns the length of the periods of each look back, which has three of them.
func periodSeconds() [lookBacks]float32 { return [...]float32{60, 150, 300, 600} }

// A period ends with a commit, and knows only the lag that its commits have left. The numbers are small,
// because a Judge has twenty periods for each partition with lag.
type period struct{ least, most, consumed, seconds float32 }

// A lookBack has the latest periods of one length.
type lookBack struct {
	closed [4]period // the latest last; the first only shows where the other three began
	count  int8      // of closed
	// oldestRose reports that the first of closed had no less lag than the period before it, which is forgotten.
	oldestRose bool
	open       period // zero before its first commit
}

// troughs judges the commits of one partition, from the moment at which it had lag.
type troughs struct {
	looks      [lookBacks]lookBack
	lastCommit time.Time
	age        time.Duration // of the oldest record that the last commit has left unread
	fall       fall

	deciding int8      // the shortest look back that has seen the lag rise, and that decides when it has stopped
	since    time.Time // when the lag began to rise; zero unless the partition is falling behind
}

// A commitSeen is what a poll has found after a commit.
type commitSeen struct {
	at            time.Time
	lag, consumed int64
	age           time.Duration
	// blur is the time since the previous poll. The lag includes the records that have arrived since the commit.
	blur time.Duration
}

func newTroughs(now time.Time, lag int64) *troughs {
	t := &troughs{lastCommit: now, fall: fall{from: float32(lag), to: float32(lag)}}
	for i := range t.looks {
		t.looks[i].close(period{least: float32(lag), most: float32(lag)})
	}
	return t
}

// rising reports whether the partition is falling behind. t may be nil.
func (t *troughs) rising() bool { return t != nil && !t.since.IsZero() }

func (t *troughs) commit(c commitSeen) {
	gap := float32(c.at.Sub(t.lastCommit).Seconds())
	t.lastCommit = c.at
	t.age = c.age
	t.fall.add(float32(c.lag), gap)
	if t.rising() && t.looks[t.deciding].hasLevelled(float32(c.lag)) {
		t.looks = newTroughs(c.at, c.lag).looks // the longer looks back would raise the alarm again
		t.since = time.Time{}
		return
	}
	for i := lookBacks - 1; i >= 0; i-- {
		l := &t.looks[i]
		if !l.add(c, gap, periodSeconds()[i]) || !l.hasRisen(c.blur) {
			continue
		}
		risesSlowly := t.spans(i, c.age) && l.exceedsDrift()
		matters := l.isSteep() || risesSlowly
		switch {
		case t.rising():
			t.deciding = min(t.deciding, int8(i))
		case matters && c.age >= oldAfter:
			t.since = c.at.Add(-time.Duration(l.sum().seconds) * time.Second)
			t.deciding = int8(i)
		}
	}
}

// spans reports whether a look back is as long as the backlog is old, or the longest that there is yet.
// A group that stays far behind speeds up and slows down with its traffic, and a short look would follow that.
func (t *troughs) spans(i int, age time.Duration) bool {
	longest := i == lookBacks-1 || !t.looks[i+1].isFull()
	return longest || float32(age.Seconds()) <= 3*periodSeconds()[i]
}

// add takes in a commit that has come gap seconds after the last, and reports whether it has closed a period.
func (l *lookBack) add(c commitSeen, gap, length float32) bool {
	lag := float32(c.lag)
	if l.open == (period{}) {
		l.open.least = lag
	}
	l.open = period{min(l.open.least, lag), max(l.open.most, lag), l.open.consumed + float32(c.consumed), l.open.seconds + gap}
	// The first commit closes a period, which saves a minute if commits are a minute apart. After that, it is
	// the commit that is nearest to the period's length. The extra second makes room for a burst each minute.
	if l.count > 1 && l.open.seconds+gap/2 < length+1 {
		return false
	}
	l.close(l.open)
	return true
}

func (l *lookBack) close(p period) {
	l.oldestRose = l.isFull() && l.closed[1].least >= l.closed[0].least
	l.closed = [...]period{l.closed[1], l.closed[2], l.closed[3], p}
	l.count = min(l.count+1, int8(len(l.closed)))
	l.open = period{}
}

func (l *lookBack) isFull() bool { return int(l.count) == len(l.closed) }

// sum adds up the records and the seconds of the three periods.
func (l *lookBack) sum() (all period) {
	for _, p := range l.closed[1:] {
		all.consumed += p.consumed
		all.seconds += p.seconds
	}
	return all
}

// rises returns by how much the least lag has risen in the second and in the third period.
func (l *lookBack) rises() (second, third float32) {
	return l.closed[2].least - l.closed[1].least, l.closed[3].least - l.closed[2].least
}

// hasRisen reports whether the least lag has risen twice, by more than chance and the polls explain.
func (l *lookBack) hasRisen(blur time.Duration) bool {
	if !l.isFull() {
		return false
	}
	all := l.sum()
	second, third := l.rises()
	beyondChance := min(second, third) >= max(all.consumed/100, leastRise)
	beyondBlur := second+third > all.consumed/all.seconds*float32(blur.Seconds())
	return beyondChance && beyondBlur && l.peaksRise()
}

// peaksRise reports whether each period has added to the greatest lag. One large burst that spans the
// end of a period lifts two troughs, but the peaks after it fall.
func (l *lookBack) peaksRise() bool {
	share := max(l.closed[3].most-l.closed[0].most, 0) / 25
	for i := 1; i < len(l.closed); i++ {
		if l.closed[i].most-l.closed[i-1].most <= share {
			return false
		}
	}
	return true
}

// isSteep reports whether at most two thirds of the arriving records were read lately.
func (l *lookBack) isSteep() bool {
	_, third := l.rises()
	return third > l.sum().consumed/3/2
}

// exceedsDrift reports whether both rises are a hundredth of the backlog, or a twentieth of what a period reads.
func (l *lookBack) exceedsDrift() bool {
	return min(l.rises()) > min(l.closed[1].least/100, l.sum().consumed/3/20)
}

// hasLevelled reports whether a commit's lag is back at the trough of the last two periods. Either of them
// may have missed the moment before a burst.
func (l *lookBack) hasLevelled(lag float32) bool {
	before, last := l.closed[2], l.closed[3]
	return lag <= min(before.least, last.least)+(before.consumed+last.consumed)/300
}
