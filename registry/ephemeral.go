package registry

import (
	"context"
	"fmt"
	"time"
)

// A Registration is an ephemeral key of this process, which exists as long as the session's
// lease. Revision is its create revision, and distinguishes it from other registrations of
// the same key.
type Registration struct {
	Key      string
	Revision int64
}

// A HeldError reports that a registration or claim failed because someone else holds the key.
type HeldError struct {
	KV   KV
	Left time.Duration // until the holder's lease runs out if not renewed; 0 if unknown
}

func (e *HeldError) Error() string {
	held := fmt.Sprintf("%s is held by %q", e.KV.Key, excerpt(e.KV.Value))
	switch {
	case e.KV.Lease == 0:
		return held + " (without a lease: it stays until somebody deletes it)"
	case e.Left > 0:
		return fmt.Sprintf("%s (lease %s, %.1f s left)", held, LeaseText(e.KV.Lease), e.Left.Seconds())
	}
	return fmt.Sprintf("%s (lease %s)", held, LeaseText(e.KV.Lease))
}

// Register creates an ephemeral key under the session's lease. If the key already exists
// under that lease, Register returns the existing registration, so it is safe to retry after
// a lost reply. If the key has another lease or none, the error wraps a [*HeldError]. That
// includes a key with the caller's own value, which belongs to an earlier session and will
// soon disappear.
//
// A key below [GroupPaths.IDs] is created only while [GroupPaths.Protocol] is absent.
// Otherwise the error wraps [ErrGroupProtocol].
func Register(ctx context.Context, st Store, s *Session, key string, value []byte) (Registration, error) {
	if !s.Alive() {
		return Registration{}, fmt.Errorf("register %s: %w", key, s.Err())
	}
	kv, mine, err := createOwned(ctx, st, key, value, s.Lease())
	if err != nil {
		return Registration{}, fmt.Errorf("register %s: %w", key, err)
	}
	if mine {
		return Registration{Key: key, Revision: kv.ModRevision}, nil
	}
	held := &HeldError{KV: kv}
	if kv.Lease != 0 {
		if left, err := st.Remaining(ctx, kv.Lease); err == nil {
			held.Left = max(left, 0)
		}
	}
	return Registration{}, fmt.Errorf("register: %w", held)
}

// createOwned creates a key unless it exists. It returns the key and reports whether it is
// under lease. Only the lease proves ownership; anyone can write the same value.
func createOwned(ctx context.Context, st Store, key string, value []byte, lease LeaseID) (kv KV, mine bool, err error) {
	t := Txn{If: []Cond{Absent(key)}, Then: []Op{Put(key, value, lease)}, Else: []Op{Get(key)}}
	protocol, member := protocolKeyOf(key)
	if member {
		t.If = append(t.If, Absent(protocol))
	}
	res, err := st.Txn(ctx, t)
	switch {
	case err != nil:
		return KV{}, false, err
	case res.Succeeded:
		return KV{Key: key, CreateRevision: res.Revision, ModRevision: res.Revision, Lease: lease}, true, nil
	case len(res.Items) == 1 && len(res.Items[0].KVs) == 1:
		kv = res.Items[0].KVs[0]
		return kv, kv.Lease == lease, nil
	case member:
		return KV{}, false, ErrGroupProtocol
	}
	return KV{Key: key}, false, nil
}
