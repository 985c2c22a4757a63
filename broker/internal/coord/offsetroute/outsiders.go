package offsetroute

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// This file has the rules for clients that commit and fetch without membership; see package authority.

// maxOutsiders bounds the pairs of connection and group that a daemon follows. The tools see no others.
const maxOutsiders = 50_000

type outsider struct {
	group     string
	connected time.Time
}

// outsiders has the open connections that have committed without membership.
type outsiders struct {
	mu    sync.Mutex
	known map[outsider]*outsiderState
}

type outsiderState struct {
	*keys.Committer
	total int64 // of the offsets in its last commit
}

func totalOf(commits []api.OffsetCommit) (total int64) {
	for i := range commits {
		total += commits[i].Offset
	}
	return total
}

// continues reports whether a connection goes on from its last commit, as a reader does and a reset does not.
func (all *outsiders) continues(group string, commits []api.OffsetCommit) bool {
	s := offsetstore.SenderOf(commits)
	all.mu.Lock()
	defer all.mu.Unlock()
	if s == nil {
		return false
	}
	last := all.known[outsider{group, s.Connected}]
	return last != nil && totalOf(commits) >= last.total
}

// isOutsider reports whether a commit of version 1 or later is neither a member's nor that of Muster's own code.
func isOutsider(req *api.OffsetCommitRequest) bool {
	return req.Member == "" && !req.Joined && req.Caller == api.CallerKafkaClient && req.Group != ""
}

// noteOutsider follows a commit. ctx ends with its connection.
func (r *Router) noteOutsider(ctx context.Context, group string, commits []api.OffsetCommit, reads bool) {
	if ctx.Err() != nil { // a store may still have the commits
		return
	}
	s, all := offsetstore.SenderOf(commits), &r.outsiders
	if s == nil || !slices.ContainsFunc(commits, func(c api.OffsetCommit) bool { return c.Err == nil }) {
		return
	}
	all.mu.Lock()
	c := all.known[outsider{group, s.Connected}]
	if c == nil && len(all.known) < maxOutsiders {
		id, added := outsider{strings.Clone(group), s.Connected}, &outsiderState{Committer: keys.NewCommitter(r.opts.Store, r.opts.Root, group, s.Client)}
		c, all.known[id] = added, added
		context.AfterFunc(ctx, func() {
			added.Close()
			all.mu.Lock()
			defer all.mu.Unlock()
			delete(all.known, id)
		})
	}
	if c != nil {
		c.total = totalOf(commits)
	}
	all.mu.Unlock()
	if c != nil && reads && c.Due() && !r.showsMembers(ctx, r.opts.Root.Group(group)) {
		c.Committed(ctx, false)
	}
}

// admit sets the conditions under which Muster has the group. It runs on the connection's reader, so
// that commits keep their order.
func (d *dualCommit) admit() (err error) {
	r := d.r
	if d.here, err = r.opts.Gate.Check(d.group, authority.Commit); err == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), registration.CallTimeout)
	defer cancel()
	if known, err := r.opts.Roster.Keys(ctx, false); err == nil && len(known.WithPrefix(r.opts.Root.Group(d.group).Owners())) > 0 {
		return nil // a return waits for the owners' last commits
	}
	d.here, err = r.opts.Gate.Admit(ctx, d.group)
	if errors.Is(err, cutover.ErrWaits) {
		return fmt.Errorf("%w: %w", kerr.CoordinatorLoadInProgress, err)
	} else if err != nil {
		return fmt.Errorf("%w: %w", kerr.UnknownMemberID, err) // as Kafka refuses a reset beside members
	}
	return nil
}

// isReset reports whether the commit of an outsider is the reset of an admin client, and no reader's.
func (r *Router) isReset(req *api.OffsetCommitRequest) bool {
	return req.Inspects && !r.outsiders.continues(req.Group, req.Commits)
}

// noteReset clears the marks of lost logs after a reset. Call it before noteOutsider.
func (r *Router) noteReset(ctx context.Context, req *api.OffsetCommitRequest) {
	if ctx.Err() != nil || !r.isReset(req) { // after ctx has ended, a store may still have the commits
		return
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	stored := map[registry.Partition]bool{}
	for _, c := range req.Commits {
		stored[partitionOf(c)] = c.Err == nil
	}
	if err := keys.ClearLostLogs(ctx, r.opts.Store, r.opts.Root, req.Group, func(p registry.Partition) bool { return stored[p] }); err != nil {
		r.opts.Logger.Warn("a group that was reset may still be reported for a lost log", "group", req.Group, "error", err)
	}
}

// admitReset refuses the reset of an admin client while a reader is at work. Commits to the topic
// go on while the registry is away.
func (r *Router) admitReset(req *api.OffsetCommitRequest) error {
	if !r.isReset(req) {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), registration.CallTimeout)
	defer cancel()
	f, _ := keys.ReadAuthority(ctx, r.opts.Store, r.opts.Root, req.Group, 0)
	op := authority.Reset
	if len(f.Members) > 0 && r.isZooKeeperMember(ctx, req.Group, f.Members[0]) {
		op = authority.Rewind // RefuseReset takes the commit for that member's, but none of those describes groups
	}
	if _, objection := f.Decide(op, authority.ByCutover, authority.ByProtocol); objection != nil { // admit and the coordinator check these
		return fmt.Errorf("%w: %w", kerr.UnknownMemberID, objection)
	}
	return nil
}

// permitDeletion leaves the members to the coordinator, which knows their topics.
func (r *Router) permitDeletion(ctx context.Context, caller api.Caller, group string) ([]registry.Cond, error) {
	if local, _ := r.opts.Topic.IsLocal(group); !local || caller == api.CallerTool || registry.ValidateGroupName(group) != nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*registration.CallTimeout)
	defer cancel()
	f, err := keys.ReadAuthority(ctx, r.opts.Store, r.opts.Root, group, authority.DeleteByRequest)
	if err != nil {
		return nil, keysError(err)
	}
	conds, objection := f.Decide(authority.DeleteByRequest)
	if objection != nil {
		r.opts.Logger.Warn("deletion refused", "group", group, "error", objection)
		return nil, fmt.Errorf("%w: %w", kerr.NonEmptyGroup, objection)
	}
	return conds, nil
}

// fillFromOld gives list, at the indexes, the offsets of the old ZooKeeper, if that has the group. "None"
// would make a reader start elsewhere. It returns the indexes that still have none.
func (r *Router) fillFromOld(ctx context.Context, group string, list []api.OffsetFetch, at []int) ([]int, error) {
	if len(at) == 0 || !r.opts.Gate.Side(group).OffsetsThere() {
		return at, nil
	}
	path, err := oldzk.GroupPath(group)
	if err != nil {
		return at, nil
	}
	err = r.opts.ReadOld(ctx, func(old oldzk.Reader) error {
		return oldzk.Each(len(at), func(i int) error {
			f := &list[at[i]]
			if registry.ValidateTopicName(f.Topic) != nil {
				return nil
			}
			n, err := oldzk.Read(old, fmt.Sprintf("%s/offsets/%s/%d", path, f.Topic, f.Partition))
			if text, _ := oldzk.Deserialize(n.Value); !oldzk.IsUnset(text) {
				f.Offset, err = registry.ParseOffset(registry.KV{Key: n.Path, Value: text})
			}
			return err
		})
	})
	return slices.DeleteFunc(slices.Clone(at), func(i int) bool { return list[i].Offset != offsets.None }), err
}
