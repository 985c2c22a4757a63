package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/safetext"
)

func usersCommand() *cli.Command {
	settings := func(more ...cli.Flag) []cli.Flag {
		return clientFlags(append([]cli.Flag{
			&cli.StringFlag{Name: "password-file", Usage: "`FILE` with the password on one line; - is stdin, or a prompt on a terminal"},
			&cli.StringSliceFlag{Name: "network", Usage: "`NETWORK,…` whose clients are this user if they have no password or certificate"},
			&cli.BoolFlag{Name: "super", Usage: "allow the user everything, whatever the ACLs say"},
		}, more...)...)
	}
	return &cli.Command{
		Name:  "users",
		Usage: "create, show, change and delete the users of Kafka clients",
		Subcommands: []*cli.Command{
			{Name: "create", Usage: "create a user", ArgsUsage: "NAME", Flags: settings(), Action: createUser},
			{Name: "list", Usage: "list users", Flags: clientFlags(), Action: listUsers},
			{Name: "describe", Usage: "show a user and the ACLs that apply to it", ArgsUsage: "NAME", Flags: clientFlags(), Action: describeUser},
			{
				Name: "alter", Usage: "change a user's password, networks or super status", ArgsUsage: "NAME",
				Description: "Changes only what the flags name. --network replaces all networks of the user.",
				Flags: settings(
					&cli.BoolFlag{Name: "no-password", Usage: "remove the password, and close the connections that used it"},
					&cli.BoolFlag{Name: "no-network", Usage: "remove all networks"},
					&cli.BoolFlag{Name: "no-super", Usage: "let the ACLs decide for the user"},
				),
				Action: alterUser,
			},
			{Name: "delete", Usage: "delete a user, but not its ACLs", ArgsUsage: "NAME", Flags: clientFlags(), Action: deleteUser},
		},
	}
}

// userFacts is a user as it is shown. It has no part of a credential.
type userFacts struct {
	Name       string   `json:"name"`
	Super      bool     `json:"super"`
	Mechanisms []string `json:"mechanisms"` // for which the user has a password
	Networks   []string `json:"networks"`
}

func factsOfUser(u access.User) userFacts {
	f := userFacts{u.Name, u.Super, []string{}, []string{}}
	for _, m := range slices.Sorted(maps.Keys(u.Credentials)) {
		f.Mechanisms = append(f.Mechanisms, string(m))
	}
	for _, n := range u.Networks {
		f.Networks = append(f.Networks, n.String())
	}
	return f
}

func (f userFacts) String() string {
	text := "user " + safetext.Name(f.Name)
	if f.Super {
		text = "super " + text
	}
	var has []string
	if len(f.Mechanisms) > 0 {
		has = append(has, "a password")
	}
	if len(f.Networks) > 0 {
		has = append(has, "network "+strings.Join(f.Networks, ","))
	}
	return text + ", with " + cmp.Or(strings.Join(has, " and "), "no password or network")
}

func printUsers(w io.Writer, users ...userFacts) {
	row(w, "USER", "SUPER", "MECHANISMS", "NETWORKS")
	for _, u := range users {
		row(w, cell(u.Name), yesNo(u.Super), strings.Join(u.Mechanisms, ","), strings.Join(u.Networks, ","))
	}
}

func userArgument(c *cli.Context) (string, error) {
	text, err := oneArgument(c, "the user's name")
	if err != nil {
		return "", err
	}
	if err := access.ValidateUserName(userName(text)); err != nil {
		return "", wrongUse("%w", err)
	}
	return userName(text), nil
}

func listUsers(c *cli.Context) error {
	if err := noArguments(c); err != nil {
		return err
	}
	return withAccess(c, func(_ context.Context, cl *accessClient) error {
		list := []userFacts{}
		for _, u := range cl.Table.Users() {
			list = append(list, factsOfUser(u))
		}
		defer cl.noticeDamage(c, access.UsersPrefix(cl.root))
		if len(list) == 0 && !wantsData(c) {
			defer notice(c, "none yet: muster users create NAME --password-file FILE")
		}
		return show(c, list, func(w io.Writer) { printUsers(w, list...) })
	})
}

// userDescription is a user with its ACLs and those of all users.
type userDescription struct {
	userFacts
	ACLs []aclFacts `json:"acls"`
}

func describeUser(c *cli.Context) error {
	name, err := userArgument(c)
	if err != nil {
		return err
	}
	return withAccess(c, func(_ context.Context, cl *accessClient) error {
		if err := cl.checkReadable(name); err != nil {
			return err
		}
		u, exists := cl.Table.User(name)
		if !exists {
			return cl.explainNoUser(name)
		}
		acls := cl.Table.ACLs(aclFilter{principals: []string{access.UserPrefix + name, access.Everybody}}.selects)
		d := userDescription{factsOfUser(u), cl.factsOfACLs(acls...)}
		defer cl.noticeDamage(c, access.ACLsPrefix(cl.root))
		return show(c, d, func(w io.Writer) {
			printUsers(w, d.userFacts)
			say(w, "")
			printACLs(w, d.ACLs)
		})
	})
}

// checkReadable returns an error if the user's record exists but cannot be parsed.
func (cl *accessClient) checkReadable(name string) error {
	key, err := access.UserPath(cl.root, name)
	if damages := cl.Table.Damages(key); len(damages) > 0 && damages[0].Key == key {
		return fmt.Errorf("cannot read user %q (%w); to remove it, run: %s", name, damages[0].Err, damages[0].Remedy)
	}
	return err
}

func (cl *accessClient) countACLs(name string) int {
	return len(cl.Table.ACLs(aclFilter{principals: []string{access.UserPrefix + name}}.selects))
}

func (cl *accessClient) explainNoUser(name string) error {
	if n := cl.countACLs(name); n > 0 {
		return fmt.Errorf("no user %q, but the name has %s; see: muster acls list --user %s", name, safetext.Count(n, "ACL"), safetext.ShellWord(name))
	}
	return noUser(name)
}
