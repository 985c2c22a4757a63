// Package ride lets operations ride along with the transaction of other code. That saves a request, and
// the other code keeps its rule to itself.
package ride

import (
	"context"
	"errors"
	"slices"

	"github.com/muster-io/muster/registry"
)

// Store adds Ops to the Then branch of each transaction. It is not safe for concurrent use.
type Store struct {
	registry.Store
	Ops []registry.Op
	// Result has the results of Ops. Its Succeeded is false unless they have run with the latest
	// transaction, and their owner must then make a request of its own.
	Result registry.TxnResult
}

// Along returns a Store with which ops ride along.
func Along(st registry.Store, ops ...registry.Op) *Store { return &Store{Store: st, Ops: ops} }

// Txn implements registry.Store. etcd refuses a whole transaction for one key that the user has no right to,
// so t is then sent again by itself.
func (s *Store) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	s.Result = registry.TxnResult{}
	both := t
	both.Then = slices.Concat(t.Then, s.Ops)
	res, err := s.Store.Txn(ctx, both)
	if errors.Is(err, registry.ErrPermission) {
		return s.Store.Txn(ctx, t)
	}
	if err == nil && res.Succeeded {
		s.Result = res
		s.Result.Items = res.Items[len(t.Then):]
		res.Items = res.Items[:len(t.Then)]
	}
	return res, err
}

// Absent reports whether the reads have run and have found no key. An unknown key is not absent.
func (s *Store) Absent(reads ...registry.Op) bool {
	for i, item := range s.Result.Items {
		if len(item.KVs) > 0 && slices.ContainsFunc(reads, func(op registry.Op) bool { return op.Key == s.Ops[i].Key }) {
			return false
		}
	}
	return s.Result.Succeeded
}

// GetKey returns a key that one of Ops reads, or nil if there is none. It makes a request only if Ops have not run.
func (s *Store) GetKey(ctx context.Context, key string) (*registry.KV, error) {
	if !s.Result.Succeeded {
		kv, _, err := registry.GetKey(ctx, s.Store, key)
		return kv, err
	}
	for _, item := range s.Result.Items {
		if len(item.KVs) == 1 && item.KVs[0].Key == key {
			return &item.KVs[0], nil
		}
	}
	return nil, nil
}

// With returns a Store whose first transaction rides along with one that write sends to the Store that it gets.
// A transaction that has not run by the end of write is sent by itself. If write fails, so does each transaction.
func With(st registry.Store, write func(context.Context, registry.Store) error) registry.Store {
	return &passenger{Store: st, write: write}
}

type passenger struct {
	registry.Store
	write func(context.Context, registry.Store) error // nil once it has run
	err   error                                       // of write
}

func (p *passenger) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	carrier := Along(p.Store, registry.Nested(t))
	if p.write != nil {
		p.err = p.write(ctx, carrier)
		p.write = nil
	}
	switch {
	case p.err != nil:
		return registry.TxnResult{}, p.err
	case !carrier.Result.Succeeded:
		return p.Store.Txn(ctx, t)
	}
	res := *carrier.Result.Items[0].Txn
	res.Revision = carrier.Result.Revision
	return res, nil
}
