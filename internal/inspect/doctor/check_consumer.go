package doctor

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const (
	// heartbeatLimit is the longest heartbeat interval that a daemon allows by default. A
	// healthy member may need that long to learn of a new target.
	heartbeatLimit = 15 * time.Second

	// maxStuck limits the members of a group that each check suspects.
	maxStuck = 3
)

// checkProgress suspects what keeps a consumer-protocol group from its target.
func (c *checker) checkProgress(kv registry.KV, d groupapi.Classic) {
	if d.Problem != "" {
		c.suspect(CodeTargetNotStored, kv, d.Problem)
	}
	if kafkagroup.Rebalancing(d) {
		// Each member is a suspicion of its own, so that a large group that makes progress is no finding.
		c.checkAsked(kv, d)
		c.checkSilent(kv, d)
	}
}

// checkAsked suspects the members that were told to give partitions back or to join again.
func (c *checker) checkAsked(kv registry.KV, d groupapi.Classic) {
	asked := slices.DeleteFunc(slices.Clone(d.Members), func(m groupapi.ClassicMember) bool { return m.Since.IsZero() })
	slices.SortStableFunc(asked, func(a, b groupapi.ClassicMember) int { return a.Since.Compare(b.Since) })
	for _, m := range asked[:min(len(asked), maxStuck)] {
		task := "join again"
		if len(m.Revoking) > 0 {
			task = "revoke " + m.Revoking[0].String()
		}
		task = safetext.More(task, len(m.Revoking)-1)
		what := fmt.Sprintf("member %s was told at %s to %s", m.ID, m.Since.UTC().Format(time.RFC3339), task)
		if !m.Deadline.IsZero() {
			what += ", and has until " + m.Deadline.UTC().Format(time.RFC3339)
		}
		f := c.suspect(CodeRebalanceStuck, kv, what)
		f.Member, f.episode = &m.ID, m.Since.UnixNano()
	}
}

// checkSilent suspects the members that a partition waits for although they were told nothing.
func (c *checker) checkSilent(kv registry.KV, d groupapi.Classic) {
	a := kafkagroup.Assigned(d, nil)
	silent := slices.DeleteFunc(slices.Clone(d.Members), func(m groupapi.ClassicMember) bool { return !m.Since.IsZero() || !a.Delays(m) })
	slices.SortStableFunc(silent, func(a, b groupapi.ClassicMember) int { return cmp.Compare(a.Epoch, b.Epoch) })
	for _, m := range silent[:min(len(silent), maxStuck)] {
		f := c.suspect(CodeRebalanceStuck, kv, fmt.Sprintf("%s since %s: partitions wait for a heartbeat of member %s",
			d.State, d.Since.UTC().Format(time.RFC3339), m.ID))
		// Any heartbeat would have changed the member's epoch or partitions, or told it to revoke.
		state := fnv.New64a()
		fmt.Fprint(state, m.ID, m.Epoch, m.Assigned)
		f.Member, f.episode, f.early = &m.ID, int64(state.Sum64()), time.Since(d.Since) < heartbeatLimit
	}
}
