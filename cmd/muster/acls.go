package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/safetext"
)

func aclsCommand() *cli.Command {
	return &cli.Command{
		Name:  "acls",
		Usage: "grant, show, check and revoke the permissions of users",
		Subcommands: []*cli.Command{
			{
				Name: "create", Usage: "allow or deny operations on a resource",
				Description: "Needs --user, --operation and a resource; the name '*' covers all resources of its type. Flags may be repeated,\n" +
					"and --operation and --host take commas. Each combination is one ACL. It is no error if an ACL exists.",
				Flags: aclFlags(), Action: createACLs,
			},
			{
				Name: "list", Usage: "list all ACLs, or those that the flags select",
				Flags:  aclFlags(&cli.BoolFlag{Name: "match", Usage: "also list the ACLs that cover the user or the resource by '*' or a prefix"}),
				Action: listACLs,
			},
			checkACLsCommand(),
			{
				Name: "delete", Usage: "delete ACLs",
				Description: "Deletes exactly the ACLs that create makes from the same flags. If one of them is missing, it deletes nothing.",
				Flags: aclFlags(
					&cli.BoolFlag{Name: "all", Usage: "delete all ACLs that list shows for the same flags, including denies; needs --user or a resource"},
					&cli.StringSliceFlag{Name: "id", KeepSpace: true, Usage: "`ID` of an ACL to delete, even an unreadable one; list -o json shows the ids"},
				),
				Action: deleteACLs,
			},
		},
	}
}

// aclFacts is an ACL as it is shown.
type aclFacts struct {
	ID          string `json:"id"` // the last part of its key
	*access.ACL        // nil if it is unreadable
}

func (cl *accessClient) factsOfACLs(entries ...access.Entry) []aclFacts {
	facts := make([]aclFacts, len(entries))
	for i, e := range entries {
		facts[i].ID = strings.TrimPrefix(e.Key, access.ACLsPrefix(cl.root))
		if e.ACL != (access.ACL{}) {
			facts[i].ACL = &e.ACL
		}
	}
	return facts
}

func (a aclFacts) permission() string {
	if a.Deny {
		return "deny"
	}
	return "allow"
}

func (a aclFacts) String() string {
	if a.ACL == nil {
		return "unreadable ACL " + safetext.Name(a.ID)
	}
	on := resourceText(a.Resource)
	switch {
	case a.Prefixed:
		on = fmt.Sprintf("%ss with prefix %s", a.Type, safetext.Name(a.Name))
	case a.Name == access.Wildcard:
		on = fmt.Sprintf("all %ss", a.Type)
	}
	if a.Host != access.Wildcard {
		on += " from " + a.Host
	}
	return fmt.Sprintf("%s %s %s on %s", a.permission(), safetext.Name(a.Principal), a.Operation, on)
}

func resourceText(r access.Resource) string {
	if r == access.Cluster() {
		return "the cluster"
	}
	return r.Type.String() + " " + safetext.Name(r.Name)
}

func printACLs(w io.Writer, acls []aclFacts) {
	row(w, "PRINCIPAL", "PERMISSION", "OPERATION", "TYPE", "NAME", "PATTERN", "HOSTS")
	for _, a := range acls {
		pattern := "literal"
		if a.Prefixed {
			pattern = "prefixed"
		}
		row(w, cell(a.Principal), a.permission(), a.Operation, a.Type, cell(a.Name), pattern, a.Host)
	}
}

func sayACLs(w io.Writer, label string, acls []aclFacts) {
	for _, a := range acls {
		say(w, "%s: %s", label, a)
	}
}

func listACLs(c *cli.Context) error {
	f, err := readACLFilter(c)
	if err != nil {
		return err
	}
	return withAccess(c, func(_ context.Context, cl *accessClient) error {
		entries, wider := cl.Table.ACLs(f.selects), cl.Table.ACLs(f.selectsWidely)
		defer cl.noticeDamage(c, access.ACLsPrefix(cl.root))
		switch {
		case c.Bool("match"):
			entries = wider
		case wantsData(c):
		case len(wider) > len(entries):
			defer notice(c, "--match shows %s with '*' or a prefix", safetext.Count(len(wider)-len(entries), "more ACL"))
		case len(entries) == 0 && f.isEmpty():
			defer notice(c, "none yet: muster acls create --user NAME --operation read --topic TOPIC")
		}
		list := cl.factsOfACLs(entries...)
		return show(c, list, func(w io.Writer) { printACLs(w, list) })
	})
}

// createdACLs is the result of acls create.
type createdACLs struct {
	Created []aclFacts `json:"created"`
	Existed []aclFacts `json:"existed"`
}

func createACLs(c *cli.Context) error {
	f, err := readACLFilter(c)
	if err != nil {
		return err
	}
	f, whole := f.exact()
	if !whole {
		return wrongUse(wantWholeACL)
	}
	for _, a := range f.combinations() {
		if err := checkNewACL(a); err != nil {
			return err
		}
	}
	return withAccess(c, func(ctx context.Context, cl *accessClient) error {
		daemons, err := cl.enforcement(ctx)
		if err != nil {
			return err
		}
		stored, missing := cl.findACLs(f)
		if err := cl.CreateACLs(ctx, missing); err != nil {
			return err
		}
		r := createdACLs{[]aclFacts{}, cl.factsOfACLs(stored...)}
		for _, a := range missing {
			r.Created = append(r.Created, cl.factsOfACLs(access.Entry{Key: a.Path(cl.root), ACL: a})...)
		}
		err = show(c, r, func(w io.Writer) {
			sayACLs(w, "created", r.Created)
			sayACLs(w, "exists already", r.Existed)
		})
		cl.noticeSurprises(c, f)
		daemons.noticeGaps(c)
		return err
	})
}

// findACLs returns the stored ACLs of an exact filter, and those that it names in vain.
func (cl *accessClient) findACLs(f aclFilter) (stored []access.Entry, missing []access.ACL) {
	stored = cl.Table.ACLs(f.selects)
	found := map[access.ACL]bool{}
	for _, e := range stored {
		e.Host = canonicalHost(e.Host)
		found[e.ACL] = true
	}
	return stored, slices.DeleteFunc(f.combinations(), func(a access.ACL) bool { return found[a] })
}

// noticeSurprises points out new ACLs that are valid, but may not do what was meant.
func (cl *accessClient) noticeSurprises(c *cli.Context, f aclFilter) {
	for _, principal := range f.principals {
		cl.noticeUnknownUser(c, principal)
		if u, _ := cl.Table.User(userName(principal)); u.Super {
			notice(c, "%s is a super user, to whom no ACL applies", u.Name)
		}
	}
	for _, r := range f.resources {
		if r.Name != access.Wildcard && strings.ContainsAny(r.Name, "*,") {
			notice(c, "%q is one name, not a list or pattern; for several, repeat --%s or use --prefix", r.Name, r.Type)
		}
	}
}

// deletedACLs is the result of acls delete.
type deletedACLs struct {
	Deleted []aclFacts `json:"deleted"`
}

func deleteACLs(c *cli.Context) error {
	f, err := readACLFilter(c)
	exact, whole := f.exact()
	ids, all := c.StringSlice("id"), c.Bool("all")
	switch {
	case err != nil:
		return err
	case len(ids) > 0 && (all || !f.isEmpty()):
		return wrongUse("want either --id or the flags that describe an ACL")
	case all && f.principals == nil && f.resources == nil:
		return wrongUse("--all would delete ACLs of all users on all resources: add --user, " + wantResource)
	case len(ids) == 0 && !all && !whole:
		return wrongUse(wantWholeACL + "; with --all, fewer flags delete every ACL that they select")
	}
	return withAccess(c, func(ctx context.Context, cl *accessClient) (err error) {
		var entries []access.Entry
		switch {
		case len(ids) > 0:
			entries, err = cl.aclsByID(ids)
		case all:
			entries = cl.Table.ACLs(f.selects)
		default:
			entries, err = cl.aclsExactly(exact)
		}
		if err == nil && len(entries) == 0 {
			err = errors.New("no ACL matches")
		}
		if err != nil {
			return fmt.Errorf("nothing was deleted: %w; see: muster acls list", err)
		}
		if err := cl.DeleteACLs(ctx, entries); err != nil {
			return err
		}
		r := deletedACLs{cl.factsOfACLs(entries...)}
		return show(c, r, func(w io.Writer) { sayACLs(w, "deleted", r.Deleted) })
	})
}

func (cl *accessClient) aclsExactly(f aclFilter) ([]access.Entry, error) {
	stored, missing := cl.findACLs(f)
	if len(missing) == 0 {
		return stored, nil
	}
	a := missing[0]
	err := fmt.Errorf("there is no ACL %q", aclFacts{ACL: &a})
	similar := cl.Table.ACLs(func(b access.ACL) bool {
		return b.Principal == a.Principal && b.Resource == a.Resource && (b.Operation == a.Operation || b.Operation == access.All)
	})
	if len(similar) > 0 {
		err = fmt.Errorf("%w, but there is %q", err, aclFacts{ACL: &similar[0].ACL})
	}
	return nil, err
}

func (cl *accessClient) aclsByID(ids []string) (entries []access.Entry, err error) {
	byKey := map[string]access.Entry{}
	for _, e := range cl.Table.ACLs(nil) {
		byKey[e.Key] = e
	}
	for key := range cl.Table.Unreadable() {
		byKey[key] = access.Entry{Key: key}
	}
	for _, id := range ids {
		e, ok := byKey[access.ACLsPrefix(cl.root)+id]
		if !ok {
			return nil, fmt.Errorf("no ACL has the id %q", id)
		}
		entries = append(entries, e)
	}
	return entries, nil
}
