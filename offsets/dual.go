package offsets

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/muster-io/muster/internal/group/position"
)

// Dual keeps the offsets of a group in two stores at once, while the group moves from
// one to the other. What it acknowledges is in both, so that whoever reads either has
// it; what it reads is the larger of the two, since a member that writes only one of
// them may be ahead there.
type Dual struct {
	registry, topic Store
}

var _ Store = (*Dual)(nil)

// NewDual returns a store on two. The revisions of positions are those of the first.
// Close closes both.
func NewDual(registry, topic Store) *Dual { return &Dual{registry: registry, topic: topic} }

// both asks the stores at the same time: the slower one is what there is to wait for.
func both[T any](d *Dual, ask func(s Store) (T, error)) (inRegistry, inTopic T, errRegistry, errTopic error) {
	var other sync.WaitGroup
	other.Go(func() { inTopic, errTopic = ask(d.topic) })
	inRegistry, errRegistry = ask(d.registry)
	other.Wait()
	return inRegistry, inTopic, errRegistry, errTopic
}

// Fetch implements Store. An error of either store is an error: what cannot be read may
// be the larger.
func (d *Dual) Fetch(ctx context.Context, claims []Claim) ([]Fetched, error) {
	a, b, errA, errB := both(d, func(s Store) ([]Fetched, error) { return s.Fetch(ctx, claims) })
	if err := errors.Join(errA, errB); err != nil {
		return nil, fmt.Errorf("fetch from both stores: %w", err)
	}
	for i := range a {
		a[i] = Larger(a[i], b[i])
	}
	return a, nil
}

// Larger is the position of a partition by what both stores say.
func Larger(inRegistry, inTopic Fetched) Fetched {
	f := inRegistry
	f.Offset, _ = position.Choose(position.Member, position.Facts{Own: string(InBoth)}, inRegistry.Offset, inTopic.Offset)
	f.Err = errors.Join(inRegistry.Err, inTopic.Err)
	if smaller := min(inRegistry.Offset, inTopic.Offset); smaller != None && smaller != f.Offset {
		f.Smaller = &smaller
	}
	if f.Err != nil {
		f.Offset, f.Smaller = None, nil
	}
	return f
}

// Commit implements Store. Each partition has its outcome, also where a store fails.
//
// Where an owner names the start, the registry comes first: members that keep offsets
// there alone shut nobody out of the topic, so that the start of a former owner could
// land in the topic after they have begun, and its larger offset would skip records. The
// registry refuses it. What is committed later is finished, whoever owns it by then.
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

// first tells whether an owner knows of no offset in the registry.
func (c Commit) first() bool { return c.Token != 0 && c.Previous == 0 }

func (d *Dual) commitInOrder(ctx context.Context, commits []Commit) ([]Outcome, error) {
	a, errA := d.registry.Commit(ctx, commits)
	outcomes := make([]Outcome, len(commits))
	var held []Commit
	var index []int
	for i, c := range commits {
		if outcomes[i] = decided(a, i, errA); outcomes[i].holds(c) {
			held, index = append(held, c), append(index, i)
		}
	}
	b, errB := d.topic.Commit(ctx, held)
	for k, i := range index {
		outcomes[i] = Together(commits[i], outcomes[i], decided(b, k, errB))
	}
	return outcomes, nil
}

// holds tells whether the registry has what was committed: an earlier attempt may have
// reached the one store and not the other.
func (o Outcome) holds(c Commit) bool {
	return o.Stored || !o.Fenced && o.Err == nil && o.Now.Offset == c.Offset
}

// decided is the outcome of a partition, or the error that came before it.
func decided(outcomes []Outcome, i int, err error) Outcome {
	if i < len(outcomes) {
		return outcomes[i]
	}
	return Outcome{Now: Position{Offset: None}, Err: err}
}

// Together is what became of a commit by what both stores say.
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
