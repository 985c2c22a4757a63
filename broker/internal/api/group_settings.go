package api

import (
	"cmp"
	"context"
	"math"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/registry"
)

// checkConfigGroup refuses the names that cannot be stored.
func checkConfigGroup(name string) error {
	if len(name) > math.MaxInt16 || registry.ValidateGroupName(name) != nil {
		return refuse(kerr.InvalidRequest, "group name %.80q: want 1 to %d bytes, and no NUL", name, math.MaxInt16)
	}
	return nil
}

func (h *handlers) alterGroup(ctx context.Context, a *alteration) error {
	if err := cmp.Or(checkConfigGroup(a.name), a.err); err != nil {
		return err
	}
	return h.opts.Admin.AlterGroup(ctx, a.name, a.Changes, a.Replace, a.ValidateOnly)
}
