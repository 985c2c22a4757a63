package inspect

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/foreign"
	"github.com/muster-io/muster/registry"
)

// maxForeignBranches is how many branches with foreign keys get a finding of their own.
const maxForeignBranches = 20

// checkForeignKeys names what the ZooKeeper port and the backups leave out. A user who may not list the
// whole root gets no finding.
func (d *Doctor) checkForeignKeys(ctx context.Context) (list []Finding, _ error) {
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	branches, err := foreign.Find(ctx, d.Store, d.Root, maxForeignBranches+1)
	if err != nil && !errors.Is(err, registry.ErrPermission) {
		return nil, err
	}
	for i, b := range branches {
		path, what := b.Path, "the ZooKeeper port and the backups leave out keys there, such as "
		if i == maxForeignBranches {
			path, what = "/", fmt.Sprintf("more than %d places have such keys; the next key is ", maxForeignBranches)
		}
		list = append(list, newFinding(CodeForeignKeys, registry.Location{Path: path}, what+safetext.Name(b.First)))
	}
	return list, nil
}
