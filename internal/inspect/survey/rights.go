package survey

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// This file finds the groups whose old consumers Muster's ACLs would refuse.

// rights are the ACLs of daemons that enforce them.
type rights struct {
	table *access.Table
	// users are those as which a client without a login can act: the users of networks, and ANONYMOUS last.
	users []string
}

func newRights(table *access.Table) *rights {
	r := &rights{table: table}
	for _, u := range table.Users() {
		if len(u.Networks) > 0 {
			r.users = append(r.users, access.UserPrefix+u.Name)
		}
	}
	r.users = append(r.users, access.Anonymous)
	return r
}

// readRights leaves f.rights nil if no daemon enforces ACLs.
func (f *facts) readRights(ctx context.Context, o Options, brokers []registry.KV) error {
	enforces := func(kv registry.KV) bool {
		_, rec, _ := o.Root.ParseBroker(kv) // the doctor reports an unreadable record
		return rec.ACLs == access.ModeEnforce
	}
	if !slices.ContainsFunc(brokers, enforces) {
		return nil
	}
	table, err := access.Load(ctx, o.Store, o.Root)
	switch {
	case errors.Is(err, registry.ErrPermission):
		f.unknown = append(f.unknown, "whether Muster's ACLs admit the groups is unknown: "+err.Error())
	case err != nil:
		return err
	default:
		f.rights = newRights(table)
	}
	return nil
}

// lacks returns the resources that a user may not read from any host.
func (r *rights) lacks(principal string, needed []access.Resource) []access.Resource {
	client := access.Client{Principal: principal}
	return slices.DeleteFunc(slices.Clone(needed), func(res access.Resource) bool {
		return r.table.Decide(client, access.Read, res).Allowed || len(r.table.Exceptions(client, access.Read, res)) > 0
	})
}

// topicsAtThePort returns those of the group's members at Muster's ZooKeeper port, which cannot log in.
func (s subject) topicsAtThePort() (topics []string) {
	if s.here == nil {
		return nil
	}
	for _, m := range s.here.Description.Members {
		if m.ZooKeeperClient != "" {
			topics = slices.AppendSeq(topics, maps.Keys(m.Subscription))
		}
	}
	slices.Sort(topics)
	return slices.Compact(topics)
}

func (s subject) readsAtThePort() bool { return len(s.topicsAtThePort()) > 0 }

// missingRights returns the user that lacks the fewest of the group's rights, and what it lacks. ZooKeeper has
// only the names of the consumers' hosts, so the survey cannot tell which of several users they will be.
func (s subject) missingRights() (principal string, missing []access.Resource) {
	if s.rights == nil || s.isAtKafka() {
		return "", nil
	}
	topics := s.topicsAtThePort()
	if mayStartAtMuster := s.leaving() || s.usedInZooKeeper() || s.hasNotRunSinceTake(); mayStartAtMuster {
		topics = s.topics()
	} else if len(topics) == 0 {
		return "", nil
	}
	needed := []access.Resource{access.Group(s.name)}
	for _, topic := range topics {
		needed = append(needed, access.Topic(topic))
	}
	for i, user := range s.rights.users {
		if lacks := s.rights.lacks(user, needed); i == 0 || len(lacks) < len(missing) {
			principal, missing = user, lacks
		}
	}
	return principal, missing
}

func (s subject) findMissingACLs() string {
	principal, missing := s.missingRights()
	if len(missing) == 0 {
		return ""
	}
	var names []string
	for _, res := range missing {
		names = append(names, res.Type.String()+" "+safetext.Name(res.Name))
	}
	if principal == access.Anonymous {
		return "the daemons enforce ACLs, and a client without a login may not read " + safetext.List(names, named)
	}
	return fmt.Sprintf("the daemons enforce ACLs, and the user %s may not read %s", safetext.Name(strings.TrimPrefix(principal, access.UserPrefix)), safetext.List(names, named))
}

// grantCommands returns the commands that end the obstacle MissingACLs. The survey sees no producers, so it only reminds of them.
func (s subject) grantCommands() string {
	principal, missing := s.missingRights()
	user, commands := strings.TrimPrefix(principal, access.UserPrefix), ""
	if principal == access.Anonymous && len(s.rights.users) == 1 {
		user = access.SuggestedUser
		commands = "muster users create " + user + " --network NETWORK, with the consumers' network, and then "
	}
	commands += "muster acls create --user " + safetext.ShellWord(user) + " --operation read"
	for _, res := range missing {
		commands += " --" + res.Type.String() + " " + safetext.ShellWord(res.Name)
	}
	return commands + " (old producers also need --operation write on their topics)"
}
