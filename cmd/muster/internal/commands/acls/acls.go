// Package acls implements muster acls.
package acls

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
)

// Command returns muster acls.
func Command() *cli.Command {
	return &cli.Command{
		Name:  "acls",
		Usage: "grant, show, check and revoke the permissions of users",
		Commands: []*cli.Command{
			{
				Name: "create", Usage: "allow or deny operations on a resource",
				Description: "Needs --user, --operation and a resource; the name '*' covers all resources of its type. Flags may be repeated,\n" +
					"and --operation and --host take commas. Each combination is one ACL. It is no error if an ACL exists.",
				Flags: aclFlags(accessclient.WaitFlag()), Action: createACLs,
			},
			{
				Name: "list", Usage: "list all ACLs, or those that the flags select",
				Flags:  aclFlags(&cli.BoolFlag{Name: "match", Usage: "also list the ACLs that cover the user or the resource by '*' or a prefix"}),
				Action: listACLs,
			},
			checkACLsCommand(),
			{
				Name: "delete", Usage: "delete ACLs",
				Description: "Deletes exactly the ACLs that create makes from the same flags. If one of them is missing, it deletes nothing.\n" +
					"The repeat of a deletion succeeds, and waits for the daemons again.",
				Flags: aclFlags(
					&cli.BoolFlag{Name: "all", Usage: "delete all ACLs that list shows for the same flags, including denies; needs --user or a resource"},
					&cli.StringSliceFlag{Name: "id", Usage: "`ID` of an ACL to delete, even an unreadable one; list -o json shows the ids"},
					accessclient.WaitFlag(),
				),
				Action: deleteACLs,
			},
			lowerModeCommand(),
		},
	}
}

func sayACLs(w io.Writer, label string, acls []accessclient.ACLFacts) {
	for _, a := range acls {
		output.Say(w, "%s: %s", label, a)
	}
}

func listACLs(ctx context.Context, c *cli.Command) error {
	f, err := readACLFilter(c)
	if err != nil {
		return err
	}
	return accessclient.With(ctx, c, func(_ context.Context, cl *accessclient.Client) error {
		entries, wider := cl.Table.ACLs(f.selects), cl.Table.ACLs(f.selectsWidely)
		defer cl.NoticeDamage(c, access.ACLsPrefix(cl.Root))
		switch {
		case c.Bool("match"):
			entries = wider
		case output.WantsData(c):
		case len(wider) > len(entries):
			defer output.Notice(c, "--match shows %s with '*' or a prefix", safetext.Count(len(wider)-len(entries), "more ACL"))
		case len(entries) == 0 && f.isEmpty():
			defer output.Notice(c, "none yet: muster acls create --user NAME --operation read --topic TOPIC")
		}
		list := cl.FactsOfACLs(entries...)
		return output.Show(c, list, func(w io.Writer) { accessclient.PrintACLs(w, list) })
	})
}

// createdACLs is the result of acls create.
type createdACLs struct {
	Created []accessclient.ACLFacts `json:"created"`
	Existed []accessclient.ACLFacts `json:"existed"`
}

func createACLs(ctx context.Context, c *cli.Command) error {
	f, err := readACLFilter(c)
	if err != nil {
		return err
	}
	f, whole := f.exact()
	if !whole {
		return cmdline.WrongUse(wantWholeACL)
	}
	for _, a := range f.combinations() {
		if err := checkNewACL(a); err != nil {
			return err
		}
	}
	effect := accessclient.Grants
	if c.Bool("deny") {
		effect = accessclient.Revokes
	}
	return accessclient.Change(ctx, c, func(ctx context.Context, cl *accessclient.Client) (accessclient.Effect, error) {
		daemons, err := accessclient.ReadEnforcement(ctx, cl.Client)
		if err != nil {
			return effect, err
		}
		stored, missing := findACLs(cl, f)
		if err := cl.CreateACLs(ctx, missing); err != nil {
			return effect, err
		}
		r := createdACLs{[]accessclient.ACLFacts{}, cl.FactsOfACLs(stored...)}
		for _, a := range missing {
			r.Created = append(r.Created, cl.FactsOfACLs(access.Entry{Key: a.Path(cl.Root), ACL: a})...)
		}
		err = output.Show(c, r, func(w io.Writer) {
			sayACLs(w, "created", r.Created)
			sayACLs(w, "exists already", r.Existed)
		})
		noticeSurprises(c, cl, f)
		daemons.NoticeGaps(c)
		return effect, err
	})
}

// findACLs returns the stored ACLs of an exact filter, and those that it names in vain.
func findACLs(cl *accessclient.Client, f aclFilter) (stored []access.Entry, missing []access.ACL) {
	stored = cl.Table.ACLs(f.selects)
	found := map[access.ACL]bool{}
	for _, e := range stored {
		e.Host = canonicalHost(e.Host)
		found[e.ACL] = true
	}
	return stored, slices.DeleteFunc(f.combinations(), func(a access.ACL) bool { return found[a] })
}

// noticeSurprises points out new ACLs that are valid, but may not do what was meant.
func noticeSurprises(c *cli.Command, cl *accessclient.Client, f aclFilter) {
	for _, principal := range f.principals {
		cl.NoticeUnknownUser(c, principal)
		if u, _ := cl.Table.User(accessclient.UserName(principal)); u.Super {
			output.Notice(c, "%s is a super user, to whom no ACL applies", u.Name)
		} else if u.IsAgent() {
			output.Notice(c, "%s is the user of agents, to whom no ACL applies", u.Name)
		}
	}
	for _, r := range f.resources {
		if r.Name != access.Wildcard && strings.ContainsAny(r.Name, "*,") {
			output.Notice(c, "%q is one name, not a list or pattern; for several, repeat --%s or use --prefix", r.Name, r.Type)
		}
	}
}

// deletedACLs is the result of acls delete.
type deletedACLs struct {
	Deleted []accessclient.ACLFacts `json:"deleted"`
}

func deleteACLs(ctx context.Context, c *cli.Command) error {
	f, err := readACLFilter(c)
	exact, whole := f.exact()
	ids, all := c.StringSlice("id"), c.Bool("all")
	switch {
	case err != nil:
		return err
	case len(ids) > 0 && (all || !f.isEmpty()):
		return cmdline.WrongUse("want either --id or the flags that describe an ACL")
	case all && f.principals == nil && f.resources == nil:
		return cmdline.WrongUse("--all would delete ACLs of all users on all resources: add --user, " + wantResource)
	case len(ids) == 0 && !all && !whole:
		return cmdline.WrongUse(wantWholeACL + "; with --all, fewer flags delete every ACL that they select")
	}
	revocation := access.Revocation(fmt.Sprintf("acls %q %t %#v", ids, all, f))
	return accessclient.Change(ctx, c, func(ctx context.Context, cl *accessclient.Client) (effect accessclient.Effect, err error) {
		var entries []access.Entry
		switch {
		case len(ids) > 0:
			entries, err = aclsByID(cl, ids)
		case all:
			entries = cl.Table.ACLs(f.selects)
		default:
			entries, err = aclsExactly(cl, exact)
		}
		if err == nil && len(entries) == 0 {
			err = errors.New("no ACL matches")
		}
		if len(entries) == 0 && !c.Bool("deny") && namesDeletedUsers(ctx, cl, f) {
			err = nil
		}
		if err != nil {
			err = cl.UnlessRepeated(ctx, revocation, fmt.Errorf("nothing was deleted: %w; see: muster acls list", err))
		} else {
			err = cl.BeginRevocation(ctx, revocation)
		}
		if err == nil {
			err = cl.DeleteACLs(ctx, entries)
		}
		if err != nil {
			return effect, err
		}
		// A repeat no longer finds the ACLs, so only its flags can tell that they were denies.
		onlyDenies := c.Bool("deny") || len(entries) > 0 && !slices.ContainsFunc(entries, func(e access.Entry) bool { return !e.Deny })
		if !onlyDenies {
			effect = accessclient.Revokes
		}
		r := deletedACLs{cl.FactsOfACLs(entries...)}
		return effect, output.Show(c, r, func(w io.Writer) {
			sayACLs(w, "deleted", r.Deleted)
			if len(entries) == 0 {
				output.Say(w, "those ACLs are already deleted")
			}
		})
	})
}

// namesDeletedUsers reports whether the filter is for users whose grants have gone with them.
func namesDeletedUsers(ctx context.Context, cl *accessclient.Client, f aclFilter) bool {
	for _, principal := range f.principals {
		name := accessclient.UserName(principal)
		_, exists := cl.Table.User(name)
		if deleted, _ := cl.Remembers(ctx, access.DeletionOf(name)); exists || !deleted { // the caller's next read reports an error
			return false
		}
	}
	return f.principals != nil
}

// aclsExactly also returns the stored ACLs if one is missing. The repeat of a deletion that has failed halfway deletes those.
func aclsExactly(cl *accessclient.Client, f aclFilter) ([]access.Entry, error) {
	stored, missing := findACLs(cl, f)
	if len(missing) == 0 {
		return stored, nil
	}
	a := missing[0]
	err := fmt.Errorf("there is no ACL %q", accessclient.ACLFacts{ACL: &a})
	similar := cl.Table.ACLs(func(b access.ACL) bool {
		return b.Principal == a.Principal && b.Resource == a.Resource && (b.Operation == a.Operation || b.Operation == access.All)
	})
	if len(similar) > 0 {
		err = fmt.Errorf("%w, but there is %q", err, accessclient.ACLFacts{ACL: &similar[0].ACL})
	}
	return stored, err
}

// aclsByID is like aclsExactly.
func aclsByID(cl *accessclient.Client, ids []string) (entries []access.Entry, err error) {
	byKey := map[string]access.Entry{}
	for _, e := range cl.Table.ACLs(nil) {
		byKey[e.Key] = e
	}
	for key := range cl.Table.Unreadable() {
		byKey[key] = access.Entry{Key: key}
	}
	for _, id := range ids {
		e, ok := byKey[access.ACLsPrefix(cl.Root)+id]
		if ok {
			entries = append(entries, e)
		} else if err == nil {
			err = fmt.Errorf("no ACL has the id %q", id)
		}
	}
	return entries, err
}
