package groups

import (
	"cmp"
	"maps"
	"slices"

	"github.com/muster-io/muster/registry"
)

// silence is what is known of a group's partitions that get no commits, whether or not they
// have an owner now. Its lists are sorted.
type silence struct {
	stalls   []Stall              // also those whose owner has just left
	deserted []Stall              // that were never committed, and whose members have all left
	overdue  []registry.Partition // that nobody commits in a group without members
	doubt    doubt
}

// A doubt is a reason why a group may or may not be well.
type doubt int

const (
	noDoubt doubt = iota
	doubtNeverCommitted
	doubtNoCommitYet
	doubtLeftEarly
	doubtDroppedTopic
	doubtExpired
	doubtCollapsed
	doubtIgnored
)

// forget drops the partitions that the latest step has not seen. One without an offset has no row
// between two members, so it stays for a while, or a crash before the first commit would never add up.
func (g *progress) forget(f *Facts) {
	if f.Description.TopicError != nil {
		return
	}
	maps.DeleteFunc(g.partitions, func(_ registry.Partition, p *pace) bool {
		if p.seenAt.Equal(g.at) {
			return false
		}
		p.setWaiting(g.at, false)
		p.vacated = true
		keep := disturbedWindow
		if p.stall != nil {
			keep = abandonedAfter
		}
		return !p.uncommitted || p.waited == 0 || f.State == StateStable || f.restless != "" || g.at.Sub(p.seenAt) > keep
	})
}

// dropIdleTopics follows the commit of a job. A job has no subscription, so a topic that it
// has long ceased to commit counts as one that it no longer reads.
func (g *progress) dropIdleTopics() {
	read := map[string]bool{}
	for partition, p := range g.partitions {
		if g.at.Sub(p.movedAt) <= longestPatience {
			read[partition.Topic] = true
		}
	}
	for partition, p := range g.partitions {
		if !read[partition.Topic] && p.overdue(g.at) {
			p.unread, p.dropped = true, true
		}
	}
}

func (g *progress) findSilence(f *Facts) (s silence) {
	jobRuns := g.cadence.hasJob() && g.at.Sub(g.lastCommit) <= disturbedWindow
	for partition, p := range g.partitions {
		switch {
		case p.dropped && jobRuns:
			s.doubt = max(s.doubt, doubtDroppedTopic)
		case p.unread:
		case p.expired && f.Members > 0:
			s.doubt = max(s.doubt, doubtExpired)
		case p.vacated && p.stall == nil:
			s.doubt = max(s.doubt, doubtLeftEarly)
		case p.vacated:
			s.deserted = append(s.deserted, *p.stall)
		case jobRuns && p.overdue(g.lastCommit):
			s.overdue = append(s.overdue, partition)
		}
		if p.stall != nil && !p.unread && p.waitedLately(g.at) {
			s.stalls = append(s.stalls, *p.stall)
		}
	}
	for _, list := range [][]Stall{s.stalls, s.deserted} {
		slices.SortFunc(list, func(a, b Stall) int {
			return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
		})
	}
	slices.SortFunc(s.overdue, registry.ComparePartitions)
	return s
}

// stillBehind returns the stalls that a description does not contradict. It may be newer than they are.
func stillBehind(stalls []Stall, d *Description) (list []Stall) {
	if len(stalls) == 0 {
		return nil
	}
	behind := map[PartitionName]bool{}
	for i := range d.Partitions {
		if r := &d.Partitions[i]; r.Lag != nil && *r.Lag > 0 && !r.Unsubscribed && r.Standing != StandingPaused {
			behind[PartitionName{Topic: r.Topic, Partition: r.Partition}] = true
		}
	}
	for _, s := range stalls {
		if s.NeverCommitted || behind[PartitionName{Topic: s.Topic, Partition: s.Partition}] {
			list = append(list, s)
		}
	}
	return list
}

// addUnmoved adds the partitions that have had lag and no commit for a while. Their records may be deleted.
func (g *progress) addUnmoved(set map[registry.Partition]bool) {
	for partition, p := range g.partitions {
		oldBacklog := p.counts && g.at.Sub(p.backlogAt) >= stillAfter
		if p.expired || p.paused || p.waited >= stillAfter || oldBacklog {
			set[partition] = true
		}
	}
}
