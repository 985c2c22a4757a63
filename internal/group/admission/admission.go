// Package admission asks the coordinator of a Kafka group in phase dual to let a member register.
// The coordinator first gives its Kafka clients stand-ins, and then deletes the protocol key.
package admission

import (
	"context"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

const (
	minPause = 5 * time.Millisecond
	maxPause = 200 * time.Millisecond
	// maxReason bounds what is repeated of a value in the registry.
	maxReason = 1024
)

// Refusal says why a Kafka group admits no member of the registry, or what to do about it.
type Refusal string

func (r Refusal) Error() string { return registry.ErrGroupProtocol.Error() + "; " + string(r) }

// Unwrap returns registry.ErrGroupProtocol.
func (Refusal) Unwrap() error { return registry.ErrGroupProtocol }

// WrongPhase returns the refusal by a group that is not in phase dual.
func WrongPhase(group string) Refusal {
	return Refusal("to share the group with them, run: muster offsets migrate rollback " + safetext.ShellWord(group))
}

// Check reports whether a group is closed by its protocol key. It returns a Refusal if asking
// would not open it.
func Check(ctx context.Context, st registry.Store, root registry.Root, group string) (closed bool, err error) {
	res, err := st.Txn(ctx, registry.Txn{Then: reads(root.Group(group))})
	if err != nil {
		return false, err
	}
	return judge(group, res)
}

// CheckMember fails as Check does. By the same request it reads the registration under id, which is
// zero if there is none.
func CheckMember(ctx context.Context, st registry.Store, root registry.Root, group, id string) (registration registry.KV, _ error) {
	paths := root.Group(group)
	res, err := st.Txn(ctx, registry.Txn{Then: append(reads(paths), registry.Get(paths.ID(id)))})
	if err != nil {
		return registration, err
	}
	if kvs := res.Items[len(res.Items)-1].KVs; len(kvs) > 0 {
		registration = kvs[0]
	}
	_, err = judge(group, res)
	return registration, err
}

// reads returns the operations whose results judge needs.
func reads(paths registry.GroupPaths) []registry.Op {
	return []registry.Op{registry.Get(paths.Protocol()), registry.Get(paths.Migration())}
}

func judge(group string, res registry.TxnResult) (closed bool, _ error) {
	switch {
	case len(res.Items[0].KVs) == 0:
		return false, nil
	case isShare(res.Items[0].KVs[0]):
		return true, Refusal("it is a share group, which only Kafka's share consumers can join")
	case !registry.InDual(res.Items[1].KVs):
		return true, WrongPhase(group)
	}
	return true, nil
}

func isShare(protocol registry.KV) bool {
	rec, _ := registry.ParseProtocol(protocol) // any value closes the group
	return rec.Type == registry.ProtocolShare
}

// Ask returns when the member with that id and lease can register. Any error but a Refusal calls
// for another try. The request keeps the group open until the member has registered.
func Ask(ctx context.Context, st registry.Store, root registry.Root, group, id string, lease registry.LeaseID) error {
	key, backoff := root.Group(group).Joining(id), pause.Backoff{Min: minPause, Max: maxPause}
	for {
		closed, err := Check(ctx, st, root, group)
		if closed && err == nil {
			err = request(ctx, st, key, lease)
		}
		switch _, refused := err.(Refusal); {
		case refused:
			// After a failure, the key goes with the lease.
			_, _ = st.Txn(ctx, registry.Txn{If: []registry.Cond{registry.HeldBy(key, lease)}, Then: []registry.Op{registry.Delete(key)}})
			return err
		case err != nil:
			return fmt.Errorf("ask the coordinator of group %s for admission: %w", group, err)
		case !closed:
			return nil
		case !backoff.Wait(ctx):
			return fmt.Errorf("the coordinator of group %s has not admitted the member yet: %w", group, context.Cause(ctx))
		}
	}
}

// request writes the request unless it exists, and returns the coordinator's refusal.
func request(ctx context.Context, st registry.Store, key string, lease registry.LeaseID) error {
	res, err := st.Txn(ctx, registry.Txn{If: []registry.Cond{registry.HeldBy(key, lease)},
		Then: []registry.Op{registry.Get(key)}, Else: []registry.Op{registry.Put(key, nil, lease)}})
	if err == nil && res.Succeeded && len(res.Items[0].KVs[0].Value) > 0 {
		return Refusal(safetext.Abridge(string(res.Items[0].KVs[0].Value), maxReason))
	}
	return err
}
