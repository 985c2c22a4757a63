package offsetroute

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// In a mixed group the coordinator decides about a commit, and the registry gets a copy of the
// topic's offset. A copy reads the keys before the topic and compares them when it writes, so a late
// one replaces nothing newer.

// ownedKeys are the keys of a partition. One that is absent has only its name.
type ownedKeys struct{ owner, offset, reset, epoch registry.KV }

// maxOwned is how many partitions share a transaction.
const maxOwned = registry.MaxNested / ownedEach

const ownedEach = 4 // the number of ownedKeys

// logStartWait keeps a partition without a leader from delaying the others for long.
const logStartWait = 2 * time.Second

var errKeysChanged = errors.New("its keys changed meanwhile")

func (r *Router) readOwned(ctx context.Context, group string, partitions []registry.Partition) (mode, []ownedKeys, error) {
	paths, ops := r.opts.Root.Group(group), r.modes.readOps(group)
	first := len(ops)
	for _, p := range partitions {
		ops = append(ops, registry.Get(paths.Owner(p)), registry.Get(paths.Offset(p)), registry.Get(paths.Reset(p)), registry.Get(paths.Epoch(p)))
	}
	res, err := r.opts.Store.Txn(ctx, registry.Txn{Then: ops})
	if err != nil {
		return mode{}, nil, fmt.Errorf("read the keys of %d partitions: %w", len(partitions), err)
	}
	key := func(i int) registry.KV { return append(res.Items[i].KVs, registry.KV{Key: ops[i].Key})[0] }
	var list []ownedKeys
	for i := first; i < len(ops); i += ownedEach {
		list = append(list, ownedKeys{key(i), key(i + 1), key(i + 2), key(i + 3)})
	}
	return r.modes.update(group, res.Revision, res.Items), list, nil
}

// stored returns the registry's offset. The error is about a value that is not one.
func (k ownedKeys) stored() (int64, error) {
	if registry.IsEmptyOffset(k.offset) {
		return offsets.None, nil
	}
	offset, err := registry.ParseOffset(k.offset)
	if err != nil {
		return offsets.None, err
	}
	return offset, nil
}

// unchanged returns the conditions that the owner and the offset are still those that were read.
func (k ownedKeys) unchanged() []registry.Cond {
	return []registry.Cond{registry.CreatedAt(k.owner.Key, k.owner.CreateRevision), registry.ModifiedAt(k.offset.Key, k.offset.ModRevision)}
}

// An ownerKind says whose commits are being copied.
type ownerKind int

const (
	ofRegistryMember ownerKind = iota
	ofKafkaMember
	ofAnyOwner // a transaction's, which may end after its member has left
)

func ownerKindOf(kafkaMember bool) ownerKind {
	if kafkaMember {
		return ofKafkaMember
	}
	return ofRegistryMember
}

// copyToKeys gives the registry the commits that the topic has stored.
func (r *Router) copyToKeys(ctx context.Context, group string, commits []api.OffsetCommit, by ownerKind) (err error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	for part := range slices.Chunk(storedPartitions(commits), maxOwned) {
		backoff := pause.Backoff{Min: time.Millisecond, Max: coordinatorRetry}
		err = r.copySome(ctx, group, part, by)
		for err == errKeysChanged && backoff.Wait(ctx) {
			err = r.copySome(ctx, group, part, by)
		}
		if err != nil {
			err = keysError(err)
			break
		}
	}
	copied := slices.Clone(commits)
	for i := range copied {
		copied[i].Err = cmp.Or(copied[i].Err, err)
	}
	r.dual.observe(group, commits, copied, nil)
	return err
}

func (r *Router) copySome(ctx context.Context, group string, partitions []registry.Partition, by ownerKind) error {
	known, found, err := r.readOwned(ctx, group, partitions)
	if err != nil {
		return err
	}
	inTopic, err := r.fetchAll(ctx, group, partitions)
	if err != nil {
		return err
	}
	var t registry.Txn
	copied := 0
	for i, k := range found {
		stored, _ := k.stored() // a commit repairs the key
		ofKafka := known.protocol != 0 || known.standIns != 0 && k.owner.Lease == known.standIns
		switch offset := inTopic[i].Offset; {
		case inTopic[i].Err != nil:
			return fmt.Errorf("read the offset of %s in the topic: %w", safetext.Partition(partitions[i].Topic, partitions[i].Number), inTopic[i].Err)
		case by == ofAnyOwner && !ofKafka && k.owner.CreateRevision != 0 && offset < stored: // the owner has read on
		case by != ofAnyOwner && by != ownerKindOf(ofKafka): // the partition has moved on, and Align has copied this commit
		case offset < 0 || offset == stored && !addsEpoch(inTopic[i], []registry.KV{k.epoch}):
		case ofKafka && offset < stored && k.offset.ModRevision < k.owner.CreateRevision: // Align is still to come
		default:
			t.If = append(t.If, k.unchanged()...)
			t.Then = append(t.Then, keyWrites(r.opts.Root.Group(group), partitions[i], inTopic[i])...)
			copied++
		}
	}
	if copied == 0 {
		return nil
	}
	switch res, err := r.opts.Store.Txn(ctx, t); {
	case err != nil:
		return err
	case !res.Succeeded:
		return errKeysChanged
	}
	r.opts.Commits.Registry.Add(float64(copied))
	return nil
}

// Align implements groupcoord.Router.
func (r *Router) Align(ctx context.Context, group string, list []offsetstore.Handover) (errs []error) {
	for part := range slices.Chunk(list, maxOwned) {
		a := &alignment{r: r, group: group, list: part, errs: make([]error, len(part))}
		failure := a.align(ctx)
		for i, h := range part {
			err := cmp.Or(failure, a.errs[i])
			if err != nil {
				err = fmt.Errorf("hand over the offset of %s: %w", safetext.Partition(h.Partition.Topic, h.Partition.Number), err)
			}
			errs = append(errs, err)
		}
	}
	return errs
}

// alignment is Align for one transaction. Its slices have an element for each partition.
type alignment struct {
	r     *Router
	group string

	list    []offsetstore.Handover
	keys    []ownedKeys
	inTopic []api.OffsetFetch
	chosen  []int64
	errs    []error
}

func (a *alignment) align(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	var partitions []registry.Partition
	for _, h := range a.list {
		partitions = append(partitions, h.Partition)
		a.inTopic = append(a.inTopic, api.OffsetFetch{Topic: h.Topic, TopicID: h.TopicID, Partition: h.Number, Home: h.Home,
			Offset: offsets.None, Epoch: -1, Fence: offsets.Fence{Token: h.Token}})
	}
	if _, a.keys, err = a.r.readOwned(ctx, a.group, partitions); err != nil {
		return err
	}
	// The fences shut out earlier owners, and the read waits for the commits that were admitted.
	if err := a.r.opts.Topic.Fetch(&api.OffsetFetchRequest{Group: a.group, Fenced: a.list[0].Token != 0, RequireStable: true, List: a.inTopic})(ctx); err != nil {
		return err
	}
	for i, h := range a.list {
		// A member in the registry may not know of pending offsets, so its partition waits for them.
		if a.inTopic[i].Err == kerr.UnstableOffsetCommit && (h.InUse || h.Token == 0) {
			a.inTopic[i].Err = nil
		}
		offset, err := choose(h, a.keys[i], a.inTopic[i])
		a.chosen, a.errs[i] = append(a.chosen, offset), err
	}
	if err := a.startUncommitted(ctx); err != nil {
		return err
	}
	if err := a.writeTopic(ctx); err != nil {
		return err
	}
	return a.writeKeys(ctx)
}

// chosenWithEpoch returns the chosen offset of a partition, with the epoch that a store has for it. A reset has none.
func (a *alignment) chosenWithEpoch(i int) api.OffsetFetch {
	f, k := a.inTopic[i], a.keys[i]
	reset, isReset := pendingReset(a.list[i], k)
	switch {
	case isReset && reset == a.chosen[i]:
		f.Epoch = -1
	case f.Offset != a.chosen[i] || f.Epoch < 0:
		f.Epoch = position.EpochInKey([]registry.KV{k.epoch}, a.chosen[i], f.TopicID)
	}
	f.Offset = a.chosen[i]
	return f
}

// pendingReset returns the offset of a reset that the previous owner has not applied.
func pendingReset(h offsetstore.Handover, k ownedKeys) (int64, bool) {
	reset, err := registry.ParseReset(k.reset)
	return reset.Offset, err == nil && !h.InUse && k.reset.ModRevision > h.TopicCreated
}

// choose returns the offset at which a partition continues.
func choose(h offsetstore.Handover, k ownedKeys, inTopic api.OffsetFetch) (int64, error) {
	stored, unusable := k.stored()
	switch reset, isReset := pendingReset(h, k); {
	case k.owner.CreateRevision != h.Token:
		return 0, errKeysChanged
	case inTopic.Err != nil:
		return 0, inTopic.Err
	case isReset:
		return reset, nil
	case unusable != nil && inTopic.Offset < 0:
		return 0, unusable
	}
	written := position.KeyRevision(k.offset.ModRevision, h.TopicCreated, h.Mirrored)
	facts := position.Facts{Phase: registry.StorageDual, KeyStale: h.InUse || written < h.TopicCreated}
	offset, _ := position.Choose(position.FirstJoin, facts, stored, inTopic.Offset)
	return offset, nil
}

// startUncommitted chooses the start of the log where no store has an offset. Nobody knows where the
// last owner began, and the next one could begin at the end.
func (a *alignment) startUncommitted(ctx context.Context) error {
	var missing []registry.TopicPartition
	var at []int
	for i, h := range a.list {
		if a.errs[i] == nil && a.chosen[i] < 0 && h.Shared && !h.InUse {
			missing, at = append(missing, registry.TopicPartition{Topic: h.Topic, Number: h.Number}), append(at, i)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	starts, err := a.r.logStarts(ctx, missing)
	if err != nil {
		return err
	}
	for n, i := range at {
		start, found := starts[missing[n]]
		a.chosen[i] = start
		if !found {
			a.errs[i] = errNoLogStart
		}
	}
	return nil
}

var errNoLogStart = errors.New("it has none, and its leader does not tell where the log starts")

// logStarts leaves out the partitions whose leaders do not answer.
func (r *Router) logStarts(ctx context.Context, partitions []registry.TopicPartition) (map[registry.TopicPartition]int64, error) {
	client, err := r.peer.open()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, logStartWait)
	defer cancel()
	return groupapi.Logs(ctx, client, partitions, groupapi.Earliest), nil
}

func (a *alignment) writeTopic(ctx context.Context) error {
	var commits []api.OffsetCommit
	var at []int
	for i, f := range a.inTopic {
		chosen := a.chosenWithEpoch(i)
		// A member that is reading may commit at any time, and an epoch is not worth a conflict with that.
		differs := chosen.Offset != f.Offset || chosen.Epoch != f.Epoch && !a.list[i].InUse
		if a.errs[i] == nil && chosen.Offset >= 0 && differs {
			at, commits = append(at, i), append(commits, api.OffsetCommit{Topic: f.Topic, TopicID: f.TopicID, Partition: f.Partition, Home: f.Home,
				Offset: chosen.Offset, Epoch: chosen.Epoch, Timestamp: -1, Fence: f.Fence, Expects: true, Expected: f.Offset})
		}
	}
	if len(commits) == 0 {
		return nil
	}
	if err := a.r.commitToTopic(localEcho(a.group, commits))(ctx); err != nil {
		return err
	}
	for n, i := range at {
		a.errs[i] = commits[n].Err
	}
	return nil
}

// writeKeys writes a key that predates the claim even if it is right, which tells copySome that the
// topic has caught up.
func (a *alignment) writeKeys(ctx context.Context) error {
	var t registry.Txn
	var at []int
	for i, k := range a.keys {
		stored, _ := k.stored()
		if a.errs[i] == nil && a.chosen[i] >= 0 && (a.chosen[i] != stored || k.offset.ModRevision < a.list[i].Token || k.reset.ModRevision != 0) {
			writes := keyWrites(a.r.opts.Root.Group(a.group), a.list[i].Partition, a.chosenWithEpoch(i))
			put := registry.Txn{If: k.unchanged(), Then: append(writes, registry.Delete(k.reset.Key))}
			at, t.Then = append(at, i), append(t.Then, registry.Nested(put))
		}
	}
	if len(at) == 0 {
		return nil
	}
	res, err := a.r.opts.Store.Txn(ctx, t)
	for n, i := range at {
		if err == nil && !res.Items[n].Txn.Succeeded {
			a.errs[i] = errKeysChanged
		}
	}
	return err
}
