package offsets

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/muster-io/muster/internal/group/position"
)

// Dual is a [Store] that keeps a group's offsets in both the registry and the offsets topic,
// for use while the group migrates. A commit succeeds only when both stores have it. A fetch
// returns the larger of the two offsets, because a member that commits to only one store may
// be ahead there.
type Dual struct {
	registry, topic Store
}

var _ Store = (*Dual)(nil)

// NewDual returns a Dual on the two stores. The revision in each [Position] that it returns
// comes from the registry store. Closing the Dual closes both stores.
func NewDual(registry, topic Store) *Dual { return &Dual{registry: registry, topic: topic} }

// both calls ask on the two stores concurrently, so that it waits only as long as the slower
// one.
func both[T any](d *Dual, ask func(s Store) (T, error)) (inRegistry, inTopic T, errRegistry, errTopic error) {
	var other sync.WaitGroup
	other.Go(func() { inTopic, errTopic = ask(d.topic) })
	inRegistry, errRegistry = ask(d.registry)
	other.Wait()
	return inRegistry, inTopic, errRegistry, errTopic
}

// Fetch implements [Store]. It fails if either store fails, because that store may have the
// larger offset.
func (d *Dual) Fetch(ctx context.Context, claims []Claim) ([]Fetched, error) {
	a, b, errA, errB := both(d, func(s Store) ([]Fetched, error) { return s.Fetch(ctx, claims) })
	// The topic answers only when Kafka's own clients have left the group. If they have rewound it
	// meanwhile, the daemons have lowered the registry's offsets since these were read.
	if errA == nil && errB == nil && anyAhead(a, b) {
		a, errA = d.registry.Fetch(ctx, claims)
	}
	if err := errors.Join(errA, errB); err != nil {
		return nil, fmt.Errorf("fetch from both stores: %w", err)
	}
	for i := range a {
		a[i] = Larger(a[i], b[i])
	}
	return a, nil
}

// anyAhead reports whether both stores have an offset for some partition, and the registry's is the larger.
func anyAhead(inRegistry, inTopic []Fetched) bool {
	for i, f := range inTopic {
		if f.Err == nil && f.Offset != None && inRegistry[i].Offset > f.Offset {
			return true
		}
	}
	return false
}

// Larger combines a partition's positions in the two stores. The result has the larger
// offset, the registry's revision, and the errors of both. Each epoch stays with its offset.
func Larger(inRegistry, inTopic Fetched) Fetched {
	f := inRegistry
	f.Offset, _ = position.Choose(position.Member, position.Facts{Own: string(InBoth)}, inRegistry.Offset, inTopic.Offset)
	f.Err = errors.Join(inRegistry.Err, inTopic.Err)
	if smaller := min(inRegistry.Offset, inTopic.Offset); smaller != None && smaller != f.Offset {
		f.Smaller = &smaller
	}
	switch {
	case f.Err != nil:
		f.Offset, f.Smaller, f.Epoch = None, nil, Epoch{}
	case inRegistry.Offset == inTopic.Offset:
		f.Epoch = older(inRegistry.Epoch, inTopic.Epoch)
	case f.Offset == inTopic.Offset:
		f.Epoch, f.SmallerEpoch = inTopic.Epoch, inRegistry.Epoch
	default:
		f.SmallerEpoch = inTopic.Epoch
	}
	return f
}

// Commit implements [Store]. It returns an outcome for every commit, even if a store fails.
//
// The stores are written concurrently, except for a partition's first commit. That commit may
// hold a starting point, such as the end of the log, so a late one from a former owner would
// make readers skip records. It therefore goes to the offsets topic only after the registry has
// accepted it. The registry always refuses a former owner; the topic cannot if the new owner
// uses only the registry. Later commits cover only finished records, and so are safe whoever
// owns the partition.
func (d *Dual) Commit(ctx context.Context, commits []Commit) ([]Outcome, error) {
	if slices.ContainsFunc(commits, Commit.first) {
		return d.commitInOrder(ctx, commits)
	}
	a, b, errA, errB := both(d, func(s Store) ([]Outcome, error) { return s.Commit(ctx, commits) })
	outcomes := make([]Outcome, len(commits))
	for i, c := range commits {
		outcomes[i] = Together(c, decided(a, i, errA), decided(b, i, errB))
	}
	return outcomes, nil
}

// first reports whether c is a partition's first commit: it has an owner's fencing token, and
// that owner has seen no offset in the registry.
func (c Commit) first() bool { return c.Token != 0 && c.Previous == 0 }

func (d *Dual) commitInOrder(ctx context.Context, commits []Commit) ([]Outcome, error) {
	a, errA := d.registry.Commit(ctx, commits)
	outcomes := make([]Outcome, len(commits))
	var held []Commit
	var index []int
	for i, c := range commits {
		outcomes[i] = decided(a, i, errA)
		if outcomes[i].holds(c) {
			held, index = append(held, c), append(index, i)
		}
	}
	b, errB := d.topic.Commit(ctx, held)
	for k, i := range index {
		outcomes[i] = Together(commits[i], outcomes[i], decided(b, k, errB))
	}
	return outcomes, nil
}

// holds reports whether the registry has the offset of a commit with this outcome. A refused
// commit counts if an earlier attempt has already stored the same offset.
func (o Outcome) holds(c Commit) bool {
	return o.Stored || !o.Fenced && o.Err == nil && o.Now.Offset == c.Offset
}

// decided returns outcomes[i] from the result of a Store's Commit. If that call failed with
// err before it reached commit i, decided returns an outcome that holds err.
func decided(outcomes []Outcome, i int, err error) Outcome {
	if i < len(outcomes) {
		return outcomes[i]
	}
	return Outcome{Now: Position{Offset: None}, Err: err}
}

// Together combines the outcomes of one commit in the two stores.
func Together(c Commit, inRegistry, inTopic Outcome) Outcome {
	switch {
	case inRegistry.Fenced || inTopic.Fenced:
		return Outcome{Fenced: true, Now: inRegistry.Now}
	case inRegistry.Err != nil || inTopic.Err != nil:
		return Outcome{Now: inRegistry.Now, Err: errors.Join(inRegistry.Err, inTopic.Err)}
	case inRegistry.holds(c) && inTopic.Stored:
		return Outcome{Stored: true, Now: inRegistry.Now}
	}
	return Outcome{Now: inRegistry.Now} // somebody else wrote to the registry
}

// Since implements Store.
func (d *Dual) Since(ctx context.Context) (int64, error) {
	a, b, errA, errB := both(d, func(s Store) (int64, error) { return s.Since(ctx) })
	if err := errors.Join(errA, errB); err != nil {
		return 0, err
	}
	if a == 0 || b != 0 && b < a {
		return b, nil
	}
	return a, nil
}

// Close implements Store.
func (d *Dual) Close() error { return errors.Join(d.registry.Close(), d.topic.Close()) }
