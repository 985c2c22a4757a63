package consume

import (
	"cmp"
	"time"
)

// A reader's time for a round is a fixed cost, such as that of one bulk insert, plus a cost for each record. Large rounds
// spread the fixed cost, and small rounds keep a handoff short. Only the times of a single record and of several
// records tell the two costs apart.

const (
	// roundTime is how long a reader without a fixed cost should need for a round. A handoff waits for two rounds
	// and lastRoundWait.
	roundTime = 150 * time.Millisecond
	// The records of a round may take fixedShare times as long as the reader's fixed cost.
	fixedShare = 4
	// maxGrowth limits the harm if a reader has only seemed to have no cost for each record.
	maxGrowth = 32
	// trialEvery is the number of rounds between two trials.
	trialEvery = 16
)

// A pace chooses the sizes of rounds. Now and then it makes a trial: with single records if the rounds have several,
// and otherwise with a pair. The zero value is ready for use.
type pace struct {
	state  paceState
	size   int           // of a round that is no trial; 0 until the first is known
	single time.Duration // the reader's time for a round of one record
	timed  time.Duration // the latest such time; single is the shorter of the latest two
	fitted int           // how many records the latest time of any round allows
	pair   time.Duration // the first of the two times that may belong to a pair
	last   time.Duration // the latest time of any round
	delay  time.Duration // the shorter of the latest two, so that one standstill of the reader causes no second
	rounds int           // until the next trial
}

type paceState int

const (
	starting    paceState = iota // the first round tells nothing, since the reader may connect to its database then
	triesSingle                  // rounds have one record, until such a round has been timed
	triesPair                    // the next round is a pair
	awaitsPair                   // the reader has taken the pair
	steady
)

// nextRound returns the size of the next round, and how long after the last take it should be written. A pair and the
// round after it come late, so that a slow reader never has more than two records ahead of it.
func (p *pace) nextRound() (records int, delay time.Duration) {
	switch p.state {
	case triesPair:
		return 2, p.delay
	case awaitsPair:
		return 1, p.delay
	case steady:
		return p.size, 0
	}
	return 1, 0
}

// observe takes the time between the takes of two rounds of these sizes. A reader with a buffer has spent that time on
// the first round, and a reader without one on the second. idled says that the time includes a wait for records.
func (p *pace) observe(first, second int, took time.Duration, idled bool) {
	took = max(took, time.Microsecond)
	least, most := min(first, second), max(first, second)
	// This many records fit into roundTime, whatever the reader's costs are.
	fits := min(int(time.Duration(least)*roundTime/took), maxRoundRecords)
	// A take that is noticed late lengthens one time and shortens the next, so no single time lets the rounds grow.
	safe := min(fits, p.fitted)
	p.fitted = fits
	switch {
	case p.state == starting:
		p.state = triesSingle
	case p.state == triesPair && (idled || second != 2), p.state == awaitsPair && idled:
		p.state = steady // too few records were at hand, so the trial is still due
	case idled:
	case p.state == triesPair:
		p.state, p.pair = awaitsPair, took
	case p.state == awaitsPair:
		p.state, p.rounds = steady, trialEvery
		p.fit(2, max(p.pair, took))
	case most == 1:
		p.observeSingle(took, safe)
	case p.state == steady:
		p.observeSeveral(least, most, took)
	}
	p.size = max(p.size, safe, 1)
	p.last = took
}

func (p *pace) observeSingle(took time.Duration, safe int) {
	p.single = min(took, cmp.Or(p.timed, took))
	p.timed = took
	p.delay = min(took, p.last)
	p.rounds--
	switch {
	case max(p.size, safe) > 1:
		p.state, p.rounds = steady, trialEvery
	case p.state == triesSingle || p.rounds <= 0:
		p.state, p.rounds = triesPair, 0
	}
}

func (p *pace) observeSeveral(least, most int, took time.Duration) {
	if 2*most > p.size { // otherwise the bytes or the records at hand limit the rounds
		p.rounds--
	}
	switch fitting := p.fitting(most, took); {
	case 2*fitting <= min(most, p.size): // the reader has slowed down, and its fixed cost may be the cause
		p.size, p.rounds = fitting, 0
	case least > 1 && 2*most <= 3*least:
		p.fit(least, max(took, p.last))
	}
	if p.rounds <= 0 {
		p.state = triesSingle
	}
}

// fit sets the size from the time of a round with several records.
func (p *pace) fit(records int, took time.Duration) {
	if took < p.single*3/4 { // the reader has become faster since the single record
		p.state = triesSingle
		return
	}
	p.size = min(p.fitting(records, took), maxGrowth*records, maxRoundRecords)
}

// fitting returns how many records a round may have, if a round of several records takes that long.
func (p *pace) fitting(records int, took time.Duration) int {
	each := max((took-p.single)/time.Duration(records-1), 1)
	fixed := max(p.single-each, 0)
	return int(min(max(roundTime, fixedShare*fixed)/each, maxRoundRecords))
}
