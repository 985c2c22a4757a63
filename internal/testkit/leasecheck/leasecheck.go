// Package leasecheck stands in for the permission checks that registry.Store.ChecksLeases describes.
package leasecheck

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/muster-io/muster/registry"
)

// A Store has a user without the role root. It counts the checks that etcd would make for each
// transaction, on the assumption that no key with a lease is deleted.
type Store struct {
	registry.Store

	mu   sync.Mutex
	keys map[registry.LeaseID]map[string]bool
	most int
}

// New returns a Store that forwards to st.
func New(st registry.Store) *Store {
	return &Store{Store: st, keys: map[registry.LeaseID]map[string]bool{}}
}

// ChecksLeases implements registry.Store.
func (s *Store) ChecksLeases(context.Context, int) bool { return true }

// Txn implements registry.Store.
func (s *Store) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	s.mu.Lock()
	puts, checks := leasedPuts(t), 0
	for _, op := range puts {
		checks += len(s.keys[op.Lease])
	}
	s.most = max(s.most, checks)
	for _, op := range puts {
		if s.keys[op.Lease] == nil {
			s.keys[op.Lease] = map[string]bool{}
		}
		s.keys[op.Lease][op.Key] = true
	}
	s.mu.Unlock()
	return s.Store.Txn(ctx, t)
}

func leasedPuts(t registry.Txn) (puts []registry.Op) {
	for _, op := range slices.Concat(t.Then, t.Else) {
		switch {
		case op.Kind == registry.OpTxn:
			puts = append(puts, leasedPuts(*op.Txn)...)
		case op.Kind == registry.OpPut && op.Lease != 0:
			puts = append(puts, op)
		}
	}
	return puts
}

// WantShort fails the test unless some lease has got so many keys, and all in short transactions.
func (s *Store) WantShort(t testing.TB, keys int) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	largest := 0
	for _, of := range s.keys {
		largest = max(largest, len(of))
	}
	if largest < keys {
		t.Errorf("the largest lease has %d keys, want at least %d", largest, keys)
	}
	// Writers do not count the few other keys of their leases, such as a registration.
	if limit := registry.MaxLeaseChecks * 11 / 10; s.most > limit {
		t.Errorf("one transaction costs etcd %d checks, want at most %d", s.most, limit)
	}
}
