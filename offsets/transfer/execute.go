package transfer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Execution is how a Plan is done.
type Execution struct {
	By   string    // who does it, for the records
	Now  time.Time // for the records
	Wait time.Duration
	// Progress, if not nil, is told how many owners have not obeyed yet.
	Progress func(waiting int)
}

// ErrUnfinished is a reset of which a part was not done; the rows tell which.
var ErrUnfinished = errors.New("not all partitions were changed")

// ErrMoved is that the group's migration went on while a plan was done: others than those
// that were meant may be the stores that count.
var ErrMoved = errors.New("the group's migration phase has changed meanwhile: run it again")

// rounds bounds how often a partition may gain or lose its owner while a plan is done.
const rounds = 10

// pollEvery is how often requests to owners are looked at.
const pollEvery = 100 * time.Millisecond

// Execute does a plan: first what was there before is kept for undo; then offsets of
// partitions that nobody owns are written, and the owners of others asked. It waits
// until they have obeyed, or ex.Wait is over, and then withdraws what it asked for.
// The rows tell what became of each. A plan with a refused row is refused as a whole.
func (s Stores) Execute(ctx context.Context, plan *Plan, ex Execution) error {
	if err := plan.Err(); err != nil {
		return fmt.Errorf("%w, nothing was written", err)
	}
	todo := plan.Todo()
	if len(todo) == 0 {
		return nil // what is kept for undo stays
	}
	if plan.brokers != nil {
		return plan.executeShare(ctx)
	}
	e := execution{Stores: s, Execution: ex, plan: plan, asked: map[*PlanRow]int64{}}
	if e.writesTopic() {
		if s.Topic == nil {
			return fmt.Errorf("reset offsets in the topic: %w", ErrNoTopic)
		}
		if err := s.Topic.CheckUnused(ctx, plan.Group); err != nil {
			return err
		}
	}
	if err := e.keep(ctx); err != nil {
		return err
	}
	if err := e.noteKept(ctx); err != nil {
		return err
	}
	plan.Executed = true
	err := e.distribute(ctx, todo)
	if err == nil {
		err = e.await(ctx)
	}
	if err != nil {
		return e.breakOff(ctx, err)
	}
	e.writeUnused(ctx)
	err = plan.unfinished()
	if err != nil && e.refusal != nil {
		err = fmt.Errorf("%w: %w", err, e.refusal)
	}
	return errors.Join(err, e.keepRest(ctx), e.clearLostLogs(ctx))
}

// clearLostLogs keeps the mark of a partition if a store that the group reads still has the old offset.
func (e *execution) clearLostLogs(ctx context.Context) error {
	if e.plan.undoes {
		return e.reviseMarks(ctx)
	}
	uses, isReset := e.plan.uses, map[registry.Partition]bool{}
	for _, r := range e.plan.Todo() {
		leftInRegistry := uses.Registry && !r.Registry.Write
		leftInTopic := uses.Topic && !r.InTopic.Write
		allWritten := !leftInRegistry && !leftInTopic
		isReset[r.place] = r.done() && (allWritten || r.How == HowAsk)
	}
	return keys.DeleteLostLogs(ctx, e.Registry, e.plan.lostLogs, func(p registry.Partition) bool { return isReset[p] })
}

// breakOff ends an execution that an error has cut short: what was asked for must not
// happen long after nobody waits for it, and what was obeyed is done to its end.
func (e *execution) breakOff(ctx context.Context, err error) error {
	if !errors.Is(err, errRequestsRemain) {
		err = errors.Join(err, e.withdraw(ctx))
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawLimit)
	defer cancel()
	e.writeUnused(ctx)
	done := 0
	todo := e.plan.Todo()
	for _, r := range todo {
		if r.Outcome == nil {
			r.fail(errors.New("interrupted: the offset may or may not have changed"))
		}
		if r.done() {
			done++
		}
	}
	return errors.Join(fmt.Errorf("%d of %d partitions were set: %w", done, len(todo), err), e.keepRest(ctx), e.clearLostLogs(ctx))
}

func (r *PlanRow) done() bool {
	return r.Outcome != nil && (*r.Outcome == OutcomeWritten || *r.Outcome == OutcomeObeyed)
}

// keepRest has an undo that is not finished keep what it has not given back, so that it can
// be made again: it would undo itself else.
func (e *execution) keepRest(ctx context.Context) error {
	if !e.plan.undoes || e.plan.unfinished() == nil {
		return nil
	}
	rec := e.record()
	for _, r := range e.plan.Todo() {
		if r.done() {
			continue
		}
		for _, c := range []struct {
			Change
			into map[string]map[string]*int64
		}{{r.Registry, rec.Registry}, {r.InTopic, rec.Topic}} {
			if c.Write {
				keepIn(c.into, r, c.After)
			}
		}
		if r.writesPosition() && r.Position.After != nil {
			keepIn(rec.Positions, r, r.Position.After)
		}
	}
	_, err := e.putRecord(ctx, rec, registry.ModifiedAt(e.plan.paths.LastReset(), e.keptAt))
	return err
}

// distribute writes what nobody owns, and asks the owners of the rest.
func (e *execution) distribute(ctx context.Context, todo []*PlanRow) error {
	for round := 0; len(todo) > 0; round++ {
		if round >= rounds {
			for _, r := range todo {
				r.fail(errors.New("its owner changed meanwhile"))
			}
			todo = nil
		}
		err := e.checkNewOwners(ctx, todo)
		if err != nil {
			e.commit(ctx) // finish the rows whose registry part is written
			return err
		}
		if todo, err = e.attempt(ctx, todo); err != nil {
			return err
		}
		if len(todo) > 0 {
			continue
		}
		e.commit(ctx)
		if todo, err = e.claimed(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (r *PlanRow) outcome(o Outcome) { r.Outcome = &o }

func (r *PlanRow) fail(err error) {
	r.outcome(OutcomeFailed)
	r.note(err.Error())
}

func (p *Plan) unfinished() error {
	n := 0
	for _, r := range p.Rows {
		if r.How != HowLeft && !r.done() {
			n++
		}
	}
	if n > 0 {
		return fmt.Errorf("%d of %d partitions: %w", n, len(p.Rows), ErrUnfinished)
	}
	return nil
}

type execution struct {
	Stores
	Execution
	plan   *Plan
	direct []*PlanRow         // whose registry part is done, and that may have one in the topic
	obeyed []*PlanRow         // by their owners
	asked  map[*PlanRow]int64 // revision of the request
	keptAt int64              // revision of what is kept for undo
	// doubtful are the rows of a step whose reply was lost.
	doubtful []*PlanRow
	// refusal is the code with which the coordinator has refused a write, for callers that explain it.
	refusal *kerr.Error
}

// writesTopic tells whether anything goes into the topic by our own commit.
func (e *execution) writesTopic() bool {
	for _, r := range e.plan.Rows {
		if r.InTopic.Write && (r.How == HowWrite || !e.plan.commitsTo(&r).Topic) {
			return true
		}
	}
	return false
}

// keep writes down what stands in the stores now. An owner that is asked commits wherever
// it keeps its offsets, which may be a store that was not named.
func (e *execution) keep(ctx context.Context) error {
	rec := e.record()
	put := func(m map[string]map[string]*int64, r *PlanRow, c Change) {
		// Once both are written again, the larger one counts. It must not be one that was outdated.
		if r.position != nil && c.Before != nil && *c.Before > *r.position {
			c.Before = r.position
		}
		if c.Write || r.How == HowAsk && c.Before != nil {
			keepIn(m, r, c.Before)
		}
	}
	for i := range e.plan.Rows {
		r := &e.plan.Rows[i]
		put(rec.Registry, r, r.Registry)
		put(rec.Topic, r, r.InTopic)
		if r.writesPosition() && r.Position.Before != nil {
			keepIn(rec.Positions, r, r.Position.Before)
		}
	}
	res, err := e.putRecord(ctx, rec, e.plan.permitted...)
	if err == nil && !res.Succeeded {
		return e.explain(ctx, e.plan.Group, authority.Reset, errUsed)
	}
	e.keptAt = res.Revision
	return err
}

func (e *execution) record() registry.LastReset {
	return registry.LastReset{Version: 1, Time: strconv.FormatInt(e.Now.UnixMilli(), 10), By: e.By,
		Registry: map[string]map[string]*int64{}, Topic: map[string]map[string]*int64{}, Positions: map[string]map[string]*int64{}}
}

func keepIn(m map[string]map[string]*int64, r *PlanRow, offset *int64) {
	if m[r.Topic] == nil {
		m[r.Topic] = map[string]*int64{}
	}
	m[r.Topic][r.place.Name()] = offset
}

func (e *execution) putRecord(ctx context.Context, rec registry.LastReset, only ...registry.Cond) (res registry.TxnResult, err error) {
	value, err := registry.Encode(rec)
	if err != nil {
		return res, err
	}
	res, err = e.Registry.Txn(ctx, registry.Txn{If: only, Then: []registry.Op{registry.Put(e.plan.paths.LastReset(), value, 0)}})
	if err != nil {
		return res, fmt.Errorf("keep the offsets of group %s for undo: %w", e.plan.Group, err)
	}
	return res, nil
}

// attemptBatch is how many partitions one transaction is about, with up to four operations each.
const attemptBatch = registry.MaxNested / 3

// attempt writes or asks for each partition, on the condition that it has an owner or
// none as was seen. Those that had not are returned, with what is so now.
func (e *execution) attempt(ctx context.Context, rows []*PlanRow) (again []*PlanRow, err error) {
	for len(rows) > 0 {
		part := rows[:min(len(rows), attemptBatch)]
		rows = rows[len(part):]
		txn := registry.Txn{If: append(slices.Clip(e.plan.permitted), registry.ModifiedAt(e.plan.paths.Migration(), e.plan.movedAt))}
		for _, r := range part {
			t, err := e.step(r)
			if err != nil {
				return nil, err
			}
			txn.Then = append(txn.Then, registry.Nested(t))
		}
		res, err := e.Registry.Txn(ctx, txn)
		if err != nil {
			e.doubtful = part
			return nil, fmt.Errorf("reset offsets of group %s: %w", e.plan.Group, err)
		}
		if !res.Succeeded {
			return nil, e.explain(ctx, e.plan.Group, authority.Reset, ErrMoved)
		}
		for i, r := range part {
			if e.took(r, res.Items[i].Txn, res.Revision) {
				again = append(again, r)
			}
		}
	}
	return again, nil
}

func (e *execution) step(r *PlanRow) (registry.Txn, error) {
	owner, offset := e.plan.paths.Owner(r.place), e.plan.paths.Offset(r.place)
	t := registry.Txn{If: []registry.Cond{registry.CreatedAt(owner, r.token)}, Else: []registry.Op{registry.Get(owner), registry.Get(offset)}}
	switch {
	case r.How == HowAsk:
		value, err := e.request(r)
		if err != nil {
			return t, err
		}
		t.Then = []registry.Op{registry.Put(e.plan.paths.Reset(r.place), value, 0)}
		if r.garbage { // so that the owner can begin
			t.If = append(t.If, registry.ModifiedAt(offset, r.seen))
			t.Then = append(t.Then, registry.Put(offset, registry.FormatOffset(*r.ask), 0))
		}
	case r.Registry.Write && r.Registry.After == nil:
		t.If = append(t.If, registry.ModifiedAt(offset, r.seen))
		t.Then = []registry.Op{registry.Delete(offset)}
	case r.Registry.Write:
		t.If = append(t.If, registry.ModifiedAt(offset, r.seen))
		t.Then = []registry.Op{registry.Put(offset, registry.FormatOffset(*r.Registry.After), 0)}
	default:
		t.Then = []registry.Op{registry.Get(owner)}
	}
	// The epoch of the former offset would count again if the reset leads to the same number.
	if r.How != HowAsk && r.Registry.Write || r.garbage {
		t.Then = append(t.Then, registry.Delete(e.plan.paths.Epoch(r.place)))
	}
	if r.How != HowAsk { // an abandoned request would override this reset
		t.Then = append(t.Then, registry.Delete(e.plan.paths.Reset(r.place)))
	}
	if r.writesPosition() {
		t.If = append(t.If, registry.ModifiedAt(r.node.Stat.Key, r.node.Stat.ModRevision))
		t.Then = append(t.Then, r.node.WithPosition(r.Position.After))
		t.Else = append(t.Else, registry.Get(r.node.Stat.Key))
	}
	return t, nil
}

func (e *execution) request(r *PlanRow) ([]byte, error) {
	return registry.Encode(registry.ResetRecord{Version: 1, Offset: *r.ask, Time: strconv.FormatInt(e.Now.UnixMilli(), 10), By: e.By})
}

// took records the result of a step, and tells whether it is to be done again.
func (e *execution) took(r *PlanRow, res *registry.TxnResult, revision int64) bool {
	if res.Succeeded {
		if r.How == HowAsk {
			e.asked[r] = revision
		} else {
			r.outcome(OutcomeWritten)
			e.direct = append(e.direct, r)
			if r.Registry.Write {
				r.seen = revision
			}
			if r.Registry.Write && r.Registry.After == nil {
				r.seen = 0
			}
		}
		return false
	}
	if r.writesPosition() && (len(res.Items[2].KVs) == 0 || res.Items[2].KVs[0].ModRevision != r.node.Stat.ModRevision) {
		r.outcome(OutcomeChanged)
		return false
	}
	r.garbage = false // or somebody has written over it: the offset's revision tells
	r.token, r.Owner, r.How = 0, nil, HowWrite
	if kvs := res.Items[0].KVs; len(kvs) > 0 {
		return e.owned(r, kvs[0])
	}
	var seen int64
	if kvs := res.Items[1].KVs; len(kvs) > 0 {
		seen = kvs[0].ModRevision
	}
	if seen != r.seen && r.Registry.Write {
		// A former owner's last commit is to be replaced too; any other is somebody's who
		// is in no group, and goes on as it likes.
		if e.plan.Members == 0 {
			r.outcome(OutcomeChanged)
			return false
		}
		r.seen = seen
	}
	return true
}

// commit writes the topic's part of what nobody owns.
func (e *execution) commit(ctx context.Context) {
	e.direct = slices.DeleteFunc(e.direct, func(r *PlanRow) bool { return !r.InTopic.Write })
	e.toTopic(ctx, e.direct)
	for _, r := range e.direct {
		if r.copied && r.done() && !r.stale && r.Registry.After != nil && *r.Registry.After != *r.InTopic.After {
			if err := e.restoreKey(ctx, r); err != nil {
				r.fail(err)
			}
		}
	}
}

// restoreKey writes a key again that the coordinator has replaced with the topic's offset.
func (e *execution) restoreKey(ctx context.Context, r *PlanRow) error {
	paths := e.plan.paths
	res, err := e.Registry.Txn(ctx, registry.Txn{
		If: append(slices.Clip(e.plan.permitted), registry.Absent(paths.Owner(r.place))),
		Then: []registry.Op{
			registry.Put(paths.Offset(r.place), registry.FormatOffset(*r.Registry.After), 0),
			registry.Delete(paths.Epoch(r.place)),
			registry.Delete(paths.SupersededOf(r.place)),
		},
	})
	if err == nil && !res.Succeeded {
		return errors.New("a consumer has started before the offset in the registry was restored")
	}
	return err
}

// toTopic commits to the topic, where nobody else has since it was read; where somebody
// has the row is stale. Rows of which that fails say so.
func (e *execution) toTopic(ctx context.Context, rows []*PlanRow) {
	puts, seen := map[registry.TopicPartition]groupapi.Offset{}, map[registry.TopicPartition]int64{}
	var drops []registry.TopicPartition
	for _, r := range rows {
		r.stale = false
		if p := onTopic(r.place); r.InTopic.After == nil {
			drops = append(drops, p)
		} else {
			puts[p], seen[p] = groupapi.Offset{Offset: *r.InTopic.After}, r.inTopic
		}
	}
	var err error
	if len(puts) > 0 {
		var changed []registry.TopicPartition
		if changed, err = e.Topic.Replace(ctx, e.plan.Group, puts, seen); len(changed) > 0 && err == nil {
			err = e.outOfDate(ctx, rows, changed)
		}
	}
	if len(drops) > 0 && err == nil {
		if err = e.Topic.DeleteOffsets(ctx, e.plan.Group, drops); errors.Is(err, groupapi.ErrNotFound) {
			err = nil
		}
	}
	if err != nil {
		e.refusal, _ = errors.AsType[*kerr.Error](err)
		for _, r := range rows {
			r.fail(err)
		}
	}
}

// outOfDate reads again what the topic has of the rows that were not committed.
func (e *execution) outOfDate(ctx context.Context, rows []*PlanRow, changed []registry.TopicPartition) error {
	found, err := e.Topic.Fetch(ctx, e.plan.Group)
	if err != nil {
		return err
	}
	isChanged := set(changed)
	for _, r := range rows {
		p := onTopic(r.place)
		if !isChanged[p] {
			continue
		}
		r.inTopic = offsets.None
		if o, ok := found[e.plan.Group][p]; ok {
			r.inTopic = o.Offset
		}
		r.stale = r.inTopic != *r.InTopic.After // else it was an earlier attempt of our own
	}
	return nil
}

// claimed returns what got an owner while it was committed to the topic: whoever claimed
// before that has read what was there. Also what somebody else has committed meanwhile: of
// a group with members that was a former owner's last word, and it is written again.
func (e *execution) claimed(ctx context.Context) (again []*PlanRow, err error) {
	rows := e.direct
	e.direct = nil
	for part := range slices.Chunk(rows, registry.MaxNested) {
		var txn registry.Txn
		for _, r := range part {
			txn.Then = append(txn.Then, registry.Get(e.plan.paths.Owner(r.place)))
		}
		res, err := e.Registry.Txn(ctx, txn)
		if err != nil {
			return nil, fmt.Errorf("look for owners in group %s: %w", e.plan.Group, err)
		}
		for i, r := range part {
			kvs := res.Items[i].KVs
			switch {
			case *r.Outcome != OutcomeWritten:
			case len(kvs) > 0:
				if e.owned(r, kvs[0]) {
					again = append(again, r)
				}
			case r.stale && e.plan.Members == 0:
				r.outcome(OutcomeChanged)
			case r.stale:
				again = append(again, r)
			}
		}
	}
	return again, nil
}

// owned has a row asked for at an owner; false if that cannot be.
func (e *execution) owned(r *PlanRow, owner registry.KV) bool {
	thread := string(owner.Value)
	r.token, r.lease, r.Owner, r.How = owner.CreateRevision, owner.Lease, &thread, HowAsk
	if r.checkpoint {
		r.fail(fmt.Errorf("it has an owner now, %s, which would overwrite the checkpoint: pause the partition first", thread))
	} else if r.ask == nil {
		r.fail(fmt.Errorf("it has an owner now, %s, which cannot delete its offset while it runs", thread))
	}
	return r.ask != nil
}

// writeUnused writes what owners have obeyed to the stores that they do not commit to.
func (e *execution) writeUnused(ctx context.Context) {
	var inTopic, inRegistry []*PlanRow
	for _, r := range e.obeyed {
		owner := e.plan.commitsTo(r)
		if r.InTopic.Write && !owner.Topic {
			inTopic = append(inTopic, r)
		}
		if r.Registry.Write && !owner.Registry {
			inRegistry = append(inRegistry, r)
		}
	}
	for batch := range slices.Chunk(inRegistry, registry.MaxNested) {
		e.writeUnusedKeys(ctx, batch)
	}
	if len(inTopic) == 0 {
		return
	}
	e.toTopic(ctx, inTopic)
	for _, r := range inTopic {
		if r.stale {
			r.fail(errors.New("its owner has applied the reset, but somebody else commits to the topic"))
		}
	}
}

func (e *execution) writeUnusedKeys(ctx context.Context, rows []*PlanRow) {
	var txn registry.Txn
	for _, r := range rows {
		key := e.plan.paths.Offset(r.place)
		op := registry.Delete(key)
		if r.Registry.After != nil {
			op = registry.Put(key, registry.FormatOffset(*r.Registry.After), 0)
		}
		txn.Then = append(txn.Then, registry.Nested(registry.Txn{
			If: []registry.Cond{registry.ModifiedAt(key, r.seen)}, Then: []registry.Op{op, registry.Delete(e.plan.paths.Epoch(r.place))}}))
	}
	res, err := e.Registry.Txn(ctx, txn)
	for i, r := range rows {
		switch {
		case err != nil:
			r.fail(fmt.Errorf("its owner has applied the reset, but the registry: %w", err))
		case !res.Items[i].Txn.Succeeded:
			r.fail(errors.New("its owner has applied the reset, but somebody else writes to the registry"))
		}
	}
}

// await waits for owners. A request that is gone was obeyed.
func (e *execution) await(ctx context.Context) error {
	limit := time.NewTimer(e.Wait)
	defer limit.Stop()
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	for len(e.asked) > 0 {
		kvs, _, err := registry.List(ctx, e.Registry, e.plan.paths.Resets(), 0)
		if err != nil {
			return fmt.Errorf("wait for owners in group %s: %w", e.plan.Group, err)
		}
		at := map[string]int64{}
		for _, kv := range kvs {
			at[kv.Key] = kv.ModRevision
		}
		for r, revision := range e.asked {
			switch now := at[e.plan.paths.Reset(r.place)]; {
			case now == 0:
				r.outcome(OutcomeObeyed)
				e.obeyed = append(e.obeyed, r)
				delete(e.asked, r)
			case now != revision:
				r.fail(errors.New("another reset has replaced this one"))
				delete(e.asked, r)
			}
		}
		if e.Progress != nil {
			e.Progress(len(e.asked))
		}
		if len(e.asked) == 0 {
			break
		}
		if err := e.followOwners(ctx); err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-limit.C:
			return e.withdraw(ctx)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
