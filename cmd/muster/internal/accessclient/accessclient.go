// Package accessclient has what the commands for users and for ACLs share.
package accessclient

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// Client is a client with a copy of the users and ACLs from the start of the command.
type Client struct {
	*connect.Client
	access.Editor
}

// With is connect.WithTool for the commands of users and ACLs.
func With(ctx context.Context, c *cli.Command, f func(ctx context.Context, cl *Client) error) error {
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		loaded, err := Load(ctx, cl)
		if err != nil {
			return err
		}
		return f(ctx, loaded)
	})
}

// Load reads the users and ACLs.
func Load(ctx context.Context, cl *connect.Client) (*Client, error) {
	table, err := access.Load(ctx, cl.Store, cl.Root)
	return &Client{Client: cl, Editor: access.Editor{Store: cl.Store, Table: table}}, err
}

// NoticeDamage tells the user of the unreadable records below prefix.
func (cl *Client) NoticeDamage(c *cli.Command, prefix string) {
	for _, d := range cl.Table.Damages(prefix) {
		output.Notice(c, "cannot read %s (%v): %s; to remove it, run: %s", d.Key, d.Err, d.Effect, d.Remedy)
	}
}

// Enforcement says which live daemons refuse requests.
type Enforcement struct {
	Enforced bool               `json:"enforced"` // by all, and there is at least one
	Brokers  map[string][]int32 `json:"brokers"`  // by their --acls
}

// ReadEnforcement reads the --acls of the live daemons.
func ReadEnforcement(ctx context.Context, cl *connect.Client) (Enforcement, error) {
	brokers, bad, err := registry.LiveBrokers(ctx, cl.Store, cl.Root)
	cl.Warn(bad)
	e := Enforcement{Brokers: map[string][]int32{}}
	for _, id := range slices.Sorted(maps.Keys(brokers)) {
		mode := cmp.Or(brokers[id].ACLs, access.ModeOff)
		e.Brokers[mode] = append(e.Brokers[mode], id)
	}
	e.Enforced = len(bad) == 0 && len(e.Brokers) == 1 && e.Brokers[access.ModeEnforce] != nil
	return e, err
}

// NoticeGaps names the daemons that do not enforce ACLs.
func (e Enforcement) NoticeGaps(c *cli.Command) {
	if len(e.Brokers) == 0 {
		output.Notice(c, "no daemon is running; only daemons with --acls enforce apply ACLs")
	}
	for _, mode := range slices.Sorted(maps.Keys(e.Brokers)) {
		if mode != access.ModeEnforce {
			output.Notice(c, "ACLs are not enforced: --acls is %s on daemon %s, so every request is served there", mode, safetext.Ranges(e.Brokers[mode]))
		}
	}
}

// UserName returns the name of the user that text names, with or without "User:".
func UserName(text string) string { return strings.TrimPrefix(text, access.UserPrefix) }

// otherSubjectForm matches a certificate's subject as openssl and keytool print it by default.
var otherSubjectForm = regexp.MustCompile(`^(subject=|/[A-Z]+=|[A-Z]+ = |[A-Z]+=.*[^\\], [A-Z]+=)`)

// numberedAttribute matches common attributes to which those tools give a name, and RFC 2253 does not.
var numberedAttribute = regexp.MustCompile(`(?i)(^|,)(emailAddress|serialNumber)=`)

// CheckSpelling refuses a user's name that is unlikely to match the client that is meant.
func CheckSpelling(name string) error {
	switch {
	case strings.TrimSpace(name) != name:
		return cmdline.WrongUse("user %q: remove the white space around the name", name)
	case strings.HasPrefix(strings.ToLower(name), strings.ToLower(access.UserPrefix)):
		return cmdline.WrongUse("user %q: want NAME or User:NAME", name)
	case otherSubjectForm.MatchString(name):
		return cmdline.WrongUse("user %q: write a subject like CN=carol,O=shop, as it follows subject= in: openssl x509 -noout -subject -nameopt RFC2253,-esc_msb", name)
	case numberedAttribute.MatchString(name):
		return cmdline.WrongUse("user %q: as in Kafka, a principal has an e-mail address or serial number as OID=#HEX; copy it from a refusal in the daemon's log", name)
	}
	return nil
}

// NeedsNoRecord reports whether a client can have that name although no such user is stored.
func NeedsNoRecord(name string) bool {
	return name == access.Wildcard || name == UserName(access.Anonymous) || strings.Contains(name, "=")
}

// NoUser returns the error for a user that does not exist.
func NoUser(name string) error {
	return fmt.Errorf("no user %q; see: muster users list", name)
}

// NoticeUnknownUser points out a name that may be misspelt.
func (cl *Client) NoticeUnknownUser(c *cli.Command, principal string) {
	name := UserName(principal)
	if _, exists := cl.Table.User(name); !exists && !NeedsNoRecord(name) && principal != access.ViewerUser {
		output.Notice(c, "there is %v", NoUser(name))
	}
}

// FromBackupFlag is the flag --access-from-backup of the commands that restore a backup.
func FromBackupFlag() cli.Flag {
	return &cli.BoolFlag{Name: "access-from-backup", Usage: "take the backup's users, profiles and ACLs even if the node has a newer copy, which undoes the revocations since the backup"}
}

// RemoveUser deletes the user that text names, and reports false if an earlier run has done so. It also takes the
// last part of an unreadable record's key, because such a key may be that of no name.
func (cl *Client) RemoveUser(ctx context.Context, text string) (deleted bool, err error) {
	revocation := access.DeletionOf(UserName(text))
	key := access.UsersPrefix(cl.Root) + text
	if path, _ := access.UserPath(cl.Root, UserName(text)); path != key && cl.Table.Unreadable()[key] != nil {
		if err := cl.BeginRevocation(ctx, revocation); err != nil {
			return false, err
		}
		if _, err := cl.Client.Store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Delete(key)}}); err != nil {
			return false, fmt.Errorf("delete %s: %w", key, err)
		}
		return true, nil
	}
	err = cl.ChangeUser(ctx, UserName(text), func(u *access.User, exists bool) (bool, error) {
		deleted = exists
		if !exists {
			return false, cl.UnlessRepeated(ctx, revocation, cl.ExplainNoUser(u.Name))
		}
		return false, cl.BeginRevocation(ctx, revocation)
	})
	return deleted, err
}

// ExplainNoUser is NoUser, with a hint where there is one.
func (cl *Client) ExplainNoUser(name string) error {
	if n := cl.CountACLs(name); n > 0 {
		return fmt.Errorf("no user %q, but the name has %s; see: muster acls list --user %s", name, safetext.Count(n, "ACL"), safetext.ShellWord(name))
	}
	return NoUser(name)
}

// CountACLs counts the ACLs that name a user.
func (cl *Client) CountACLs(name string) int {
	return len(cl.Table.ACLs(func(a access.ACL) bool { return a.Principal == access.UserPrefix+name }))
}

// CheckReadable returns an error if the user's record exists but cannot be parsed.
func (cl *Client) CheckReadable(name string) error {
	key, err := access.UserPath(cl.Root, name)
	if damages := cl.Table.Damages(key); len(damages) > 0 && damages[0].Key == key {
		return fmt.Errorf("cannot read user %q (%w); to remove it, run: %s", name, damages[0].Err, damages[0].Remedy)
	}
	return err
}
