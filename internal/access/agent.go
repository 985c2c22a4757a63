package access

import (
	"errors"
	"strings"

	"github.com/muster-io/muster/registry"
)

// An agent's profile is one file on many hosts, so its rights are fixed: it reads the registry like
// every profile, keeps a key below AgentsPrefix, and reports deaths to the daemons.

// AgentsPrefix is the prefix of the keys of agents.
func AgentsPrefix(root registry.Root) string { return root.Key("/cluster/agents/") }

// IsAgent reports whether the user exists only for an agent's profile.
func (u User) IsAgent() bool { return u.Profile != nil && u.Profile.Agent }

var (
	errAgentWrite = errors.New("an agent's profile may only keep its own key")
	errNoAgent    = errors.New("permission denied: an agent needs a profile that was created with --agent")
	errNoGroup    = errors.New("permission denied: the user of the agent's address needs the right read on its members' groups")
)

func (t *Table) checkAgentWrite(c Client, op registry.Op) error {
	name, below := strings.CutPrefix(op.Key, AgentsPrefix(t.root))
	if op.Kind != registry.OpPut || !below || name == "" || strings.Contains(name, "/") || !c.OwnsLease(op.Lease) {
		return errAgentWrite
	}
	return CheckSize(op, registry.SmallValue)
}

// CheckAgent returns nil if c may report the deaths of a group's members, or with "" those of at least
// one group. Unless needsProfile is set, whoever may be a member of the group may do so.
func (a *Authorizer) CheckAgent(c Client, group string, needsProfile bool) error {
	switch {
	case c.Agent, c.Principal == ClusterPrincipal, c.Profile && a != nil && a.Table.Decide(c, Read, Group(group)).Super:
		return nil
	case needsProfile, c.Profile, c.IsViewer():
		return errNoAgent
	case a.For(c) == nil:
		return nil
	case group == "" && a.Binds(c) && !a.GrantsAny(c, Read, TypeGroup):
		return errNoGroup
	case group != "" && !a.Authorize(c, Read, Group(group)):
		return errNoGroup
	}
	return nil
}
