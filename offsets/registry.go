package offsets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/registry"
)

// None is the offset of a partition for which nothing is committed.
const None int64 = -1

// A Position is a committed offset, which is that of the next record to read. Revision is the
// revision of the offset key's last write, or 0 if the key is missing or empty. Pass it as
// Commit.Previous, so that the next commit fails if someone else has written the offset.
type Position struct {
	Offset   int64
	Revision int64
}

// Registry is a [Store] that keeps a group's offsets in the registry, with one key for each
// partition's offset, and one for its leader epoch.
type Registry struct {
	store registry.Store
	group registry.GroupPaths
	route *route // of a Manual, or nil
}

// NewRegistry returns the Registry of a group.
func NewRegistry(st registry.Store, group registry.GroupPaths) *Registry {
	return &Registry{store: st, group: group}
}

// Fetched is the result of a fetch for one partition. If Err is set, the offset is unknown,
// and the caller must not treat that as "nothing committed". [ErrFenced] means that the token
// is no longer the owner's.
type Fetched struct {
	Position
	// Smaller is the lower offset if the two stores of a [Dual] differ, and otherwise nil. A
	// reader falls back to it if the higher offset is outside the partition's log.
	Smaller *int64
	Err     error
	// Epoch was committed with Offset, and SmallerEpoch with Smaller.
	Epoch, SmallerEpoch Epoch
}

// Close implements Store; there is nothing to release.
func (r *Registry) Close() error { return nil }

// Fetch implements [Store]. It ignores the claims' fencing tokens. Each commit to the registry
// checks the partition's owner key, so a former owner's commits fail as soon as that key
// changes, without help from Fetch.
func (r *Registry) Fetch(ctx context.Context, claims []Claim) ([]Fetched, error) {
	list := make([]Fetched, 0, len(claims))
	for part := range slices.Chunk(claims, position.MaxReads) {
		var t registry.Txn
		for _, c := range part {
			t.Then = append(t.Then, position.Reads(r.group, c.Partition)...)
		}
		res, err := r.store.Txn(ctx, t)
		if err != nil {
			return nil, fmt.Errorf("fetch offsets of %s: %w", safetext.Count(len(part), "partition"), err)
		}
		for i, c := range part {
			k, err := position.InKeys(res.Items, i, c.TopicID)
			list = append(list, Fetched{Position: Position{Offset: k.Offset, Revision: k.Revision}, Epoch: EpochOf(k.Epoch), Err: err})
		}
	}
	return list, nil
}

func parsePosition(kvs ...registry.KV) (Position, error) {
	offset, revision, err := position.InKey(kvs)
	return Position{Offset: offset, Revision: revision}, err
}

// A Commit is a request to store one partition's offset.
type Commit struct {
	Partition registry.Partition
	Offset    int64 // of the next record to read
	// Token is the create revision of the owner key. With 0 the offset is stored
	// unconditionally, whoever owns the partition.
	Token    int64
	Previous int64 // the last Position.Revision that the owner has seen
	Epoch    Epoch // of the record before Offset
	// TopicID is the id of the partition's topic. With it, a [Registry] stores Epoch, or deletes the stored
	// one if there is none. Without it, a Registry writes only the offset.
	TopicID uuid.UUID
}

// An Outcome is the result of a [Commit]. If Stored is false, there are three cases. Fenced is
// set if the token is no longer the owner's. Err is set if the commit failed, in which case it
// may still have been stored. Otherwise someone else has written the offset, and Now is the
// stored position. Whenever Now.Revision is not 0, pass it as Commit.Previous in the next
// commit.
type Outcome struct {
	Stored bool
	Fenced bool
	Now    Position
	Err    error
}

// Commit implements [Store]. Each offset has a nested transaction with two conditions. The
// owner key must match the token, which fences former owners. The offset's revision must
// match Previous, so that a delayed commit cannot overwrite a later one. After an error,
// outcomes covers only the commits that were decided before it.
//
// A missing right on one of several topics fails only the commits of that topic. The error is
// returned, and the outcomes say which other commits are stored.
func (r *Registry) Commit(ctx context.Context, commits []Commit) (outcomes []Outcome, err error) {
	outcomes, err = r.commitTogether(ctx, commits)
	if !errors.Is(err, registry.ErrPermission) {
		return outcomes, err
	}
	// etcd denies a transaction as a whole.
	byTopic := map[string][]int{}
	for i := len(outcomes); i < len(commits); i++ {
		topic := commits[i].Partition.Topic
		byTopic[topic] = append(byTopic[topic], i)
	}
	if len(byTopic) == 1 {
		return outcomes, err
	}
	outcomes = append(outcomes, make([]Outcome, len(commits)-len(outcomes))...)
	var failure error
	for _, topic := range slices.Sorted(maps.Keys(byTopic)) {
		var part []Commit
		for _, i := range byTopic[topic] {
			part = append(part, commits[i])
		}
		ofTopic, err := r.commitTogether(ctx, part)
		for k, i := range byTopic[topic] {
			outcomes[i] = decided(ofTopic, k, err)
		}
		failure = cmp.Or(failure, err)
	}
	return outcomes, failure
}

// commitTogether uses as few transactions as it can, and stops at the first that fails.
func (r *Registry) commitTogether(ctx context.Context, commits []Commit) (outcomes []Outcome, err error) {
	for len(commits) > 0 {
		// Each commit is a nested transaction with two reads in its Else branch, so only half
		// of MaxNested fit within etcd's limit on operations.
		part := commits[:min(len(commits), registry.MaxNested/2)]
		commits = commits[len(part):]
		var t registry.Txn
		if r.route != nil {
			t.If = r.route.conds
		}
		for _, c := range part {
			owner, offset := r.group.Owner(c.Partition), r.group.Offset(c.Partition)
			one := registry.Txn{
				Then: []registry.Op{registry.Put(offset, registry.FormatOffset(c.Offset), 0)},
				Else: []registry.Op{registry.Get(owner), registry.Get(offset)},
			}
			if c.TopicID != uuid.Nil {
				one.Then = append(one.Then, r.group.SetEpoch(c.Partition, c.Offset, c.Epoch.Number(), c.TopicID))
			}
			if c.Token != 0 {
				one.If = []registry.Cond{registry.CreatedAt(owner, c.Token), registry.ModifiedAt(offset, c.Previous)}
			}
			t.Then = append(t.Then, registry.Nested(one))
		}
		res, err := r.store.Txn(ctx, t)
		if err != nil {
			return outcomes, fmt.Errorf("commit offsets of %s: %w", safetext.Count(len(part), "partition"), err)
		}
		if !res.Succeeded {
			return outcomes, errRerouted
		}
		for i, item := range res.Items {
			outcomes = append(outcomes, outcome(part[i], item.Txn))
		}
		r.replaceEmpty(ctx, part, res.Items, outcomes[len(outcomes)-len(part):])
	}
	return outcomes, nil
}

// replaceEmpty repeats the commits that failed because they expected no offset key and found
// one with an empty value, which also means "nothing committed". It updates their outcomes.
func (r *Registry) replaceEmpty(ctx context.Context, commits []Commit, results []registry.TxnItem, outcomes []Outcome) {
	var again []Commit
	var index []int
	for i, c := range commits {
		if c.Previous != 0 || outcomes[i].Stored || outcomes[i].Fenced {
			continue
		}
		if kvs := results[i].Txn.Items[1].KVs; len(kvs) > 0 && registry.IsEmptyOffset(kvs[0]) {
			c.Previous = kvs[0].ModRevision
			again, index = append(again, c), append(index, i)
		}
	}
	repeated, err := r.commitTogether(ctx, again)
	for k, i := range index {
		outcomes[i] = decided(repeated, k, err)
	}
}

func outcome(c Commit, res *registry.TxnResult) Outcome {
	if res.Succeeded {
		return Outcome{Stored: true, Now: Position{Offset: c.Offset, Revision: res.Revision}}
	}
	out := Outcome{Now: Position{Offset: None}}
	if owner := res.Items[0].KVs; len(owner) == 0 || owner[0].CreateRevision != c.Token {
		out.Fenced = true
	}
	if kvs := res.Items[1].KVs; len(kvs) > 0 {
		pos, err := parsePosition(kvs[0])
		if err != nil {
			pos.Offset = None // the value is not an offset, and the commit may replace it
		}
		out.Now = pos
	}
	return out
}

// List reads all positions of the group. Keys that cannot be parsed are left out
// and returned as errors.
func (r *Registry) List(ctx context.Context) (map[registry.Partition]Position, []error, error) {
	kvs, _, err := registry.List(ctx, r.store, r.group.Offsets(), 0)
	if err != nil {
		return nil, nil, fmt.Errorf("list offsets: %w", err)
	}
	list := make(map[registry.Partition]Position, len(kvs))
	var bad []error
	for _, kv := range kvs {
		p, err := r.group.ParsePartition(kv.Key)
		if err != nil {
			bad = append(bad, err)
			continue
		}
		pos, err := parsePosition(kv)
		if err != nil {
			bad = append(bad, err)
			continue
		}
		if pos.Offset != None {
			list[p] = pos
		}
	}
	return list, bad, nil
}

// Since implements [Store]. A group of an older release may lack the key [registry.GroupPaths.Since], or have
// offsets that are older than that key.
func (r *Registry) Since(ctx context.Context) (since int64, _ error) {
	for _, req := range []registry.RangeRequest{
		{Key: r.group.Since(), KeysOnly: true},
		{Key: r.group.Offsets(), Prefix: true, ByCreated: true, Limit: 1, KeysOnly: true},
	} {
		res, err := r.store.Range(ctx, req)
		if err != nil {
			return 0, fmt.Errorf("look for the group's age: %w", err)
		}
		if len(res.KVs) > 0 && (since == 0 || res.KVs[0].CreateRevision < since) {
			since = res.KVs[0].CreateRevision
		}
	}
	return since, nil
}
