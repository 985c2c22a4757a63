package offsetroute

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/registry"
)

// CommitToRegistry implements api.Offsets. The registry write is conditional on the
// cached mode, so that a stale daemon cannot leave a commit in a store that nobody
// reads. If the mode has changed, the commit starts again.
func (r *Router) CommitToRegistry(group string, commits []api.OffsetCommit) func(context.Context) {
	d := &dualCommit{r: r, group: group, v0: true, commits: commits}
	if err := d.admit(); err != nil {
		d.fail(err)
		return func(context.Context) {}
	}
	var topic func(context.Context) error
	known, settled := r.modes.settled(group)
	if settled {
		topic = d.startV0(known)
	}
	return func(ctx context.Context) {
		if settled {
			d.waitV0(ctx, topic)
		} else {
			d.waitV0(ctx, d.startV0(r.modes.cached(group)))
		}
		r.noteOutsider(ctx, group, commits, true)
	}
}

// Commit implements api.Offsets. A client with fences writes to both stores itself, and the
// offsets of a transaction reach the registry through CopyCommitted.
func (r *Router) Commit(req *api.OffsetCommitRequest) func(context.Context) error {
	if req.Fenced || req.Transaction != nil || req.Echo && req.Caller != api.CallerTool {
		return r.commitToTopic(req)
	}
	d := &dualCommit{r: r, group: req.Group, resets: offsetstore.IsReset(req), commits: req.Commits}
	if isOutsider(req) {
		if err := cmp.Or(r.admitReset(req), d.admit()); err != nil {
			return func(context.Context) error { return err }
		}
	}
	known, settled := r.modes.settled(req.Group)
	pending := r.opts.Topic.Commit(req, d.onAccepted(req, known))
	atOnce := settled || req.Sole
	if atOnce {
		d.startUnchecked(req, known)
	}
	return func(ctx context.Context) error {
		if !atOnce { // earlier requests of the connection have finished by now
			d.startUnchecked(req, r.modes.cached(req.Group))
		}
		by, err := r.awaitTopic(ctx, req, pending)
		if err != nil {
			r.writer.hurry() // no transaction of the topic may follow
			return err
		}
		err = d.followTopic(ctx, req, by)
		if err == nil && isOutsider(req) {
			r.noteReset(ctx, req)
			r.noteOutsider(ctx, req.Group, req.Commits, !req.Inspects)
		}
		return err
	}
}

// followTopic does in the registry what the group's mode requires for a commit that the topic has.
func (d *dualCommit) followTopic(ctx context.Context, req *api.OffsetCommitRequest, by offsetstore.Committer) error {
	// Check the mode after the topic has the commit. A migration refreshes this cache and
	// then reads the topic, so either the new mode is cached or the migration sees the
	// commit.
	known, err := d.r.modes.recent(ctx, req.Group, by.IsMember)
	if err != nil {
		return fmt.Errorf("%w: %w", kerr.RequestTimedOut, err)
	}
	to, err := d.awaitRegistry(ctx, req, by, known)
	switch {
	case err != nil:
		return err
	case to.Copy:
		return d.r.copyToKeys(ctx, req.Group, req.Commits, ownerKindOf(by.IsMember))
	case to.OldKey:
		return d.r.replaceKeys(ctx, req.Group, replacer{req.Version, d.resets}, req.Commits, d.here...)
	case to.Registry:
		d.r.dual.observe(req.Group, req.Commits, d.put, nil)
		d.merge(d.put)
	}
	return nil
}

// awaitRegistry waits for the registry's part, and starts it again after a conflict or a change of
// the mode. It returns the stores of the last mode.
func (d *dualCommit) awaitRegistry(ctx context.Context, req *api.OffsetCommitRequest, by offsetstore.Committer, known mode) (position.Stores, error) {
	to := known.storesOf(req, by, false)
	for to.Registry {
		if d.put == nil || d.known != known {
			d.startRegistry(putTerms{known: known})
		}
		d.wait(ctx)
		switch {
		case ctx.Err() != nil:
			return to, context.Cause(ctx) // the writer still has the commits
		case d.failedWith(errConflict):
		case d.failedWith(errModeChanged):
			known = d.r.modes.cached(req.Group)
			to = known.storesOf(req, by, true)
		default:
			return to, nil
		}
		d.put = nil
	}
	return to, nil
}

// needsCheck reports whether membership or ownership matters, so that the topic must accept a
// commit before the registry gets it.
func needsCheck(req *api.OffsetCommitRequest, known mode) bool {
	return req.Member != "" || req.Joined || known.protocol != 0
}

// startUnchecked starts the registry's part, if there is one and it need not wait for the topic.
func (d *dualCommit) startUnchecked(req *api.OffsetCommitRequest, known mode) {
	if !needsCheck(req, known) && known.stores(writerOf(req, offsetstore.Committer{}, known)).Registry {
		d.startRegistry(putTerms{known: known, piggyback: d.r.opts.Topic.WritesEtcd(d.group)})
	}
}

// onAccepted returns what starts the registry's part of the other commits, or nil. A pipelined commit
// waits until the topic has it, because the one before may have to start again.
func (d *dualCommit) onAccepted(req *api.OffsetCommitRequest, known mode) offsetstore.Accepted {
	if !req.Sole || !needsCheck(req, known) || !known.stores(position.ByMember).Registry {
		return nil
	}
	return func(by offsetstore.Committer, lead *registry.Cond) {
		if known.storesOf(req, by, false).Registry {
			d.startRegistry(putTerms{known: known, lead: lead, piggyback: lead != nil})
		}
	}
}

// storesOf returns where a commit goes that the topic has stored. A Kafka member's partitions may
// have gone to a member in the registry since then, unless the protocol key has stayed.
func (m mode) storesOf(req *api.OffsetCommitRequest, by offsetstore.Committer, modeChanged bool) position.Stores {
	f := m.facts()
	f.Mixed = f.Mixed || by.IsMember && m.phase == registry.StorageDual && (m.protocol == 0 || modeChanged)
	return position.Route(writerOf(req, by, m), f)
}

// writerOf classifies the sender of a commit of version 1 or later.
func writerOf(req *api.OffsetCommitRequest, by offsetstore.Committer, known mode) position.Writer {
	switch {
	case by.IsMember || by.Registered:
		return position.ByMember
	case req.Echo:
		return position.ByTool
	// Muster's programs choose their stores. Without the mark, they leave dual commit to the daemon.
	case (req.Caller == api.CallerTool || req.Caller == api.CallerConsumer) && !known.stores(position.ByMember).Registry && known.standIns == 0:
		return position.ByTool
	}
	return position.ByOutsider
}

// commitToTopic starts a commit to the topic on this daemon, and to no other store.
func (r *Router) commitToTopic(req *api.OffsetCommitRequest) func(context.Context) error {
	pending := r.opts.Topic.Commit(req, nil)
	return func(ctx context.Context) error {
		_, err := r.awaitTopic(ctx, req, pending)
		return err
	}
}

// awaitTopic waits for the topic's part of a commit.
func (r *Router) awaitTopic(ctx context.Context, req *api.OffsetCommitRequest, pending offsetstore.Pending) (offsetstore.Committer, error) {
	by, err := pending.Wait(ctx)
	if err == nil && by.Registered && req.Transaction == nil {
		r.ignoreLostPartitions(ctx, req)
	}
	return by, err
}

// dualCommit is a commit that may go to both stores.
type dualCommit struct {
	r       *Router
	group   string
	v0      bool
	resets  bool               // see offsetstore.IsReset
	commits []api.OffsetCommit // answered in place
	here    []registry.Cond    // see admit; there is at most one

	known mode
	put   []api.OffsetCommit // the registry's part; nil if there is none
	topic []api.OffsetCommit // the topic's part
	wait  func(context.Context) (newKeys bool)

	superseded bool // supersedeBefore has dealt with the keys that the commit creates
}

// startRegistry starts the write to the registry.
func (d *dualCommit) startRegistry(terms putTerms) {
	d.known, d.put = terms.known, append([]api.OffsetCommit{}, d.commits...)
	terms.resets = d.resets
	d.wait = d.r.putToRegistry(d.group, terms, d.put)
}

// failedWith reports whether the registry write has failed with err.
func (d *dualCommit) failedWith(err error) bool {
	for i := range d.put {
		if errors.Is(d.put[i].Err, err) {
			return true
		}
	}
	return false
}

// startV0 starts a version 0 commit in all stores of a mode at once.
func (d *dualCommit) startV0(known mode) (topic func(context.Context) error) {
	d.known, d.put, d.topic, d.wait = known, nil, nil, nil
	to := known.stores(position.ByVersion0)
	if to.Topic {
		d.topic = append([]api.OffsetCommit{}, d.commits...)
		topic = d.r.peer.commit(d.group, d.topic)
	} else {
		d.supersedeBefore()
	}
	if to.Registry {
		terms := putTerms{known: known, piggyback: to.Topic && d.r.opts.Topic.WritesEtcd(d.group)}
		if len(d.here) > 0 && !to.Topic { // a group that migrates stays here
			terms.side = d.here[0].Number
		}
		d.startRegistry(terms)
	}
	return topic
}

// waitV0 waits until a version 0 commit is in all stores of the group's current mode,
// and sets the errors.
func (d *dualCommit) waitV0(ctx context.Context, topic func(context.Context) error) {
	for {
		var err error
		if topic != nil {
			err = topic(ctx)
		}
		now, newKeys := d.known, false
		if d.put != nil {
			newKeys = d.wait(ctx)
			if ctx.Err() != nil {
				return
			}
			if d.failedWith(errModeChanged) {
				now = d.r.modes.cached(d.group)
			}
		} else if err == nil {
			// Read the mode after the topic has the commit: a rollback writes the migration record
			// and then reads the topic.
			now, err = d.r.modes.read(ctx, d.group)
		}
		if err == nil && now != d.known || d.failedWith(errModeChanged) {
			topic = d.startV0(now)
			continue
		}
		if to := now.stores(position.ByVersion0); err == nil && to.Copy {
			err = d.r.copyToKeys(ctx, d.group, d.topic, ofRegistryMember)
		} else if err == nil && to.OldKey {
			err = d.r.replaceKeys(ctx, d.group, replacer{}, d.topic)
		} else if newKeys && d.topic == nil && !d.superseded {
			d.fail(d.r.supersedeAfter(ctx, d.group, storedPartitions(d.put)))
		}
		if d.topic != nil {
			d.merge(d.topic)
			d.fail(err)
		}
		if d.put != nil {
			d.merge(d.put)
		}
		d.r.dual.observe(d.group, d.topic, d.put, err)
		return
	}
}

// merge copies the errors of one store. A commit that either store lacks has failed, and
// the client repeats it.
func (d *dualCommit) merge(part []api.OffsetCommit) {
	for i := range part {
		if err := part[i].Err; err != nil && d.commits[i].Err == nil {
			d.commits[i].Err = d.clientError(err)
		}
	}
}

// fail sets err for every partition without an error.
func (d *dualCommit) fail(err error) {
	for i := range d.commits {
		if err != nil && d.commits[i].Err == nil {
			d.commits[i].Err = d.clientError(err)
		}
	}
}

// clientError hides coordinator errors from version 0, which does not know them.
func (d *dualCommit) clientError(err error) error {
	if d.v0 && !errors.Is(err, kerr.OffsetMetadataTooLarge) && !errors.Is(err, kerr.UnknownTopicOrPartition) && !errors.Is(err, kerr.UnknownMemberID) {
		return fmt.Errorf("%w: %w", kerr.RequestTimedOut, err)
	}
	return err
}
