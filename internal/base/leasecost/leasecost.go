// Package leasecost keeps transactions short in which etcd has to check a lease with many keys.
//
// Unless its user has the role root, a put with a lease makes etcd check the user's permission for each
// key that the lease already has. It does so for every put of a transaction, whether or not the conditions
// hold, and no other write of any program is applied meanwhile. So n keys cost n²/2 checks, however they
// are written. A writer can only spread those checks over many transactions.
package leasecost

import "context"

const (
	// MaxChecks is how many checks one transaction may cause. They take etcd less than 0.1 s.
	MaxChecks = 25_000
	// MaxAdvised is the number of keys on one lease above which a store warns.
	MaxAdvised = 1000
	// fewKeys is the number of keys with which even etcd's longest transaction, of 128 puts, stays within MaxChecks.
	fewKeys = MaxChecks / 128
)

// A Meter is a store that may have a user with another role than root. The interface registry.Store is
// released, so the question cannot be one of its methods.
type Meter interface {
	// ChecksLeases reports whether the store checks each key of a lease. The caller is about to have
	// so many keys on one lease.
	ChecksLeases(ctx context.Context, keys int) bool
}

// Applies reports whether a writer that is about to have so many keys on one lease must keep to
// MaxPuts. It asks nothing of the store for few keys.
func Applies(ctx context.Context, store any, keys int) bool {
	m, ok := store.(Meter)
	return ok && keys > fewKeys && m.ChecksLeases(ctx, keys)
}

// MaxPuts returns how many puts a transaction may have for a lease that has so many keys.
func MaxPuts(keys int) int { return max(1, MaxChecks/max(keys, 1)) }

type keysKey struct{}

// WithKeys tells registry.Claim, whose parameters are released, how many keys the lease has already.
func WithKeys(ctx context.Context, keys int) context.Context {
	return context.WithValue(ctx, keysKey{}, keys)
}

// Keys returns the number that WithKeys has set, or 0.
func Keys(ctx context.Context) int {
	keys, _ := ctx.Value(keysKey{}).(int)
	return keys
}
