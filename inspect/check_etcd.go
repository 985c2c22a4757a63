package inspect

import (
	"context"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// checkEtcd returns the findings about etcd itself, or none for another kind of store.
func (d *Doctor) checkEtcd(ctx context.Context) ([]Finding, error) {
	store, ok := d.Store.(interface {
		Health(context.Context, registry.Root) (etcdclient.Health, error)
	})
	if !ok {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	h, err := store.Health(ctx, d.Root)
	if err != nil {
		return nil, err
	}
	var list []Finding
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
	// An old version works, so it does not make the registry unhealthy.
	version := etcdclient.Health{Version: h.Version, Restricted: h.Restricted}
	h.Version, h.Restricted = "", false
	add(CodeEtcdFilling, h.Warnings()...)
	add(CodeEtcdOutdated, version.Warnings()...)
	return list, nil
}
