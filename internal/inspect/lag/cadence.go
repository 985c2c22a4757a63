package lag

import (
	"cmp"
	"time"
)

const (
	// assumedInterval is how seldom a member may commit until it has shown a shorter interval.
	// Consumers of Kafka 0.8 commit once a minute.
	assumedInterval = time.Minute
	// LongestPatience is how long a commit may take at that interval.
	LongestPatience = assumedInterval * 3 / 2
	// noMember stands for the clients that commit without membership.
	noMember = ""
)

// patience returns how long the partition may wait for its owner's commit.
func (p *pace) patience(c *cadence) time.Duration {
	return max(2*p.usual(), p.batchWait+cmp.Or(p.stated, c.patience(p.member)))
}

// FirstPatience returns how long the partition waits for the first commit that a Judge sees, before it stalls.
func (r *Partition) FirstPatience() time.Duration {
	return r.BatchWait + max(StallAfter, cmp.Or(statedPatience(r), LongestPatience))
}

// statedPatience returns how long the next commit may take by the settings of the partition's owner, or 0 if they are unknown.
func statedPatience(r *Partition) time.Duration {
	if r.Lock > 0 {
		return 2 * r.Lock // after one lock, another member gets its turn
	}
	return r.Interval * 3 / 2
}

// cadence knows how often each member commits, since the group's last move or reset. A member
// also commits when it gives up partitions, so earlier commits prove nothing.
type cadence struct {
	move    int64     // the revision of the last move
	resetAt time.Time // of the last reset
	// explained is the last time of a member or a reset, either of which may have changed offsets.
	explained time.Time
	commits   map[string][3]time.Time // the latest first, by member
	// laps has, for each member with batches, the latest commit of a partition that the member has committed again.
	laps map[string]time.Time
}

func (c *cadence) follow(now time.Time, s *Sample) {
	if s.MoveRevision != c.move || !s.ResetAt.Equal(c.resetAt) {
		c.move = s.MoveRevision
		c.resetAt = s.ResetAt
		c.commits = nil
		c.laps = nil
	}
	if s.HasMembers {
		c.explained = now
		delete(c.commits, noMember)
	}
	for _, at := range []time.Time{s.MovedAt, s.ResetAt} {
		if at.After(c.explained) {
			c.explained = at
		}
	}
}

func (c *cadence) commit(now time.Time, member string) {
	if c.commits == nil {
		c.commits = map[string][3]time.Time{}
	}
	if last := c.commits[member]; !last[0].Equal(now) {
		c.commits[member] = [3]time.Time{now, last[0], last[1]}
	}
}

// lap notes that a member with batches has returned to a partition that it last committed at that time.
func (c *cadence) lap(member string, previous time.Time) {
	if c.laps == nil {
		c.laps = map[string]time.Time{}
	}
	if previous.After(c.laps[member]) {
		c.laps[member] = previous
	}
}

// awaitsTurn reports whether the partition's owner is busy with batches of its other partitions, and has
// served none of them twice while this one has waited.
func (p *pace) awaitsTurn(r *Partition, c *cadence) bool {
	silence := p.seenAt.Sub(c.commits[p.member][0])
	isBusy := silence < p.batchWait+max(StallAfter, c.patience(p.member))
	passedOver := c.laps[p.member].After(p.since)
	return r.Batches && !r.Failing && isBusy && !passedOver
}

// patience returns how long the member's next commit may take. It needs two intervals of a
// member, whose first commit may be that of a rebalance.
func (c *cadence) patience(member string) time.Duration {
	last := c.commits[member]
	interval := last[0].Sub(last[1])
	switch {
	case !last[2].IsZero():
		interval = max(interval, last[1].Sub(last[2]))
	case member != noMember || last[1].IsZero():
		interval = assumedInterval
	}
	return min(interval*3/2, LongestPatience)
}

// hasJob reports whether clients without membership have committed twice.
func (c *cadence) hasJob() bool { return !c.commits[noMember][1].IsZero() }

// byJob reports whether the last commit came from a client without membership. A single commit
// may instead be the last of a member, or a reset, whose times are only roughly known.
func (c *cadence) byJob(lastCommit time.Time) bool {
	return c.hasJob() || lastCommit.After(c.explained.Add(assumedInterval))
}
