package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
)

// accessClient is a client with a copy of the users and ACLs from the start of the command.
type accessClient struct {
	*client
	access.Editor
}

// withAccess is withTool for the commands of users and ACLs.
func withAccess(c *cli.Context, f func(ctx context.Context, cl *accessClient) error) error {
	return withTool(c, func(ctx context.Context, cl *client) error {
		table, err := access.Load(ctx, cl.store, cl.root)
		if err != nil {
			return err
		}
		return f(ctx, &accessClient{cl, access.Editor{Store: cl.store, Table: table}})
	})
}

// noticeDamage tells the user of the unreadable records below prefix.
func (cl *accessClient) noticeDamage(c *cli.Context, prefix string) {
	for _, d := range cl.Table.Damages(prefix) {
		notice(c, "cannot read %s (%v): %s; to remove it, run: %s", d.Key, d.Err, d.Effect, d.Remedy)
	}
}

// enforcement says which live daemons refuse requests.
type enforcement struct {
	Enforced bool               `json:"enforced"` // by all, and there is at least one
	Brokers  map[string][]int32 `json:"brokers"`  // by their --acls
}

func (cl *client) enforcement(ctx context.Context) (enforcement, error) {
	brokers, bad, err := registry.LiveBrokers(ctx, cl.store, cl.root)
	cl.warn(bad)
	e := enforcement{Brokers: map[string][]int32{}}
	for _, id := range slices.Sorted(maps.Keys(brokers)) {
		mode := cmp.Or(brokers[id].ACLs, access.ModeOff)
		e.Brokers[mode] = append(e.Brokers[mode], id)
	}
	e.Enforced = len(bad) == 0 && len(e.Brokers) == 1 && e.Brokers[access.ModeEnforce] != nil
	return e, err
}

func (e enforcement) noticeGaps(c *cli.Context) {
	if len(e.Brokers) == 0 {
		notice(c, "no daemon is running; only daemons with --acls enforce apply ACLs")
	}
	for _, mode := range slices.Sorted(maps.Keys(e.Brokers)) {
		if mode != access.ModeEnforce {
			notice(c, "ACLs are not enforced: --acls is %s on daemon %s, so every request is served there", mode, safetext.Ranges(e.Brokers[mode]))
		}
	}
}

// userName returns the name of the user that text names, with or without "User:".
func userName(text string) string { return strings.TrimPrefix(text, access.UserPrefix) }

// otherSubjectForm matches a certificate's subject as openssl and keytool print it by default.
var otherSubjectForm = regexp.MustCompile(`^(subject=|/[A-Z]+=|[A-Z]+ = |[A-Z]+=.*[^\\], [A-Z]+=)`)

// numberedAttribute matches common attributes to which those tools give a name, and RFC 2253 does not.
var numberedAttribute = regexp.MustCompile(`(?i)(^|,)(emailAddress|serialNumber)=`)

// checkSpelling refuses a user's name that is unlikely to match the client that is meant.
func checkSpelling(name string) error {
	switch {
	case strings.TrimSpace(name) != name:
		return wrongUse("user %q: remove the white space around the name", name)
	case strings.HasPrefix(strings.ToLower(name), strings.ToLower(access.UserPrefix)):
		return wrongUse("user %q: want NAME or User:NAME", name)
	case otherSubjectForm.MatchString(name):
		return wrongUse("user %q: write a subject like CN=carol,O=shop, as it follows subject= in: openssl x509 -noout -subject -nameopt RFC2253,-esc_msb", name)
	case numberedAttribute.MatchString(name):
		return wrongUse("user %q: as in Kafka, a principal has an e-mail address or serial number as OID=#HEX; copy it from a refusal in the daemon's log", name)
	}
	return nil
}

// needsNoRecord reports whether a client can have that name although no such user is stored.
func needsNoRecord(name string) bool {
	return name == access.Wildcard || name == userName(access.Anonymous) || strings.Contains(name, "=")
}

func noUser(name string) error {
	return fmt.Errorf("no user %q; see: muster users list", name)
}

// noticeUnknownUser points out a name that may be misspelt.
func (cl *accessClient) noticeUnknownUser(c *cli.Context, principal string) {
	name := userName(principal)
	if _, exists := cl.Table.User(name); !exists && !needsNoRecord(name) {
		notice(c, "there is %v", noUser(name))
	}
}

// commaValues returns the values of a flag that may be repeated and takes commas.
func commaValues(c *cli.Context, flag string) (values []string) {
	for _, list := range c.StringSlice(flag) {
		for value := range strings.SplitSeq(list, ",") {
			values = append(values, strings.TrimSpace(value))
		}
	}
	return values
}
