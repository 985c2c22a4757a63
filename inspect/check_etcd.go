package inspect

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// largeDatabase is the size from which etcd is slow to start, to defragment and to copy to a
// new member.
const largeDatabase = 2 << 30

// etcdMembers returns the number of etcd's members, or 0 if the store does not tell.
func (d *Doctor) etcdMembers(ctx context.Context) int {
	store, ok := d.Store.(interface {
		Members(context.Context) (int, error)
	})
	if !ok {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	n, _ := store.Members(ctx) // only an advice depends on it
	return n
}

// checkEtcd returns the findings about etcd itself, or none for another kind of store. Callers
// rely on getting them from Store alone, so etcd is recognized by its methods. open is as in
// [etcdclient.Health].
func (d *Doctor) checkEtcd(ctx context.Context) (list []Finding, open bool, _ error) {
	store, ok := d.Store.(interface {
		Health(context.Context, registry.Root) (etcdclient.Health, error)
	})
	if !ok {
		return nil, false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	h, err := store.Health(ctx, d.Root)
	if err != nil {
		return nil, false, err
	}
	add := func(code Code, texts ...string) {
		for _, what := range texts {
			list = append(list, newFinding(code, registry.Location{Path: "/"}, what))
		}
	}
	if h.Corrupt {
		add(CodeEtcdCorrupt, "etcd has raised the alarm CORRUPT")
	}
	if h.NoSpace {
		add(CodeEtcdFull, "etcd has raised the alarm NOSPACE")
	}
	if d.CheckLimits != nil {
		if err := d.CheckLimits(ctx, d.Root); errors.Is(err, registry.ErrTxnLimit) { // other failures show in the examination
			add(CodeEtcdLimited, err.Error())
		}
	}
	if h.Size > largeDatabase && !h.NoSpace {
		add(CodeEtcdLarge, fmt.Sprintf("etcd's database has %d MiB, of which %d MiB are in use", h.Size>>20, h.InUse>>20))
	}
	// An old version works, so it does not make the registry unhealthy.
	version := etcdclient.Health{Version: h.Version, Restricted: h.Restricted}
	h.Version, h.Restricted = "", false
	add(CodeEtcdFilling, h.Warnings()...)
	add(CodeEtcdOutdated, version.Warnings()...)
	return list, h.Open, nil
}
