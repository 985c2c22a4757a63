package lag

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/registry"
)

const (
	// betweenOwners is how long a stall outlasts its owner. By then the group is reported for having no members.
	betweenOwners = 30 * time.Second
	// returnWithin is how long the Judge waits for the next owner of a partition that was never committed,
	// and for a job's next commit.
	returnWithin = 10 * time.Minute
	// AbandonedAfter is how long a group without members may count as waiting for them.
	AbandonedAfter = 24 * time.Hour
)

// waitedLately reports whether the partition waits for a commit, or has done so under its last owner just now.
func (p *pace) waitedLately(now time.Time) bool {
	return p.waiting || now.Sub(p.idleSince) < betweenOwners
}

// forgetMissing drops the partitions that the latest sample lacks. One without an offset is missing
// between two members, so it stays for a while, or a crash before the first commit would never add up.
func (j *Judge) forgetMissing(s *Sample) {
	if s.Incomplete {
		return
	}
	maps.DeleteFunc(j.partitions, func(_ registry.Partition, p *pace) bool {
		if p.seenAt.Equal(j.at) {
			return false
		}
		p.setWaiting(j.at, false)
		p.vacated = true
		keep := returnWithin
		if p.stall != nil {
			keep = AbandonedAfter
		}
		mayReturn := p.uncommitted && p.waited > 0 && !s.Accounted
		return !mayReturn || j.at.Sub(p.seenAt) > keep
	})
}

// dropIdleTopics follows the commit of a job. A job has no subscription, so a topic that it
// has long ceased to commit counts as one that it no longer reads.
func (j *Judge) dropIdleTopics() {
	read := map[string]bool{}
	for id, p := range j.partitions {
		if j.at.Sub(p.movedAt) <= LongestPatience {
			read[id.Topic] = true
		}
	}
	for id, p := range j.partitions {
		if !read[id.Topic] && p.overdue(j.at) {
			p.unread = true
			p.dropped = true
		}
	}
}

func (j *Judge) findSilence(s *Sample) (found Silence) {
	jobRuns := j.cadence.hasJob() && j.at.Sub(j.lastCommit) <= returnWithin
	for id, p := range j.partitions {
		switch {
		case p.dropped && jobRuns:
			found.Doubt = max(found.Doubt, DroppedTopic)
		case p.unread:
		case p.expired && s.HasMembers:
			found.Doubt = max(found.Doubt, Expired)
		case p.vacated && p.stall == nil:
			found.Doubt = max(found.Doubt, LeftEarly)
		case p.vacated:
			found.Deserted = append(found.Deserted, *p.stall)
		case jobRuns && p.overdue(j.lastCommit):
			found.Overdue = append(found.Overdue, id)
		}
		if p.stall != nil && !p.unread && p.waitedLately(j.at) {
			found.Stalls = append(found.Stalls, *p.stall)
		}
	}
	slices.SortFunc(found.Stalls, compareStalls)
	slices.SortFunc(found.Deserted, compareStalls)
	slices.SortFunc(found.Overdue, registry.ComparePartitions)
	return found
}

func compareStalls(a, b Stall) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}

// stillBehind returns the stalls that a sample does not contradict. It may be newer than they are.
func stillBehind(stalls []Stall, s *Sample) (list []Stall) {
	if len(stalls) == 0 {
		return nil
	}
	behind := map[registry.TopicPartition]bool{}
	for i := range s.Partitions {
		if r := &s.Partitions[i]; r.hasLag() && !r.Unsubscribed && !r.Paused {
			behind[r.ID.TopicPartition()] = true
		}
	}
	for _, stall := range stalls {
		if stall.NeverCommitted || behind[registry.TopicPartition{Topic: stall.Topic, Number: stall.Partition}] {
			list = append(list, stall)
		}
	}
	return list
}

// GivenUp reports whether the group's last members, or its job, have ceased to read a partition's topic.
func (j *Judge) GivenUp(id registry.Partition) bool {
	p := j.partitions[id]
	return p != nil && p.unread
}

// AddUnmoved adds the partitions that have had lag and no commit for a while. Their records may be deleted.
func (j *Judge) AddUnmoved(set map[registry.Partition]bool) {
	for id, p := range j.partitions {
		oldBacklog := p.counts && j.at.Sub(p.backlogAt) >= StillAfter
		if p.expired || p.paused || p.waited >= StillAfter || oldBacklog {
			set[id] = true
		}
	}
}
