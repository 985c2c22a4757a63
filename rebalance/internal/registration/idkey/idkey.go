// Package idkey has the transactions on a member's registration that package registration asks for.
// The real driver and the simulated one share them.
package idkey

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/rebalance/internal/registration"
	"github.com/muster-io/muster/registry"
)

// A Key is the registration of the member ID, for the session with Lease. In its methods, departure
// writes a history entry in the same transaction, and may be empty.
type Key struct {
	Store registry.Store
	Group registry.GroupPaths
	ID    string
	Lease registry.LeaseID
}

func (k Key) name() string { return k.Group.ID(k.ID) }

// Reserve turns the registration into a reservation, and returns the window that etcd has granted.
// After an error, the caller must delete the registration.
func (k Key) Reserve(ctx context.Context, window time.Duration, now time.Time, departure []registry.Op) (time.Duration, error) {
	lease, err := k.Store.Grant(ctx, max(window, registry.MinTTL))
	if err != nil {
		return 0, err
	}
	if err = k.moveKeys(ctx, lease.ID, now, departure); err == nil {
		return lease.TTL, nil
	}
	// A write without an answer may have applied, or may yet. Revoking its lease undoes both.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), registration.CallLimit)
	defer cancel()
	if failure := k.Store.Revoke(ctx, lease.ID); failure != nil {
		err = fmt.Errorf("%w; its lease is left to expire: %w", err, failure)
	}
	return 0, err
}

var errRegistrationChanged = errors.New("the registration was deleted or replaced")

// moveKeys marks the registration as reserved, and puts it under lease. The record of the member's
// offset store goes with it, so that the member still counts for a migration during its restart.
func (k Key) moveKeys(ctx context.Context, lease registry.LeaseID, now time.Time, departure []registry.Op) error {
	key := k.name()
	read, err := k.Store.Txn(ctx, registry.Txn{
		If:   []registry.Cond{registry.HeldBy(key, k.Lease)},
		Then: []registry.Op{registry.Get(key), registry.Get(k.Group.Storage(k.ID)), registry.Get(k.Group.Paused())},
	})
	if err != nil {
		return fmt.Errorf("read the registration: %w", err)
	}
	if !read.Succeeded {
		return errRegistrationChanged
	}
	current, storage, paused := read.Items[0].KVs[0], read.Items[1].KVs, read.Items[2].KVs
	rec, err := registry.ParseConsumer(current)
	if err != nil {
		return err
	}
	var orders placement.Record
	if len(paused) > 0 {
		orders, _ = placement.Parse(&paused[0]) // the view has reported a bad record
	}
	if rec.Drained != nil || orders.DrainOf(k.ID, placement.HostOf(k.ID, rec)) != nil {
		return registration.ErrDrained
	}
	rec.Reserved, rec.Notice = strconv.FormatInt(now.UnixMilli(), 10), ""
	value, err := registry.Encode(rec)
	if err != nil {
		return err
	}
	puts := append([]registry.Op{registry.Put(key, value, lease)}, departure...)
	for _, kv := range storage {
		puts = append(puts, registry.Put(kv.Key, kv.Value, lease))
	}
	res, err := k.Store.Txn(ctx, registry.Txn{If: []registry.Cond{registry.ModifiedAt(key, current.ModRevision)}, Then: puts})
	if err != nil {
		return fmt.Errorf("write the reservation: %w", err)
	}
	if !res.Succeeded {
		return errRegistrationChanged
	}
	return nil
}

// TakePlace replaces a reservation by the registration rec, or deletes it. It does nothing if the key has changed.
func (k Key) TakePlace(ctx context.Context, reservation registry.KV, rec registry.ConsumerRecord) error {
	value, err := registry.Encode(rec)
	if err != nil {
		return err
	}
	op := registry.Put(k.name(), value, k.Lease)
	if reserved, _ := registry.ParseConsumer(reservation); !sameSubscription(rec, reserved) {
		// A consumer of Kafka 0.8 watches only the list of ids, and would miss a change in place.
		op = registry.Delete(k.name())
	}
	_, err = k.Store.Txn(ctx, registry.Txn{If: []registry.Cond{registry.ModifiedAt(k.name(), reservation.ModRevision)}, Then: []registry.Op{op}})
	if err != nil {
		return fmt.Errorf("take the reserved place: %w", err)
	}
	return nil
}

func sameSubscription(a, b registry.ConsumerRecord) bool {
	return a.Pattern == b.Pattern && a.ExcludesInternal() == b.ExcludesInternal() && maps.Equal(a.Subscription, b.Subscription)
}

// Withdraw deletes the registration that was written at revision.
func (k Key) Withdraw(ctx context.Context, revision int64, departure []registry.Op) error {
	t := registry.Txn{
		If:   []registry.Cond{registry.ModifiedAt(k.name(), revision)},
		Then: append([]registry.Op{registry.Delete(k.name())}, departure...),
	}
	_, err := k.Store.Txn(ctx, t)
	if errors.Is(err, registry.ErrPermission) {
		t.Then = t.Then[:1]
		_, err = k.Store.Txn(ctx, t)
	}
	return err
}

// Unregister deletes the registration, which notifies the group. If the key is another session's,
// Unregister returns it instead.
func (k Key) Unregister(ctx context.Context, departure []registry.Op) (other registry.KV, _ error) {
	t := registry.Txn{
		If:   []registry.Cond{registry.HeldBy(k.name(), k.Lease)},
		Then: append([]registry.Op{registry.Delete(k.name())}, departure...),
		Else: []registry.Op{registry.Get(k.name())},
	}
	res, err := k.Store.Txn(ctx, t)
	if errors.Is(err, registry.ErrNoSpace) || errors.Is(err, registry.ErrPermission) {
		t.Then = t.Then[:1]
		res, err = k.Store.Txn(ctx, t)
	}
	if err != nil {
		return other, fmt.Errorf("unregister: %w", err)
	}
	if !res.Succeeded && len(res.Items[0].KVs) > 0 {
		other = res.Items[0].KVs[0]
	}
	return other, nil
}
