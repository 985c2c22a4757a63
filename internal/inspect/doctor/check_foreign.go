package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/foreign"
	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/registry"
)

// maxForeignBranches is how many branches with foreign keys get a finding of their own.
const maxForeignBranches = 20

// checkForeignKeys names what the ZooKeeper port and the backups leave out. A user who may not list the
// whole root gets no finding.
func (d *Doctor) checkForeignKeys(ctx context.Context) (list []Finding, _ error) {
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	var branches []foreign.Branch
	leftOutOf, err := d.whatOmitsForeignKeys(ctx)
	if leftOutOf != "" {
		branches, err = foreign.Find(ctx, d.Store, d.Root, maxForeignBranches+1)
	}
	if err != nil && !errors.Is(err, registry.ErrPermission) {
		return nil, err
	}
	for i, b := range branches {
		path, what := b.Path, "keys there are left out of "+leftOutOf+", such as "
		if i == maxForeignBranches {
			path, what = "/", fmt.Sprintf("more than %d places have such keys; the next key is ", maxForeignBranches)
		}
		list = append(list, newFinding(CodeForeignKeys, registry.Location{Path: path}, what+safetext.Name(b.First)))
	}
	return list, nil
}

// whatOmitsForeignKeys returns "" if nothing in this cluster does.
func (d *Doctor) whatOmitsForeignKeys(ctx context.Context) (string, error) {
	if d.Root != "" {
		return "", nil
	}
	res, err := d.Store.Txn(ctx, registry.Txn{Then: []registry.Op{
		{Kind: registry.OpGet, Key: d.Root.Key(registry.EnrollmentsPath), Prefix: true},
		{Kind: registry.OpGet, Key: zkport.Prefix(d.Root), Prefix: true},
	}})
	switch {
	case err != nil:
		return "", fmt.Errorf("read the daemons' enrollments: %w", err)
	case !slices.ContainsFunc(res.Items[0].KVs, func(kv registry.KV) bool { return registry.MayEmbedEtcd(kv.Value) }):
		return "the backups and the ZooKeeper port", nil
	case len(res.Items[1].KVs) > 0:
		return "the ZooKeeper port", nil
	}
	return "", nil
}
