package registry

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-io/muster/internal/base/safetext"
)

// ErrStale means that a write was refused because the group has changed since the caller read
// it: the caller's registration, the group's target assignment, its pauses or a topic was
// replaced, or another member has registered.
var ErrStale = errors.New("claim was computed from a stale snapshot")

// A Guard describes the state of the group from which a member computed the partitions to
// claim. The claim fails with [ErrStale] if that state has changed.
type Guard struct {
	Registration Registration // the claimer's registration, which must be unchanged
	// IDs is the prefix of the group's registrations. None of them may have been written
	// after the revision Snapshot; etcd reads them all to check this. An empty IDs skips the
	// check. The member of a large group does so, and checks its own View after the claim.
	IDs      string
	Snapshot int64
	// Target is the key of the group's target record, the assignment that a sticky group moves
	// towards. Its last write must have been at TargetRevision; 0 means that it must not
	// exist. An empty Target skips the check.
	Target         string
	TargetRevision int64
	// Paused is the key [GroupPaths.Paused]. Its last write must have been at PausedRevision; 0 means
	// that it must not exist. Otherwise a claim that is under way could start a partition after its
	// pause. An empty Paused skips the check.
	Paused         string
	PausedRevision int64
	// LeaseKeys is no condition. It says how many keys the lease has already; see [NeedsShortTxns].
	LeaseKeys int
}

func (g Guard) conds() []Cond {
	conds := []Cond{ModifiedAt(g.Registration.Key, g.Registration.Revision)}
	if g.IDs != "" {
		conds = append(conds, UnmodifiedSince(g.IDs, g.Snapshot))
	}
	if g.Target != "" {
		conds = append(conds, ModifiedAt(g.Target, g.TargetRevision))
	}
	if g.Paused != "" {
		conds = append(conds, ModifiedAt(g.Paused, g.PausedRevision))
	}
	return conds
}

// An OwnerClaim is a request to create one owner key.
type OwnerClaim struct {
	Key   string
	Value []byte // consumer thread id
	// Topic is the key of the topic's record, which must have been created at the revision
	// Incarnation. This stops a delayed claim from taking a partition of a deleted topic, or
	// of a new topic with the same name. An empty Topic skips the check.
	Topic       string
	Incarnation int64
}

// A ClaimResult is the outcome of one [OwnerClaim].
//
// Holder is nil if the key is under the caller's lease, whether this claim or an earlier one
// created it. Token is the key's create revision, which is its owner's fencing token. Value
// is the thread id in the key; an earlier claim may have written a different one. Revision is
// the revision of the transaction that decided the claim, so a watch on the key should start
// after it.
type ClaimResult struct {
	Token    int64
	Value    []byte
	Holder   *HeldError
	Revision int64
}

// A Note returns the history entry for a transaction that creates or deletes the given owner
// keys, or an empty key to write no entry. The entry is written in the same transaction, so
// the history matches what happened. If the transaction fails, the entry is discarded.
type Note func(keys []string) (key string, value []byte)

// write returns the put of the history entry that n produces for the owner keys, or nil if n
// is nil or produces none.
func (n Note) write(keys []string) []Op {
	if n == nil {
		return nil
	}
	key, value := n(keys)
	if key == "" {
		return nil
	}
	return []Op{Put(key, value, 0)}
}

// Claim creates owner keys under lease. Each key is created only if it does not exist and g
// holds. Claim never overwrites a key: its create revision is the fencing token, and a second
// put could change its lease.
//
// Claims that fit into one transaction are made together, with their history entry. If other
// members hold some of the keys, Claim repeats the transaction without those, so that a slow
// holder blocks only its own partition.
//
// A longer list is split into several transactions, each of which is atomic. results is in
// the order of claims; after an error it covers only the parts that were completed. revision
// is the revision of the last transaction. For an etcd user without the role root, the
// transactions get shorter as the lease gets more keys, because etcd checks them all for each put.
func Claim(ctx context.Context, st Store, lease LeaseID, g Guard, claims []OwnerClaim, note Note) (results []ClaimResult, revision int64, err error) {
	if lease == 0 {
		return nil, 0, errors.New("claim: an owner key needs a lease")
	}
	for _, c := range claims {
		if len(c.Value) == 0 {
			return nil, 0, fmt.Errorf("claim %s: the owner key needs a value", c.Key)
		}
	}
	checked := NeedsShortTxns(ctx, st, g.LeaseKeys+len(claims))
	for len(claims) > 0 {
		n := claimable(g, claims)
		if checked {
			n = min(n, MaxLeasePuts(g.LeaseKeys+len(results)))
		}
		part := claims[:n]
		claims = claims[len(part):]
		decided, at, err := claimTogether(ctx, st, lease, g, part, note)
		if at != 0 {
			revision = at
		}
		if err != nil {
			return results, revision, fmt.Errorf("claim %s: %w", safetext.Count(len(part), "partition"), err)
		}
		results = append(results, decided...)
	}
	return results, revision, nil
}

// topicLife identifies a topic by its key and create revision, which differs for a new topic
// of the same name.
type topicLife struct {
	topic   string
	created int64
}

// claimable returns how many of the claims fit into one transaction. Each owner key needs one
// condition. The conditions of g and the one for each topic count twice, because the
// transaction's Else branch checks them again.
func claimable(g Guard, claims []OwnerClaim) int {
	topics := map[topicLife]bool{}
	for n, c := range claims {
		if c.Topic != "" {
			topics[topicLife{c.Topic, c.Incarnation}] = true
		}
		if 2*(len(g.conds())+len(topics))+n+1 > MaxTxnOps {
			return n
		}
	}
	return len(claims)
}

// claimTogether creates the owner keys of the claims in one transaction. If some of the keys
// exist, it tries again with the others. Each round settles at least one claim, so the loop
// ends.
func claimTogether(ctx context.Context, st Store, lease LeaseID, g Guard, claims []OwnerClaim, note Note) ([]ClaimResult, int64, error) {
	results := make([]ClaimResult, len(claims))
	open := make([]int, len(claims)) // not decided yet
	for i := range open {
		open[i] = i
	}
	var revision int64
	for len(open) > 0 {
		res, err := st.Txn(ctx, claimTxn(lease, g, claims, open, note))
		if err != nil {
			return nil, revision, err
		}
		revision = res.Revision
		if res.Succeeded {
			for _, i := range open {
				results[i] = ClaimResult{Token: revision, Value: claims[i].Value, Revision: revision}
			}
			return results, revision, nil
		}
		if !res.Items[0].Txn.Succeeded {
			return nil, revision, ErrStale
		}
		var free []int
		for n, i := range open {
			found := res.Items[1+n].KVs
			if len(found) == 0 {
				free = append(free, i)
				continue
			}
			kv := found[0]
			results[i] = ClaimResult{Token: kv.CreateRevision, Value: kv.Value, Revision: revision}
			if kv.Lease != lease { // only the lease proves ownership; anyone can write the same value
				results[i].Holder = &HeldError{KV: kv}
			}
		}
		if len(free) == len(open) {
			return nil, revision, errors.New("the store refuses a claim although it reports that the conditions hold")
		}
		open = free
	}
	return results, revision, nil
}

// claimTxn returns a transaction that creates the owner key of claims[i] for each i in open,
// if g holds, the topics are unchanged and all keys are free. Otherwise the transaction
// reports whether the conditions on g and the topics held, and reads each key.
func claimTxn(lease LeaseID, g Guard, claims []OwnerClaim, open []int, note Note) Txn {
	guard := g.conds()
	looked := map[topicLife]bool{}
	var free []Cond
	var puts, gets []Op
	var keys []string
	for _, i := range open {
		c := claims[i]
		if in := (topicLife{c.Topic, c.Incarnation}); c.Topic != "" && !looked[in] {
			looked[in] = true
			guard = append(guard, CreatedAt(c.Topic, c.Incarnation))
		}
		free = append(free, Absent(c.Key))
		puts = append(puts, Put(c.Key, c.Value, lease))
		gets = append(gets, Get(c.Key))
		keys = append(keys, c.Key)
	}
	return Txn{
		If:   append(guard[:len(guard):len(guard)], free...),
		Then: append(puts, note.write(keys)...),
		Else: append([]Op{Nested(Txn{If: guard})}, gets...),
	}
}

// An OwnerRelease names an owner key to delete, provided that it was created at the revision
// Token. If Token is 0, the key is deleted if it has the caller's lease; use that after a
// claim whose reply was lost.
type OwnerRelease struct {
	Key   string
	Token int64
}

// maxReleases is how many keys one transaction releases. One operation is left for the
// history entry.
const maxReleases = MaxTxnOps - 1

// Release deletes those of the owner keys that the caller still owns. It leaves a key that
// someone else has created since, because that key has a different create revision.
//
// Releases that fit into one transaction are made together, with their history entry. The
// entry is omitted if the store is full. revision is the revision of the last transaction.
func Release(ctx context.Context, st Store, lease LeaseID, releases []OwnerRelease, note Note) (revision int64, err error) {
	for _, r := range releases {
		if r.Token == 0 && lease == 0 {
			// Without a token the key is matched by its lease, and lease 0 would match a
			// permanent key that is not the caller's.
			return 0, fmt.Errorf("release %s: neither token nor lease", r.Key)
		}
	}
	for len(releases) > 0 {
		part := releases[:min(len(releases), maxReleases)]
		releases = releases[len(part):]
		if part, revision, err = findTokens(ctx, st, lease, part); err != nil {
			return revision, err
		}
		for len(part) > 0 {
			res, err := st.Txn(ctx, releaseTxn(part, note))
			if errors.Is(err, ErrNoSpace) {
				res, err = st.Txn(ctx, releaseTxn(part, nil))
			}
			if err != nil {
				return revision, fmt.Errorf("release %s: %w", safetext.Count(len(part), "partition"), err)
			}
			revision = res.Revision
			if res.Succeeded {
				break
			}
			left := stillThere(part, res.Items)
			if len(left) == len(part) {
				return revision, errors.New("the store refuses a release although it reports that the conditions hold")
			}
			part = left
		}
	}
	return revision, nil
}

// releaseTxn returns a transaction that deletes the keys if all have the expected tokens, and
// otherwise reads them.
func releaseTxn(releases []OwnerRelease, note Note) Txn {
	var t Txn
	keys := make([]string, 0, len(releases))
	for _, r := range releases {
		t.If = append(t.If, CreatedAt(r.Key, r.Token))
		t.Then = append(t.Then, Delete(r.Key))
		t.Else = append(t.Else, Get(r.Key))
		keys = append(keys, r.Key)
	}
	t.Then = append(t.Then, note.write(keys)...)
	return t
}

// stillThere returns the releases whose keys, as read into items, have the expected tokens.
func stillThere(releases []OwnerRelease, items []TxnItem) []OwnerRelease {
	var left []OwnerRelease
	for i, r := range releases {
		if kvs := items[i].KVs; len(kvs) > 0 && kvs[0].CreateRevision == r.Token {
			left = append(left, r)
		}
	}
	return left
}

// findTokens fills in the Token of each release that has none, by reading the key's create
// revision, and drops the release if its key is not under lease. Deleting by lease alone would
// be unsafe: a delayed deletion could remove a key that the same process has claimed again
// since.
func findTokens(ctx context.Context, st Store, lease LeaseID, releases []OwnerRelease) ([]OwnerRelease, int64, error) {
	var t Txn
	for _, r := range releases {
		if r.Token == 0 {
			t.Then = append(t.Then, Get(r.Key))
		}
	}
	if len(t.Then) == 0 {
		return releases, 0, nil
	}
	res, err := st.Txn(ctx, t)
	if err != nil {
		return nil, 0, fmt.Errorf("look for %s to release: %w", safetext.Count(len(t.Then), "partition"), err)
	}
	found := make([]OwnerRelease, 0, len(releases))
	items := res.Items
	for _, r := range releases {
		if r.Token == 0 {
			kvs := items[0].KVs
			items = items[1:]
			if len(kvs) == 0 || kvs[0].Lease != lease {
				continue
			}
			r.Token = kvs[0].CreateRevision
		}
		found = append(found, r)
	}
	return found, res.Revision, nil
}
