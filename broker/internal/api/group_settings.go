package api

import (
	"cmp"
	"context"
	"math"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/registry"
)

// GroupAdmin reads and changes the settings of groups, which need not exist.
type GroupAdmin interface {
	// GroupSettings returns the settings of groups, own and inherited.
	GroupSettings(ctx context.Context, groups []string) (map[string][]Setting, error)
	// AlterGroup is AlterTopic for a group. Errors: INVALID_CONFIG.
	AlterGroup(ctx context.Context, group string, changes []SettingChange, replace, validateOnly bool) error
	// ConfiguredGroups returns the groups that have settings of their own.
	ConfiguredGroups() []string
}

// checkConfigGroup refuses the names that cannot be stored.
func checkConfigGroup(name string) error {
	if len(name) > math.MaxInt16 || registry.ValidateGroupName(name) != nil {
		return refuse(kerr.InvalidRequest, "group name %.80q: want 1 to %d bytes, and no NUL", name, math.MaxInt16)
	}
	return nil
}

var errNoGroupSettings = refuse(kerr.InvalidRequest, "this broker has no settings of groups")

func (h *handlers) alterGroup(ctx context.Context, a *alteration) error {
	if h.opts.GroupAdmin == nil {
		return errNoGroupSettings
	}
	if err := cmp.Or(checkConfigGroup(a.name), a.err); err != nil {
		return err
	}
	return h.opts.GroupAdmin.AlterGroup(ctx, a.name, a.Changes, a.Replace, a.ValidateOnly)
}
