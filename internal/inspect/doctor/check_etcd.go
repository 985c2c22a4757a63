package doctor

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// largeDatabase is the size from which etcd is slow to start, to defragment and to copy to a
// new member.
const largeDatabase = 2 << 30

// Etcd is what only etcd can tell; *etcdclient.Store is one, and describes the methods.
type Etcd interface {
	Members(ctx context.Context) (int, error)
	Health(ctx context.Context, root registry.Root) (etcdclient.Health, error)
	CheckLimits(ctx context.Context, root registry.Root) error
}

// etcdMembers returns the number of etcd's members, or 0 if that is unknown.
func (d *Doctor) etcdMembers(ctx context.Context) int {
	if d.Etcd == nil {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	n, _ := d.Etcd.Members(ctx) // only an advice depends on it
	return n
}

// checkEtcd returns the findings about etcd itself. open is as in [etcdclient.Health].
func (d *Doctor) checkEtcd(ctx context.Context) (list []Finding, open bool, _ error) {
	if d.Etcd == nil {
		return nil, false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	h, err := d.Etcd.Health(ctx, d.Root)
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
	if err := d.Etcd.CheckLimits(ctx, d.Root); errors.Is(err, registry.ErrTxnLimit) { // other failures show in the examination
		add(CodeEtcdLimited, err.Error())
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

// checkRoot looks for registries under other spellings of the root: with a slash too many at any
// place, or without the first one. It looks outside the root only in an open etcd, which has no roles.
func (d *Doctor) checkRoot(ctx context.Context, open bool) (list []Finding, _ error) {
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	if err := d.Root.Check(ctx, d.Store, nil); err != nil {
		return nil, err
	}
	for _, other := range misspellings(d.Root) {
		if !open && !strings.HasPrefix(other.Prefix(), d.Root.Prefix()) {
			continue
		}
		// Other programs may share the etcd, so only Muster's own directories count.
		for _, dir := range []string{other.Key("/brokers/"), other.Groups()} {
			res, err := d.Store.Range(ctx, registry.RangeRequest{Key: dir, Prefix: true, KeysOnly: true, Limit: 1})
			if err != nil && !errors.Is(err, registry.ErrPermission) {
				return nil, fmt.Errorf("look for keys under %q: %w", dir, err)
			}
			if len(res.KVs) > 0 {
				what := fmt.Sprintf("the root %q has keys, with the prefix %q", string(other), other.Prefix())
				list = append(list, newFinding(CodeRootMisspelled, registry.Location{Path: "/"}, what))
				break
			}
		}
	}
	return list, nil
}

// misspellings returns the roots to look under. The check misses a registry whose keys the caller may not read.
func misspellings(root registry.Root) []registry.Root {
	if parsed, _ := registry.ParseRoot(root.String()); parsed != root {
		return []registry.Root{root}
	}
	list := []registry.Root{root + "/", root + "//"}
	if root != "" {
		list = append(list, root[1:], root[1:]+"/")
	}
	for i, c := range root {
		if c == '/' {
			list = append(list, root[:i]+"/"+root[i:])
		}
	}
	return list
}
