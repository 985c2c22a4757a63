package registry

import "context"

// Unless its user has the role root, a put with a lease makes etcd check the user's permission for each
// key that the lease already has. It does so for every put of a transaction, whether or not the conditions
// hold, and no other write of any program is applied meanwhile. So n keys cost n²/2 checks, however they
// are written. A writer can only spread those checks over many transactions.

// MaxLeaseChecks is how many checks of a lease's keys one transaction may cause; see [Store.ChecksLeases].
// They take etcd less than 0.1 s.
const MaxLeaseChecks = 25_000

// fewLeaseKeys is the number of keys with which even the longest transaction stays within MaxLeaseChecks.
const fewLeaseKeys = MaxLeaseChecks / MaxTxnOps

// NeedsShortTxns reports whether a writer that is about to have so many keys on one lease must keep to
// [MaxLeasePuts]. It asks nothing of the store for few keys.
func NeedsShortTxns(ctx context.Context, st Store, keys int) bool {
	return keys > fewLeaseKeys && st.ChecksLeases(ctx, keys)
}

// MaxLeasePuts returns how many puts a transaction may have for a lease that has so many keys.
func MaxLeasePuts(keys int) int { return max(1, MaxLeaseChecks/max(keys, 1)) }
