package groupregistry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/refusal"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

const (
	// maxPending bounds the claims and releases that are not done.
	maxPending = 250_000
	// maxWait is how long after its call an operation may begin another step. It exceeds
	// settleTimeout, so that a release can follow a slow Settle.
	maxWait = 45 * time.Second
	// shownMembers is how many registry members a refusal names.
	shownMembers = 3
)

var (
	errStopped   = errors.New("the daemon is stopping")
	errBusy      = errors.New("too many groups are waiting for the registry")
	errRewritten = errors.New("the group's keys or its coordinator changed meanwhile")
)

// step is the next transaction of an operation.
type step int

const (
	stepClaim        step = iota // write the key
	stepMix                      // of a claim that has found members in phase dual: ask Options.CheckMembers
	stepReaders                  // of a claim that has found offsets of ZooKeeper clients: checkReaders
	stepRead                     // of a release: read the key's revision
	stepDelete                   // of a release: delete that revision, and so never a later claim
	stepDeclare                  // of a release: stepDelete, and write the migration record
	stepReadRecord               // of Forget and Tidy: read the migration record
	stepDeleteRecord             // of Forget and Tidy: delete that revision
)

// operation is a claim, a release, or the deletion of a migration record.
type operation struct {
	group     string
	step      step
	inTopic   bool  // see Release
	share     bool  // of ClaimShare
	fresh     bool  // see ClaimShare
	leftovers bool  // of Tidy
	checked   bool  // by stepReaders
	revision  int64 // of the protocol key
	record    int64 // revision of the migration record
	lead      []registry.Cond
	called    time.Time
	done      func(error)
}

// Claim writes the group's protocol key unless the group has registry members, and then
// settles its offsets. An error that wraps kerr.InconsistentGroupProtocol is a refusal and
// names those members; in phase dual the error is group.ErrMixed instead. After any other error
// the key may or may not exist.
//
// The claims and releases of a group take effect in the order of their calls. done is called
// exactly once, possibly before the call returns, and must not block.
func (w *Writer) Claim(group string, done func(error)) {
	w.enqueue(&operation{group: group, step: stepClaim, done: done})
}

// Release settles the group's offsets and deletes its protocol key, if it has one. See
// Claim for the order and for done.
//
// inTopic says that classic members leave offsets in the topic. The key then gives way to a
// migration record that sends the next consumer there, so the release fails while etcd is full.
func (w *Writer) Release(group string, inTopic bool, done func(error)) {
	w.enqueue(&operation{group: group, step: stepRead, inTopic: inTopic, done: done})
}

// Tidy deletes what Forget would have, for a group that no longer exists. It leaves the group
// alone if the registry has its members, offsets, resets or protocol key, or an operator's
// settings or migration record. See Claim for the order and for done.
func (w *Writer) Tidy(group string, done func(error)) {
	w.enqueue(&operation{group: group, step: stepReadRecord, leftovers: true, done: done})
}

func (w *Writer) enqueue(op *operation) {
	op.called = time.Now()
	if w.opts.Lead != nil {
		op.lead = w.opts.Lead(op.group)
	}
	if err := w.admit(op); err != nil {
		op.done(err)
	}
}

func (w *Writer) admit(op *operation) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.stopped:
		return errStopped
	case w.pending == maxPending:
		return errBusy
	case w.groups == nil:
		w.groups = map[string][]*operation{}
	}
	w.pending++
	w.groups[op.group] = append(w.groups[op.group], op)
	if len(w.groups[op.group]) == 1 {
		w.ready.push(op)
	}
	return nil
}

// complete reports the result of op, and starts the group's next operation.
func (w *Writer) complete(op *operation, err error) {
	op.done(err)
	w.mu.Lock()
	defer w.mu.Unlock()
	if rest := w.groups[op.group][1:]; len(rest) > 0 {
		w.groups[op.group] = rest
		w.ready.push(rest[0])
	} else {
		delete(w.groups, op.group)
	}
	w.pending--
	if w.pending == 0 {
		w.groups = nil // a map never shrinks
	}
}

func (w *Writer) fail(op *operation, err error) {
	attempt := "delete the group's protocol key"
	switch op.step {
	case stepClaim:
		attempt = "write the group's protocol key"
	case stepReadRecord, stepDeleteRecord:
		attempt = "delete what a group has left"
	}
	w.complete(op, fmt.Errorf("%s: %w", attempt, err))
}

func (w *Writer) protocolLoop(ctx context.Context) {
	f := &fence{opts: &w.opts}
	for ctx.Err() == nil {
		// A full etcd refuses a transaction with a put, so the other steps get their own.
		var puts, others []*operation
		for _, op := range w.ready.pop(ctx, w.countOperations) {
			switch err := w.passGate(op); {
			case time.Since(op.called) > maxWait:
				w.fail(op, errBusy)
			case err != nil:
				w.complete(op, err)
			case op.step == stepClaim, op.step == stepDeclare:
				puts = append(puts, op)
			default:
				others = append(others, op)
			}
		}
		w.commitSteps(ctx, f, puts)
		w.commitSteps(ctx, f, others)
	}
}

// passGate makes a claim conditional on Muster having the group.
func (w *Writer) passGate(op *operation) error {
	if op.step != stepClaim {
		return nil
	}
	here, err := w.opts.Gate.Check(op.group, authority.JoinKafka)
	if err != nil {
		w.opts.Gate.Ask(op.group) // the client tries again
	}
	op.lead = slices.Concat(op.lead, here)
	return err
}

// countOperations returns how many of ops fit into a transaction.
func (w *Writer) countOperations(ops []*operation) int {
	const keysPerStep, escapedByte = 11, len("%00")
	n, size := 0, 0
	for ; n < min(len(ops), registry.MaxNested) && size < maxTxnBytes; n++ {
		// A prefix travels as two keys.
		size += 2 * keysPerStep * (len(w.opts.Root) + escapedByte*len(ops[n].group))
	}
	return n
}

func (w *Writer) commitSteps(ctx context.Context, f *fence, batch []*operation) {
	if len(batch) == 0 {
		return
	}
	refusal.Split(batch, func(some []*operation) error { return w.trySteps(ctx, f, some) }, func(failed []*operation, err error) {
		for _, op := range failed {
			w.fail(op, err)
		}
	})
}

// trySteps advances all operations in one transaction, or none.
func (w *Writer) trySteps(ctx context.Context, f *fence, batch []*operation) error {
	ops := make([]registry.Op, len(batch))
	for i, op := range batch {
		t := op.txn(w.opts.Root)
		t.If = slices.Concat(t.If, op.lead)
		ops[i] = registry.Nested(t)
	}
	items, err := f.commit(ctx, ops)
	if err != nil {
		return err
	}
	for i, op := range batch {
		w.advance(op, items[i].Txn)
	}
	return nil
}

// txn returns the transaction of the operation's next step.
func (op *operation) txn(root registry.Root) registry.Txn {
	paths := root.Group(op.group)
	key, record := paths.Protocol(), paths.Migration()
	noOffsets := []registry.Cond{keys.None(paths.Offsets()), keys.None(paths.Resets())}
	probe := registry.Nested(registry.Txn{If: noOffsets, Then: []registry.Op{registry.Get(record)}})
	if op.share {
		return op.shareClaim(paths)
	}
	switch op.step {
	case stepRead, stepReadRecord:
		return registry.Txn{Then: []registry.Op{registry.Get(key), probe}}
	case stepDelete:
		return registry.Txn{If: []registry.Cond{registry.ModifiedAt(key, op.revision)}, Then: []registry.Op{registry.Delete(key)}}
	case stepDeclare:
		return registry.Txn{
			If:   append(noOffsets, registry.ModifiedAt(key, op.revision), registry.ModifiedAt(record, op.record)),
			Then: []registry.Op{registry.Delete(key), registry.Put(record, keys.AutomaticMigration(time.Now()), 0)},
		}
	case stepDeleteRecord:
		t := registry.Txn{If: append(noOffsets, keys.None(paths.IDs()), registry.ModifiedAt(record, op.record))}
		if op.record != 0 {
			t.Then = []registry.Op{registry.Delete(record), registry.Delete(paths.Since()), {Kind: registry.OpDelete, Key: paths.Superseded(), Prefix: true}}
		}
		if op.leftovers {
			t.If = append(t.If, registry.Absent(key), registry.Absent(root.GroupConfig(op.group)))
			t.Then = append(t.Then, registry.Op{Kind: registry.OpDelete, Key: paths.History() + entryMark, Prefix: true},
				registry.Op{Kind: registry.OpDelete, Key: paths.LostLogs(), Prefix: true})
		}
		return t
	}
	free := []registry.Cond{keys.None(paths.IDs())}
	if !op.checked {
		free = append(free, keys.None(keys.OffsetStats(root, op.group)))
	}
	return registry.Txn{
		If:   free,
		Then: []registry.Op{registry.Put(key, keys.ProtocolValue(), 0), probe},
		Else: []registry.Op{{Kind: registry.OpGet, Key: paths.IDs(), Prefix: true}, registry.Get(record), registry.Get(paths.Mixed())},
	}
}

// readProbe reports whether a group has nothing to settle: no offsets or resets in the
// registry, and at most an automatic migration record, whose revision it returns.
func readProbe(res *registry.TxnResult) (record int64, settled bool) {
	if !res.Succeeded || len(res.Items[0].KVs) == 0 {
		return 0, res.Succeeded
	}
	rec, err := registry.ParseMigration(res.Items[0].KVs[0])
	return modRevision(res.Items[0]), err == nil && rec.Automatic
}

// advance continues an operation with the result of its txn.
func (w *Writer) advance(op *operation, res *registry.TxnResult) {
	switch {
	case op.share:
		w.advanceShareClaim(op, res)
	case op.step == stepClaim && !res.Succeeded && len(res.Items[0].KVs) > 0:
		if record := res.Items[1].KVs; registry.InDual(record) || len(res.Items[2].KVs) > 0 {
			op.step = stepMix
			w.settling.push(op)
		} else {
			w.complete(op, newRefusal(w.opts.Root, op.group, res.Items[0].KVs, record))
		}
	case op.step == stepClaim && !res.Succeeded && !op.checked:
		op.step = stepReaders
		w.settling.push(op)
	case !res.Succeeded && op.step != stepDeleteRecord:
		w.fail(op, errRewritten)
	case op.step == stepRead && isShareKey(res.Items[0].KVs): // it has no offsets to settle
		op.step, op.revision = stepDelete, modRevision(res.Items[0])
		w.ready.push(op)
	case op.step == stepClaim, op.step == stepRead && len(res.Items[0].KVs) > 0:
		record, settled := readProbe(res.Items[1].Txn)
		if op.step == stepRead {
			op.step, op.revision, op.record = stepDelete, modRevision(res.Items[0]), record
			if settled && op.inTopic { // otherwise Settle writes the record
				op.step = stepDeclare
			}
		}
		if settled {
			w.settled(op)
		} else {
			w.settling.push(op)
		}
	case op.step == stepReadRecord:
		if record, settled := readProbe(res.Items[1].Txn); settled && (record != 0 || op.leftovers) {
			op.step, op.record = stepDeleteRecord, record
			w.ready.push(op)
		} else {
			w.complete(op, nil)
		}
	default:
		w.complete(op, nil)
	}
}

func (w *Writer) settleLoop(ctx context.Context) {
	for ctx.Err() == nil {
		for _, op := range w.settling.pop(ctx, one) {
			if op.step == stepMix {
				w.complete(op, cmp.Or(w.opts.CheckMembers(ctx, op.group), group.ErrMixed))
			} else if op.step == stepReaders {
				w.claimAgain(op, w.checkReaders(ctx, op.group))
			} else if err := w.settle(ctx, op); err != nil {
				w.complete(op, fmt.Errorf("copy the group's offsets: %w", err))
			} else {
				w.settled(op)
			}
		}
	}
}

// claimAgain continues a claim after stepReaders.
func (w *Writer) claimAgain(op *operation, err error) {
	if err != nil {
		w.complete(op, err)
		return
	}
	op.step, op.checked = stepClaim, true
	w.ready.push(op)
}

func (w *Writer) settle(ctx context.Context, op *operation) error {
	if time.Since(op.called) > maxWait {
		return errBusy
	}
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	return w.opts.Settle(ctx, op.group, op.step != stepClaim)
}

// settled continues an operation whose group needs no offsets carried.
func (w *Writer) settled(op *operation) {
	if op.step == stepClaim {
		w.complete(op, nil)
	} else {
		w.ready.push(op)
	}
}

func one([]*operation) int { return 1 }

// inTheWay lists the registry members for which a claim is refused, and the ways out. Its message
// omits Kafka's description of the code, which blames the client's protocols.
type inTheWay string

func (r inTheWay) Error() string {
	return "the group has members in the registry: " + string(r)
}

func (inTheWay) Unwrap() error { return kerr.InconsistentGroupProtocol }

func newRefusal(root registry.Root, group string, members, migration []registry.KV) inTheWay {
	paths, command := root.Group(group), "migrate"
	for _, kv := range migration {
		if rec, _ := registry.ParseMigration(kv); rec.Phase == registry.StorageTopic {
			command = "migrate rollback"
		}
	}
	return inTheWay(nameMembers(paths, members) + "; to share the group with them, run: muster offsets " + command + " " + safetext.ShellWord(group))
}

func nameMembers(paths registry.GroupPaths, members []registry.KV) string {
	var names []string
	for _, kv := range members[:min(len(members), shownMembers)] {
		name := safetext.Abridge(strings.TrimPrefix(kv.Key, paths.IDs()), maxNameBytes)
		if kv.Lease == 0 {
			name += " (without a lease; see: muster registry doctor)"
		}
		names = append(names, name)
	}
	return safetext.More(strings.Join(names, ", "), len(members)-len(names)) + "; stop them, or use another group.id"
}
