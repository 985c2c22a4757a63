package cutovercoord

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// maxMulti is the number of writes in one multi. With the longest names they stay below ZooKeeper's
// limit of 1 MB.
const maxMulti = 500

// errChanged means that the facts of a turn are out of date.
var errChanged = errors.New("the group or its coordinator has changed")

// A turn takes one step of one group, by the facts at one revision.
type turn struct {
	*term
	facts
	ctx   context.Context
	name  string
	keys  registry.GroupPaths
	group *group

	revision                      int64 // of the view
	recordAt, requestAt, wantedAt int64 // the last revisions of those keys, or 0
	requestLease                  registry.LeaseID
	ignoreReaders                 bool // by the request
	awaitsOwners                  bool // see judgeStrategy
	awaitsKafka                   bool // consumers at Kafka keep the group from returning, and no event will say when they stop
	reported                      registry.KV
	copied                        int64 // see cutover.Copies.Seen
	migratedMs                    int64 // see choice
	here                          *keys.Group
	topics                        *keys.Topics

	old     ZooKeeper // nil during an outage
	path    string    // of the group in the old ZooKeeper
	version int32     // of that node, once fenceOld has raised it; else 0
}

func (t *turn) run(next step, refusal string) error {
	switch next {
	case stepAdopt:
		return t.adopt()
	case stepNameBlocker:
		return t.nameBlocker()
	case stepYield:
		return t.yield()
	case stepCheckTake:
		if !t.group.permitted {
			return t.checkTake()
		}
	case stepBeginTake:
		return t.beginTake()
	case stepOvertake:
		t.log.Warn("a member reads before its group has moved, so the group moves now; upgrade that member, and let its etcd user read /cluster/", "group", t.name)
		return t.setTaking(true)
	case stepFinishTake:
		return t.finishTake()
	case stepUndo:
		return t.undo(refusal)
	case stepForgetGroup:
		return t.forgetGroup()
	case stepRenewBlocker:
		return cmp.Or(t.renewBlocker(), t.writeBack())
	case stepRefresh:
		return t.refresh()
	case stepBeginReturn:
		return t.beginReturn()
	case stepFinishReturn:
		return t.finishReturn()
	case stepCancelReturn:
		return t.cancelReturn(refusal)
	case stepInquire:
		return t.inquire()
	case stepAnswer:
		if refusal == "" && t.known && t.record.State == cutover.Here { // jobs that share the name move one by one
			if _, err := t.takeExtra(); err != nil {
				return err
			}
			if err := t.retakeACLs(t.record); err != nil {
				return err
			}
		}
		return t.answer(refusal)
	}
	return nil
}

// fence returns the conditions that the coordinator and the group's record are unchanged.
func (t *turn) fence() []registry.Cond {
	return []registry.Cond{t.own.Fence(), registry.ModifiedAt(t.paths.Record(t.name), t.recordAt)}
}

// commit runs a transaction under the conditions of fence.
func (t *turn) commit(txn registry.Txn) (revision int64, err error) {
	txn.If = append(txn.If, t.fence()...)
	if len(txn.Then) == 0 { // without any operation, etcd would not ask its leader
		txn.Then = []registry.Op{registry.Get(t.paths.Coordinator())}
	}
	ctx, cancel := context.WithTimeout(t.ctx, callTimeout)
	defer cancel()
	res, err := t.opts.Store.Txn(ctx, txn)
	switch {
	case err != nil:
		return 0, fmt.Errorf("write to the registry: %w", err)
	case !res.Succeeded:
		return 0, errChanged
	}
	return res.Revision, nil
}

// commitAll applies operations in as many transactions as they need, each with the conditions.
func (t *turn) commitAll(conds []registry.Cond, ops []registry.Op) error {
	for part := range slices.Chunk(ops, registry.MaxNested) {
		if _, err := t.commit(registry.Txn{If: slices.Clone(conds), Then: part}); err != nil {
			return err
		}
	}
	return nil
}

// setRecord replaces the group's record, together with further operations.
func (t *turn) setRecord(rec cutover.Record, conds []registry.Cond, ops ...registry.Op) (err error) {
	rec.Version = 1
	if rec.State != t.record.State {
		rec.Timestamp = strconv.FormatInt(time.Now().UnixMilli(), 10)
	}
	if rec.State == cutover.Here {
		ops = append(ops, t.paths.ClearPending(t.name)...)
	} else if rec.State == cutover.There && isBare(t.old, t.path) {
		ops = append(ops, t.paths.SetWaived(t.name, cutover.WaivedAsBare)...)
	} else {
		ops = append(ops, t.paths.SetPending(t.name)...)
	}
	revision, err := t.commit(registry.Txn{If: conds, Then: append(ops, cutover.Put(t.paths.Record(t.name), rec, 0))})
	if err == nil {
		t.record, t.recordAt, t.group.written = rec, revision, revision
	}
	return err
}

// fenceOld keeps all earlier turns from writing to the group in the old ZooKeeper. What is read
// there afterwards includes all that they have written.
func (t *turn) fenceOld() error {
	version, err := t.old.Touch(t.path)
	if err != nil {
		return err
	}
	if _, err := t.commit(registry.Txn{}); err != nil {
		return err
	}
	if err := t.checkBlocker(); err != nil {
		return err
	}
	t.version = version
	return nil
}

// recordMove is setRecord for the end of a move.
func (t *turn) recordMove(rec cutover.Record, h cutover.Handover, conds []registry.Cond, ops ...registry.Op) error {
	ctx, cancel := context.WithTimeout(t.ctx, callTimeout)
	defer cancel()
	kv, revision, err := registry.GetKey(ctx, t.opts.Store, t.paths.Moves(t.name))
	if err != nil {
		return fmt.Errorf("read the group's moves: %w", err)
	}
	h.Time, h.Revision = time.Now().UTC().Truncate(time.Millisecond), revision
	moves := cutover.AppendHandover(cutover.ParseMoves(*cmp.Or(kv, &registry.KV{})), h)
	return t.setRecord(rec, conds, append(ops, cutover.Put(t.paths.Moves(t.name), moves, 0))...)
}

func (t *turn) writeOld(ops []oldzk.Op) error {
	if len(ops) > 0 && t.version == 0 {
		if err := t.fenceOld(); err != nil {
			return err
		}
	}
	for part := range slices.Chunk(ops, maxMulti) {
		if err := t.old.Multi(append([]oldzk.Op{{Kind: oldzk.Check, Path: t.path, Version: t.version}}, part...)...); err != nil {
			return err
		}
	}
	return nil
}

// unused returns the conditions that nothing reads the group at Muster, and that it has not begun to migrate.
func (t *turn) unused() []registry.Cond {
	conds, _ := t.Decide(authority.Follow)
	return conds
}

// inRegistry returns the conditions that the group has no Kafka clients, and has not begun to migrate.
func (t *turn) inRegistry() []registry.Cond {
	return slices.Concat(t.Guards[authority.ByProtocol], t.Guards[authority.ByPhase])
}

// refuse returns the operations that refuse the operator's request, if there are both a reason and a request.
func (t *turn) refuse(reason string) []registry.Op {
	if reason == "" || t.request == "" {
		return nil
	}
	r := cutover.Request{Version: 1, Action: t.request, Refused: reason}
	return []registry.Op{cutover.IfUnchanged(cutover.Put(t.paths.Request(t.name), r, t.requestLease), t.requestAt)}
}

// fulfil returns the operations that tell those who have asked for an action that it is done.
func (t *turn) fulfil(action string) (ops []registry.Op) {
	if t.request == action {
		ops = append(ops, cutover.IfUnchanged(registry.Delete(t.paths.Request(t.name)), t.requestAt))
	}
	if t.Wanted && action == cutover.ActionTake {
		ops = append(ops, cutover.IfUnchanged(registry.Delete(t.paths.Wanted(t.name)), t.wantedAt))
	}
	return ops
}

func (t *turn) answer(refusal string) error {
	ops := t.refuse(refusal)
	if refusal == "" && t.record.State == cutover.Here {
		ops = t.fulfil(cutover.ActionTake)
	} else if refusal == "" {
		ops = t.fulfil(cutover.ActionReturn)
	}
	return t.commitAll(nil, ops)
}

func (t *turn) inquire() (err error) {
	var nodes []oldzk.PartitionNode
	if !t.impossible {
		nodes, err = t.readOffsetNodes()
	}
	if err != nil {
		return err
	}
	if len(nodes)+t.OldConsumers > 0 {
		return t.answer(string(cutover.ErrKnown))
	}
	return t.commitAll(nil, t.fulfil(cutover.ActionInquire))
}

func (t *turn) adopt() error {
	err := t.setRecord(cutover.Record{State: cutover.Here, Adopted: !t.impossible, New: t.impossible}, nil)
	if err == nil && !t.impossible {
		t.log.Info("group runs at Muster already, and keeps its offsets", "group", t.name)
	}
	return err
}

// checkTake fails for what would stop a take half way.
func (t *turn) checkTake() error {
	nodes, err := t.readOffsetNodes()
	if err != nil {
		return err
	}
	_, err = t.usableOffsets(nodes)
	err = cmp.Or(err, t.old.CheckRights(t.path, false), t.checkLayout(nodes))
	t.group.permitted = err == nil
	return err
}

func (t *turn) beginTake() error {
	if err := t.checkTake(); err != nil {
		return err
	}
	if err := t.fenceOld(); err != nil { // fails if the daemon may not write there
		return err
	}
	return t.setTaking(t.OldConsumers > 0)
}

func (t *turn) setTaking(forced bool) error {
	joined := cmp.Or(t.record.Joined, firstCreation(t.here.IDs), t.revision)
	return t.setRecord(cutover.Record{State: cutover.Taking, Forced: forced, Returned: t.record.Returned, Joined: joined}, nil)
}

func (t *turn) finishTake() error {
	if err := t.fenceOld(); err != nil {
		return err
	}
	nodes, err := t.readOffsetNodes() // for their topics only
	if err != nil {
		return err
	}
	if err := t.block(nodes, t.record.Forced); err != nil {
		return err
	}
	if nodes, err = t.readOffsetNodes(); err != nil {
		return err
	}
	list, err := t.usableOffsets(nodes)
	if err != nil {
		return err
	}
	move := cutover.Handover{From: cutover.ZooKeeper, To: cutover.Muster, Partitions: len(list)}
	move.Started = t.runsHere() || t.Wanted
	move.Idle = !move.Started && !t.record.Forced
	move.RestMs = restOf(list, time.Now()).Milliseconds()
	lastCommit, incomplete := lastCommitOf(list), t.lacksPartitions(list)
	copied, kept, err := t.storeOffsets(list, choice{returned: t.record.Returned, migratedMs: t.migratedMs})
	if err != nil {
		return err
	}
	if len(kept) > 0 { // the group has also committed at Muster
		lastCommit = time.Time{}
	}
	if incomplete {
		if err := t.fillPartitions(lastCommit); err != nil {
			return err
		}
	}
	others, err := t.takeExtra()
	if err != nil {
		return err
	}
	rec := cutover.Record{State: cutover.Here, Forced: t.record.Forced, New: len(nodes)+others == 0, Zxid: lastZxid(nodes), Kept: keptText(kept)}
	if !rec.New {
		if err := t.takeACLs(); err != nil {
			return err
		}
	}
	move.Findings = t.opts.Audit(t.ctx, t.name)
	for _, r := range kept {
		if r.To > r.From {
			move.Add(r)
		}
	}
	if err := t.recordMove(rec, move, nil, t.fulfil(cutover.ActionTake)...); err != nil {
		return err
	}
	t.moves.WithLabelValues("muster").Inc()
	t.log.Info("group has moved from ZooKeeper to Muster", "group", t.name, "offsets", copied, "forced", rec.Forced)
	return nil
}

func (t *turn) undo(refusal string) error {
	rec := cutover.Record{State: cutover.Returning, Undo: true}
	if t.record.State == cutover.Taking {
		rec.Returned = t.record.Returned
		rec.Joined = t.record.Joined
		return t.setRecord(rec, nil, t.refuse(refusal)...)
	}
	// The offsets here are given up, so what the watch has shown is not enough.
	if err := t.fenceOld(); err != nil {
		return err
	}
	if blocker, err := t.readBlocker(); blocker.Exists() || err != nil {
		return cmp.Or(err, errChanged)
	}
	t.log.Warn("the blocker of a group was deleted in ZooKeeper, so the group goes on at the offsets there", "group", t.name)
	return t.recordMove(rec, cutover.Unrecorded(cutover.Muster, cutover.ZooKeeper), t.unused())
}

func (t *turn) renewBlocker() error {
	if err := t.judgeStrategy(); err != nil {
		return err
	}
	s := t.toBlock()
	if covered := t.group.covered; t.blocker && !t.record.Adopted && covered != nil && (len(t.Members)+t.OldConsumers == 0 || covered.equal(s)) {
		return nil
	}
	nodes, err := t.readOffsetNodes()
	if err != nil {
		return err
	}
	err = t.block(nodes, true)
	if _, owned := errors.AsType[ownedError](err); (err == nil || owned) && t.record.Adopted {
		rec := t.record
		rec.Adopted, rec.New, rec.Zxid = false, len(nodes) == 0, lastZxid(nodes)
		if err := t.setRecord(rec, nil); err != nil {
			return err
		}
	}
	if err == nil {
		err = t.storeMissingOffsets()
	}
	if err == nil {
		t.group.covered = &s
	}
	return err
}

func (t *turn) refresh() error {
	copied := make(chan error)
	go func() { // a reader waits for both
		_, err := t.takeExtra()
		copied <- err
	}()
	rec, err := t.copyLateCommits()
	if err := cmp.Or(err, <-copied); err != nil {
		return err
	}
	if err := t.retakeACLs(rec); err != nil {
		return err
	}
	if t.request != "" {
		if !rec.Unseen {
			rec.Kept = ""
		}
		rec.Unseen = false
	}
	if rec == t.record {
		return t.answer("")
	}
	return t.setRecord(rec, nil, t.fulfil(cutover.ActionTake)...)
}

// copyLateCommits copies what the old ZooKeeper has got since the take, and returns the record that says so.
func (t *turn) copyLateCommits() (cutover.Record, error) {
	rec := t.record
	nodes, err := t.readCommits()
	if err != nil || lastZxid(nodes) <= rec.Zxid {
		return rec, err
	}
	list, err := t.usableOffsets(nodes)
	if err != nil {
		return rec, err
	}
	if !rec.Unseen {
		rec.SeenZxid = rec.Zxid
	}
	list = slices.DeleteFunc(list, func(o oldOffset) bool { return o.stat.Mzxid <= rec.SeenZxid })
	copied, kept, err := t.storeOffsets(list, choice{takenAt: t.recordAt, decided: rec.Zxid}, t.unused()...)
	if err != nil {
		return rec, err
	}
	t.log.Info("offsets were committed to ZooKeeper after the take", "group", t.name, "copied", copied, "kept", keptText(kept))
	rec.New, rec.Zxid = false, lastZxid(nodes)
	rec.Kept, rec.Unseen = keptText(kept), len(kept) > 0
	return rec, nil
}

var errNoBrokers = errors.New("no broker is registered in ZooKeeper, so a consumer there cannot read; start it at Muster")

func (t *turn) beginReturn() error {
	if brokers, err := oldzk.List(t.old, "/brokers/ids"); len(brokers) == 0 {
		return cmp.Or(err, errNoBrokers)
	}
	if err := t.old.CheckRights(t.path, true); err != nil { // so that the group stays usable here
		return err
	}
	rec := cutover.Record{State: cutover.Returning, Forced: len(t.Members) > 0, Zxid: t.record.Zxid}
	conds := t.unused()
	if rec.Forced {
		conds = append(t.inRegistry(), registry.UnmodifiedSince(t.keys.IDs(), t.revision))
	} else if late, err := t.copyLateCommits(); err != nil { // or one of them would outlast a later reset
		return err
	} else {
		rec.Zxid = late.Zxid
	}
	return t.setRecord(rec, conds)
}

func (t *turn) finishReturn() error {
	if err := t.fenceOld(); err != nil {
		return err
	}
	blocker, err := t.readBlocker()
	if err != nil {
		return err
	}
	registered := blocker.Exists()
	move := cutover.Unrecorded(cutover.Muster, cutover.ZooKeeper) // if an earlier turn has written the offsets
	if registered && !t.record.Undo {
		if err := t.opts.Release(t.ctx, t.name); errors.Is(err, groupapi.ErrInUse) && len(t.Members) > 0 {
			return t.cancelReturn("its members at Muster commit to Kafka, which refuses other commits meanwhile; stop them")
		} else if err != nil {
			return err
		}
		move.Findings = t.opts.AuditReturn(t.ctx, t.name)
		if err := t.returnOffsets(&move); err != nil {
			return err
		}
		if err := t.returnExtra(); err != nil {
			return err
		}
	}
	if registered && t.record.New {
		if err := t.deleteWriteBacks(); err != nil {
			return err
		}
	}
	if err := t.unblock(registered); err != nil {
		return err
	}
	if t.record.New {
		t.deleteDirectories()
		return t.deleteRecord(nil)
	}
	undo := t.record.Undo
	rec := cutover.Record{State: cutover.There, Returned: t.record.Returned || !undo, Joined: t.record.Joined}
	if undo {
		return t.setRecord(rec, nil, t.fulfil(cutover.ActionReturn)...)
	}
	if err := t.recordMove(rec, move, nil, t.fulfil(cutover.ActionReturn)...); err != nil {
		return err
	}
	t.moves.WithLabelValues("zookeeper").Inc()
	t.log.Warn("group has returned from Muster to ZooKeeper", "group", t.name, "consumers", t.group.consumers[:min(len(t.group.consumers), 3)])
	return nil
}

// cancelReturn ends a return in state Here. Its caller has seen that the blocker is still there, or that
// the group has owners here.
func (t *turn) cancelReturn(refusal string) error {
	return t.setRecord(cutover.Record{State: cutover.Here, Zxid: t.record.Zxid}, nil, t.refuse(refusal)...)
}

// forgetGroup begins to delete what a group has left that neither side knows any more.
func (t *turn) forgetGroup() error {
	unused := []registry.Cond{keys.None(t.keys.Prefix())}
	t.group.used = time.Now() // if it has keys, look again later
	if t.impossible {
		return t.deleteRecord(unused)
	}
	return t.setRecord(cutover.Record{State: cutover.Returning, Undo: true, New: true}, unused)
}

func (t *turn) deleteRecord(conds []registry.Cond) (err error) {
	ops := t.paths.ClearPending(t.name)
	for _, key := range []string{t.paths.Extra(t.name), t.paths.Moves(t.name), t.paths.Copies(t.name), t.paths.Accepted(t.name), t.paths.Record(t.name)} {
		ops = append(ops, registry.Delete(key))
	}
	t.group.written, err = t.commit(registry.Txn{If: conds, Then: ops})
	return err
}
