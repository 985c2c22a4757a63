package lag

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-io/muster/registry"
)

const (
	// A partition is hot if it gets hotShare times the records of those that are read in time.
	hotShare = 1.5
	// The records of partitions are compared over one to two times inflowSpan.
	inflowSpan = 3 * time.Minute
)

// inflow returns how many records the partition has got lately.
func (p *pace) inflow() int64 { return p.end - p.earlierEnds[0] }

// shiftInflows moves the start of all inflows at once, so that they stay comparable.
func (j *Judge) shiftInflows() {
	if j.at.Sub(j.inflowsShifted) < inflowSpan {
		return
	}
	j.inflowsShifted = j.at
	for _, p := range j.partitions {
		p.earlierEnds = [2]int64{p.earlierEnds[1], p.end}
	}
}

// slowest returns the worst partition, or nil if none has lag. If the troughs of some rise, it is one of those.
func (j *Judge) slowest(someRise bool) *Slowest {
	var worstID registry.Partition
	var worst *pace
	for id, p := range j.partitions {
		if p.troughs == nil || someRise != p.isFallingBehind(j.at) {
			continue
		}
		if worst == nil || cmp.Or(compareDelays(p, worst), registry.ComparePartitions(worstID, id)) > 0 {
			worstID, worst = id, p
		}
	}
	if worst == nil {
		return nil
	}
	return &Slowest{
		Topic:     worstID.Topic,
		Partition: worstID.Number,
		Member:    worst.member,
		Lag:       worst.end - worst.arrivals.offset,
		Cause:     j.causeOfDelay(worstID.Topic, worst),
	}
}

// compareDelays orders partitions by the age of their backlogs, and then by their size. Ages are known
// only roughly, and whole minutes keep the order from changing with each poll.
func compareDelays(a, b *pace) int {
	return cmp.Or(cmp.Compare(a.delay()/time.Minute, b.delay()/time.Minute), cmp.Compare(a.backlog, b.backlog))
}

// causeOfDelay compares the worst partition with those that are read in time.
func (j *Judge) causeOfDelay(topic string, worst *pace) string {
	var inTime []int64 // the inflows of such partitions of the topic
	var late int
	var othersLate, othersInTime, otherTopicsLate, otherTopicsInTime bool
	for id, p := range j.partitions {
		if !p.counts {
			continue
		}
		isLate := p == worst || p.stall != nil || p.delay() > worst.delay()/4
		busyInTime := !isLate && p.inflow() > 0
		ofOther := p.member != worst.member && p.member != ""
		if ofOther && isLate {
			othersLate = true
		}
		switch {
		case id.Topic != topic:
			otherTopicsLate = otherTopicsLate || isLate
			otherTopicsInTime = otherTopicsInTime || busyInTime
		case isLate:
			late++
		default:
			inTime = append(inTime, p.inflow())
			if ofOther && busyInTime {
				othersInTime = true
			}
		}
	}
	slices.Sort(inTime)
	mostInTime := len(inTime) >= max(late, 1) // the worst does not count while it is reserved, or its broker is silent
	switch {
	case mostInTime && float64(worst.inflow()) > hotShare*float64(inTime[len(inTime)/2]):
		return SlowPartition
	case othersInTime && !othersLate && worst.member != "":
		return SlowMember
	case otherTopicsInTime && !otherTopicsLate:
		return SlowTopic
	}
	return SlowGroup
}
