package acls

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry"
)

// requestFlags name who does what to which resource. They are slices even for a command that
// wants one value, because package cli would silently keep only the last.
func requestFlags(more ...cli.Flag) []cli.Flag {
	return connect.Flags(append([]cli.Flag{
		&cli.StringSliceFlag{Name: "user", Usage: "`NAME`, User:NAME, a certificate's subject, ANONYMOUS, or '*' for all users"},
		&cli.StringSliceFlag{Name: "operation", Config: cmdline.Trimmed(), Usage: "read, write, create, delete, alter, describe, describe-configs, alter-configs, cluster-action, idempotent-write or all"},
		&cli.StringSliceFlag{Name: "topic", Usage: "`NAME` of a topic"},
		&cli.StringSliceFlag{Name: "group", Usage: "`NAME` of a group"},
		&cli.StringSliceFlag{Name: "transactional-id", Usage: "`ID` of a transactional producer"},
		&cli.BoolFlag{Name: "cluster", Usage: "the resource is the cluster"},
	}, more...)...)
}

// aclFlags name the fields of ACLs.
func aclFlags(more ...cli.Flag) []cli.Flag {
	return requestFlags(append([]cli.Flag{
		&cli.BoolFlag{Name: "prefix", Usage: "the ACL covers all names that begin with the given one"},
		&cli.BoolFlag{Name: "deny", Usage: "the ACL denies; a deny wins over every allow"},
		&cli.StringSliceFlag{Name: "host", Config: cmdline.Trimmed(), Usage: "`NETWORK` or address of the clients to which the ACL is limited"},
	}, more...)...)
}

// aclFilter holds the values of aclFlags. A field without values selects every ACL.
type aclFilter struct {
	principals, hosts []string
	operations        []access.Operation
	resources         []access.Resource
	prefixed, deny    []bool
}

func readACLFilter(c *cli.Command) (f aclFilter, err error) {
	// An unset shell variable must not widen a filter.
	for _, flag := range []string{"user", "topic", "group", "transactional-id"} {
		if slices.Contains(c.StringSlice(flag), "") {
			return f, cmdline.WrongUse("--%s is empty", flag)
		}
	}
	for _, text := range c.StringSlice("user") {
		f.principals = append(f.principals, access.UserPrefix+accessclient.UserName(text))
	}
	for _, text := range cmdline.CommaValues(c, "operation") {
		var op access.Operation
		if err := op.UnmarshalText([]byte(text)); err != nil {
			return f, cmdline.WrongUse("--operation: %w", err)
		}
		f.operations = append(f.operations, op)
	}
	for _, text := range cmdline.CommaValues(c, "host") {
		if _, err := access.ParseNetwork(text); err != nil && text != access.Wildcard {
			return f, cmdline.WrongUse("--host %w", err)
		}
		f.hosts = append(f.hosts, canonicalHost(text))
	}
	for _, kind := range []access.ResourceType{access.TypeTopic, access.TypeGroup, access.TypeTransactionalID} {
		for _, name := range c.StringSlice(kind.String()) {
			f.resources = append(f.resources, access.Resource{Type: kind, Name: name})
		}
	}
	if c.Bool("cluster") {
		f.resources = append(f.resources, access.Cluster())
	}
	if c.IsSet("prefix") {
		f.prefixed = []bool{c.Bool("prefix")}
	}
	if c.IsSet("deny") {
		f.deny = []bool{c.Bool("deny")}
	}
	return f, cmdline.NoArguments(c)
}

// canonicalHost returns one spelling for each host of an ACL. A single address has no length,
// as in Kafka.
func canonicalHost(text string) string {
	switch network, err := access.ParseNetwork(text); {
	case err != nil:
		return text
	case network.IsSingleIP():
		return network.Addr().String()
	default:
		return network.String()
	}
}

func admits[T comparable](values []T, v T) bool { return values == nil || slices.Contains(values, v) }

func (f aclFilter) selects(a access.ACL) bool {
	return admits(f.principals, a.Principal) && admits(f.operations, a.Operation) && admits(f.resources, a.Resource) &&
		admits(f.prefixed, a.Prefixed) && admits(f.deny, a.Deny) && admits(f.hosts, canonicalHost(a.Host))
}

// selectsWidely also selects the ACLs that cover f's users and resources without naming them.
func (f aclFilter) selectsWidely(a access.ACL) bool {
	if a.Principal == access.Everybody {
		f.principals = nil
	}
	if slices.ContainsFunc(f.resources, func(r access.Resource) bool { return a.Type == r.Type && a.Covers(r.Name) }) {
		f.resources = nil
	}
	return f.selects(a)
}

func (f aclFilter) isEmpty() bool {
	return len(f.principals)+len(f.hosts)+len(f.operations)+len(f.resources)+len(f.prefixed)+len(f.deny) == 0
}

const (
	wantResource = "--topic, --group, --transactional-id or --cluster"
	wantWholeACL = "want --user, --operation, and one of " + wantResource
)

// exact gives the optional fields their defaults, and reports whether all others have values.
func (f aclFilter) exact() (aclFilter, bool) {
	if f.hosts == nil {
		f.hosts = []string{access.Wildcard}
	}
	f.prefixed, f.deny = []bool{slices.Contains(f.prefixed, true)}, []bool{slices.Contains(f.deny, true)}
	return f, f.principals != nil && f.operations != nil && f.resources != nil
}

// combinations returns the distinct ACLs that an exact filter names.
func (f aclFilter) combinations() (acls []access.ACL) {
	seen := map[access.ACL]bool{}
	for _, r := range f.resources {
		for _, principal := range f.principals {
			for _, op := range f.operations {
				for _, host := range f.hosts {
					a := access.ACL{Principal: principal, Host: host, Operation: op, Deny: f.deny[0], Resource: r, Prefixed: f.prefixed[0]}
					if !seen[a] {
						seen[a], acls = true, append(acls, a)
					}
				}
			}
		}
	}
	return acls
}

// checkNewACL refuses an ACL that would not apply to the requests that it seems to name.
func checkNewACL(a access.ACL) error {
	if err := a.Validate(); err != nil {
		return cmdline.WrongUse("%w", err)
	}
	switch {
	case a.Prefixed && a.Type == access.TypeCluster:
		return cmdline.WrongUse("--prefix does not apply to --cluster")
	case a.Prefixed && a.Name == access.Wildcard:
		return cmdline.WrongUse("--%s '*' covers all names only without --prefix", a.Type)
	case a.Type == access.TypeTopic && a.Name != access.Wildcard:
		if err := registry.ValidateTopicName(a.Name); err != nil {
			return cmdline.WrongUse("%w; for several topics, repeat --topic or use --prefix", err)
		}
	}
	if err := accessclient.CheckSpelling(accessclient.UserName(a.Principal)); err != nil || a.Operation == access.All {
		return err
	}
	return checkOperation(a.Operation, a.Type)
}

func checkOperation(op access.Operation, kind access.ResourceType) error {
	var names []string
	for o := access.Read; o <= access.TwoPhaseCommit; o++ {
		if kind.Operations()&(1<<o) != 0 {
			names = append(names, o.String())
		}
	}
	if !slices.Contains(names, op.String()) {
		return cmdline.WrongUse("%s is not an operation on a %s: want one of %s", op, kind, strings.Join(names, ", "))
	}
	return nil
}
