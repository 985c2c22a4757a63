package proxymember

import (
	"cmp"
	"maps"
	"slices"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// A step is what the driver does next.
type step int

const (
	stepWait      step = iota // for a change
	stepDone                  // the group has no stand-ins, and needs none
	stepAgain                 // begin another round
	stepMix                   // mix the group, or refuse those who wait
	stepUnmix                 // end the mixed state at the coordinator
	stepEvict                 // remove the Kafka clients
	stepReclaim               // have the group claim its name again
	stepSteer                 // give the group its shares
	stepAlign                 // bring the offsets of handovers to both stores
	stepWrite                 // commit the changes, with a write of the mixed key
	stepDismantle             // commit the change, with the deletion of the mixed key
	stepClose                 // the same, once the topic has the offsets of unowned partitions
	stepTidy                  // commit the changes alone
)

// next returns the next step, and the changes of the registry that belong to it.
func (s *state) next() (step, []registry.Txn) {
	l, closed, exists := s.lineup, s.protocol.Key != "", s.mixed.Key != ""
	wanted := s.wanted()
	switch {
	case len(s.answered) > 0:
		return stepTidy, s.dropRequests()
	case l.Mixed && !l.Settled: // the end of the write starts a round
		return stepWait, nil
	case !l.Mixed && l.Occupied && !closed:
		return stepReclaim, nil
	case !l.Mixed && l.Occupied && len(s.waiting) > 0:
		return stepMix, nil
	// The protocol key protects the Kafka clients again, or there are none.
	case closed && !(l.Mixed && l.Occupied && wanted), !l.Occupied && len(s.owned())+len(s.strays()) == 0:
		return s.end()
	case !exists && !s.dual && l.Occupied && (wanted || len(s.held) == 0): // they joined while the phase changed
		return stepEvict, nil
	// An earlier transaction with an unknown outcome, perhaps of another daemon, must not apply later.
	case !exists || s.fence != s.mixed.ModRevision || s.outdated:
		return stepWrite, []registry.Txn{{If: []registry.Cond{s.samePhase()}}}
	}
	if changes := s.register(); len(changes) > 0 {
		return stepWrite, changes
	}
	switch {
	case s.due == nil:
		return stepSteer, nil
	case s.flushed == nil:
		return stepAlign, nil
	}
	switch changes := slices.Concat(s.release(), s.unregister(), s.claim()); {
	case len(changes) > 0:
		return stepWrite, changes
	case closed:
		return stepWrite, s.open()
	case !wanted && s.foreignOwners == 0 && l.Occupied && s.allReady():
		return stepClose, s.dismantle(true)
	case s.progress:
		return stepAgain, nil
	}
	return stepWait, nil
}

// wanted reports whether any member besides the stand-ins is registered, or waits to be.
func (s *state) wanted() bool { return s.foreignIDs+len(s.waiting) > 0 }

func (s *state) end() (step, []registry.Txn) {
	switch {
	case s.mixed.Key != "":
		return stepDismantle, s.dismantle(false)
	case s.lineup.Mixed:
		return stepUnmix, nil
	case len(s.waiting) > 0: // Kafka clients may come first
		return stepWait, nil
	}
	return stepDone, nil
}

// allReady reports whether the topic has the offsets of all that is due to the Kafka clients.
func (s *state) allReady() bool {
	return !slices.ContainsFunc(sorted(s.due), func(p registry.Partition) bool { return !s.ready(p) })
}

// divide sets s.due, and returns it for the group.
func (s *state) divide() map[assignor.Partition]group.Share {
	s.due = map[registry.Partition]string{}
	closed := s.protocol.Key != ""
	if len(s.lineup.Members) > 0 && !closed {
		// A stand-in lists no strategy, so all members agree on range-numeric, which cannot fail.
		a, err := rebalance.Assign(s.snapshot)
		for id := range s.lineup.Members {
			if err == nil && s.isOwn(s.ids[id]) {
				for p := range a.Of(id) {
					s.due[p] = id
				}
			}
		}
	}
	if s.foreignIDs == 0 { // nobody else computes the shares, so nothing has to move
		maps.Copy(s.due, s.held)
	}
	shares := map[assignor.Partition]group.Share{}
	for _, partitions := range []map[registry.Partition]string{s.due, s.held} {
		for p := range partitions {
			o, owned := s.owners[p]
			shares[assignor.Partition{Topic: s.topic(p.Topic).id, Number: p.Number}] = group.Share{
				StandIn: s.due[p], Ready: o.standIn == s.due[p] && s.ready(p), Foreign: owned && o.standIn == ""}
		}
	}
	return shares
}

// givenBack reports whether the stand-in that owns p is to release it.
func (s *state) givenBack(p registry.Partition) bool {
	return s.held[p] == "" && s.due[p] != s.owners[p].standIn
}

// handovers returns the partitions that stand-ins have just claimed, or are about to release.
func (s *state) handovers() (list []offsetstore.Handover) {
	for _, p := range s.owned() {
		if !s.outlived(p) && (!s.ready(p) || s.givenBack(p)) {
			t := s.topic(p.Topic)
			_, shared := slices.BinarySearch(s.shared, p.Topic)
			list = append(list, offsetstore.Handover{Partition: p, TopicID: t.id, TopicCreated: t.created, Mirrored: t.Kafka, Token: s.owners[p].token,
				InUse: s.held[p] != "", Shared: shared && !t.NoLog})
		}
	}
	return list
}

// unowned returns the partitions that have an offset among kvs, but no owner.
func (s *state) unowned(kvs []registry.KV) (list []offsetstore.Handover) {
	for _, kv := range kvs {
		p, badKey := s.paths.ParsePartition(kv.Key)
		_, badValue := registry.ParseOffset(kv)
		if badKey != nil || badValue != nil || s.owners[p].token != 0 {
			continue
		}
		if t := s.topic(p.Topic); t != nil && !t.NoLog && int(p.Number) < len(t.Partitions) && p == t.Partition(p.Topic, p.Number) {
			list = append(list, offsetstore.Handover{Partition: p, TopicID: t.id, TopicCreated: t.created, Mirrored: t.Kafka})
		}
	}
	return list
}

// noteAligned takes the results of stepAlign. A partition that has failed holds up no other.
func (s *state) noteAligned(list []offsetstore.Handover, errs []error) (first error) {
	s.flushed = map[registry.Partition]bool{}
	for i, h := range list {
		if errs[i] == nil {
			s.aligned[h.Partition], s.flushed[h.Partition], s.progress = h.Token, true, true
		}
		first = cmp.Or(first, errs[i])
	}
	return first
}
