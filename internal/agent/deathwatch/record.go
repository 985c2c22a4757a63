package deathwatch

import (
	"errors"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

const (
	// recordPause lets the takeover go first: its claims would wait for the record's fsync.
	// It is shorter than a supervisor takes to start a member with the same id again.
	recordPause = 50 * time.Millisecond
	// recordTries outlasts an election in etcd.
	recordTries = 3
)

// record writes the deaths of sessions to the histories of their groups. It runs
// after the revocations, so a takeover neither waits for it nor depends on it.
func (s *Server) record(dead []Session, noticed time.Time) {
	byGroup := map[string][]string{}
	for _, a := range dead {
		at := s.o.Root.Locate(a.Key)
		byGroup[at.Group] = append(byGroup[at.Group], at.Member)
	}
	for group, members := range byGroup {
		err := s.recordGroup(s.o.Root.Group(group), members, noticed)
		for try := 1; try < recordTries && err != nil && !errors.Is(err, registry.ErrPermission) && s.ctx.Err() == nil; try++ {
			err = s.recordGroup(s.o.Root.Group(group), members, noticed) // it writes the same keys
		}
		if err != nil {
			s.log.Warn("a consumer's death is missing from its group's history", "group", group, "error", err)
		}
		if err != nil && !errors.Is(err, registry.ErrPermission) {
			return // the other groups would fail too, and Close waits for this
		}
	}
}

func (s *Server) recordGroup(group registry.GroupPaths, members []string, noticed time.Time) error {
	ctx, cancel := s.callContext()
	defer cancel()
	// An entry must not create a group that never owned anything, nor revive a deleted one.
	res, err := s.o.Store.Range(ctx, registry.RangeRequest{Key: group.History(), Prefix: true, KeysOnly: true, Limit: history.Kept})
	if err != nil || len(res.KVs) == 0 {
		return err
	}
	witness := res.KVs[len(res.KVs)-1] // the last to be pruned
	for part := range slices.Chunk(members, registry.MaxNested) {
		t := registry.Txn{If: []registry.Cond{registry.CreatedAt(witness.Key, witness.CreateRevision)}}
		for _, id := range part {
			// If the id is in use again, the entry would seem to be about its new holder.
			t.Then = append(t.Then, registry.Nested(registry.Txn{If: []registry.Cond{registry.Absent(group.ID(id))},
				Then: []registry.Op{history.Departure(group, id, history.DiedWatched, noticed)}}))
		}
		if _, err := s.o.Store.Txn(ctx, t); err != nil {
			return err
		}
	}
	if len(res.KVs)+len(members) > history.Kept {
		if err := history.Prune(ctx, s.o.Store, group, 0); err != nil {
			s.log.Debug("cannot prune the history; another member will", "error", err)
		}
	}
	return nil
}
