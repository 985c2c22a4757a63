// Package users implements muster users.
package users

import (
	"cmp"
	"context"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
)

// Command returns muster users.
func Command() *cli.Command {
	settings := func(more ...cli.Flag) []cli.Flag {
		return connect.Flags(append([]cli.Flag{
			&cli.StringFlag{Name: "password-file", Usage: "`FILE` with the password on one line; - is stdin, or a prompt on a terminal"},
			&cli.StringSliceFlag{Name: "network", Config: cmdline.Trimmed(), Usage: "`NETWORK,…` whose clients are this user if they have no password or certificate"},
			&cli.BoolFlag{Name: "super", Usage: "allow the user everything, whatever the ACLs say"},
			accessclient.WaitFlag(),
		}, more...)...)
	}
	return &cli.Command{
		Name:  "users",
		Usage: "create, show, change and delete the users of Kafka clients",
		Commands: []*cli.Command{
			{Name: "create", Usage: "create a user", ArgsUsage: "NAME", Flags: settings(), Action: createUser},
			{Name: "list", Usage: "list users", Flags: connect.Flags(), Action: listUsers},
			{Name: "describe", Usage: "show a user and the ACLs that apply to it", ArgsUsage: "NAME", Flags: connect.Flags(), Action: describeUser},
			{
				Name: "alter", Usage: "change a user's password, networks or super status", ArgsUsage: "NAME",
				Description: "Changes only what the flags name. --network replaces all networks of the user. A new password closes the connections of the old one.",
				Flags: settings(
					&cli.BoolFlag{Name: "no-password", Usage: "remove the password, and close the connections that used it"},
					&cli.BoolFlag{Name: "no-network", Usage: "remove all networks"},
					&cli.BoolFlag{Name: "no-super", Usage: "let the ACLs decide for the user"},
				),
				Action: alterUser,
			},
			{
				Name: "delete", Usage: "delete a user and the ACLs that allow it something; its denies stay", ArgsUsage: "NAME",
				Flags: connect.Flags(
					&cli.BoolFlag{Name: "keep-acls", Usage: "keep all its ACLs, for the next user or a certificate of that name"},
					accessclient.WaitFlag(),
				),
				Action: deleteUser,
			},
			confirmCommand(),
		},
	}
}

// userFacts is a user as it is shown. It has no part of a credential.
type userFacts struct {
	Name       string   `json:"name"`
	Super      bool     `json:"super"`
	Mechanisms []string `json:"mechanisms"` // for which the user has a password
	Networks   []string `json:"networks"`
	Profile    bool     `json:"profile,omitempty"`
}

func factsOfUser(u access.User) userFacts {
	f := userFacts{u.Name, u.Super, []string{}, []string{}, u.Profile != nil}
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
	if f.Profile {
		has = append(has, "a profile")
	}
	if len(f.Networks) > 0 {
		has = append(has, "network "+strings.Join(f.Networks, ","))
	}
	return text + ", with " + cmp.Or(strings.Join(has, " and "), "no password or network")
}

func printUsers(w io.Writer, users ...userFacts) {
	output.Row(w, "USER", "SUPER", "MECHANISMS", "NETWORKS")
	for _, u := range users {
		output.Row(w, output.Cell(u.Name), output.YesNo(u.Super), strings.Join(u.Mechanisms, ","), strings.Join(u.Networks, ","))
	}
}

func userArgument(c *cli.Command) (string, error) {
	text, err := cmdline.OneArgument(c, "the user's name")
	if err != nil {
		return "", err
	}
	if err := access.ValidateUserName(accessclient.UserName(text)); err != nil {
		return "", cmdline.WrongUse("%w", err)
	}
	return accessclient.UserName(text), nil
}

func listUsers(ctx context.Context, c *cli.Command) error {
	if err := cmdline.NoArguments(c); err != nil {
		return err
	}
	return accessclient.With(ctx, c, func(_ context.Context, cl *accessclient.Client) error {
		list := []userFacts{}
		for _, u := range cl.Table.Users() {
			list = append(list, factsOfUser(u))
		}
		defer cl.NoticeDamage(c, access.UsersPrefix(cl.Root))
		if len(list) == 0 && !output.WantsData(c) {
			defer output.Notice(c, "none yet: muster users create NAME --password-file FILE")
		}
		return output.Show(c, list, func(w io.Writer) { printUsers(w, list...) })
	})
}

// userDescription is a user with its ACLs and those of all users.
type userDescription struct {
	userFacts
	ACLs []accessclient.ACLFacts `json:"acls"`
}

func describeUser(ctx context.Context, c *cli.Command) error {
	name, err := userArgument(c)
	if err != nil {
		return err
	}
	return accessclient.With(ctx, c, func(_ context.Context, cl *accessclient.Client) error {
		if err := cl.CheckReadable(name); err != nil {
			return err
		}
		u, exists := cl.Table.User(name)
		if !exists {
			return cl.ExplainNoUser(name)
		}
		acls := cl.Table.ACLs(func(a access.ACL) bool {
			return a.Principal == access.UserPrefix+name || a.Principal == access.Everybody
		})
		d := userDescription{factsOfUser(u), cl.FactsOfACLs(acls...)}
		defer cl.NoticeDamage(c, access.ACLsPrefix(cl.Root))
		return output.Show(c, d, func(w io.Writer) {
			printUsers(w, d.userFacts)
			output.Say(w, "")
			accessclient.PrintACLs(w, d.ACLs)
		})
	})
}
