package users

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
)

// userChange is what the flags of users create and alter ask for.
type userChange struct {
	to                        access.User
	newPassword               string // empty for none
	password, networks, super bool   // which of these are meant
}

func readUserChange(ctx context.Context, c *cli.Command) (ch userChange, err error) {
	for _, f := range []struct {
		set, remove string
		meant       *bool
	}{{"password-file", "no-password", &ch.password}, {"network", "no-network", &ch.networks}, {"super", "no-super", &ch.super}} {
		if c.IsSet(f.set) && c.Bool(f.remove) {
			return ch, cmdline.WrongUse("want --%s or --%s, not both", f.set, f.remove)
		}
		*f.meant = c.IsSet(f.set) || c.Bool(f.remove)
	}
	ch.to.Super = c.Bool("super")
	networks, err := settings.ParseNetworks("network", c.StringSlice("network"))
	if err != nil {
		return ch, cmdline.WrongUse("%w", err)
	}
	if c.IsSet("network") && networks == nil {
		return ch, cmdline.WrongUse("--network is empty: want an IP address or a network")
	}
	for _, network := range networks {
		if !slices.Contains(ch.to.Networks, network) {
			ch.to.Networks = append(ch.to.Networks, network)
		}
	}
	if c.IsSet("password-file") {
		if ch.newPassword, err = readNewPassword(ctx, c); err != nil {
			return ch, fmt.Errorf("--password-file: %w", err)
		}
	}
	return ch, nil
}

func (ch userChange) applyTo(u *access.User) error {
	if ch.networks {
		u.Networks = ch.to.Networks
	}
	if ch.super {
		u.Super = ch.to.Super
	}
	if ch.newPassword != "" {
		return u.SetPassword(ch.newPassword)
	}
	if ch.password {
		u.Credentials = nil
	}
	return nil
}

// effectOn says whether the change may take rights from u. A change that finds its work done counts too,
// because it may be the repeat of one that a daemon has not confirmed.
func (ch userChange) effectOn(u access.User) accessclient.Effect {
	dropsNetwork := slices.ContainsFunc(u.Networks, func(n netip.Prefix) bool { return !slices.Contains(ch.to.Networks, n) })
	addsNetworks := !dropsNetwork && len(ch.to.Networks) > len(u.Networks)
	addsPassword := len(u.Credentials) == 0 && ch.newPassword != ""
	endsPassword := ch.password && !addsPassword
	endsNetwork := ch.networks && !addsNetworks
	endsSuper := ch.super && !ch.to.Super
	if endsPassword || endsNetwork || endsSuper {
		return accessclient.Revokes
	}
	return accessclient.Grants
}

func createUser(ctx context.Context, c *cli.Command) error {
	name, err := userArgument(c)
	if err != nil {
		return err
	}
	if err := accessclient.CheckSpelling(name); err != nil {
		return err
	}
	change, err := readUserChange(ctx, c)
	if err != nil {
		return err
	}
	return accessclient.Change(ctx, c, func(ctx context.Context, cl *accessclient.Client) (accessclient.Effect, error) {
		u, err := writeUser(ctx, cl, name, change, true)
		if err != nil {
			return accessclient.Grants, err
		}
		if n := cl.CountACLs(name); n > 0 {
			defer output.Notice(c, "the name already has %s; see: muster acls list --user %s", safetext.Count(n, "ACL"), safetext.ShellWord(name))
		}
		return accessclient.Grants, showWrittenUser(c, "created", u)
	})
}

func alterUser(ctx context.Context, c *cli.Command) error {
	name, err := userArgument(c)
	if err != nil {
		return err
	}
	change, err := readUserChange(ctx, c)
	if err != nil {
		return err
	}
	if !change.password && !change.networks && !change.super {
		return cmdline.WrongUse("nothing to change: want --password-file, --network, --super, --no-password, --no-network or --no-super")
	}
	return accessclient.Change(ctx, c, func(ctx context.Context, cl *accessclient.Client) (accessclient.Effect, error) {
		before, _ := cl.Table.User(name)
		effect := change.effectOn(before)
		u, err := writeUser(ctx, cl, name, change, false)
		if err != nil {
			return effect, err
		}
		return effect, showWrittenUser(c, "altered", u)
	})
}

func writeUser(ctx context.Context, cl *accessclient.Client, name string, change userChange, create bool) (written userFacts, err error) {
	if err := cl.CheckReadable(name); err != nil {
		return written, err
	}
	err = cl.ChangeUser(ctx, name, func(u *access.User, exists bool) (bool, error) {
		switch {
		case create && exists:
			return false, fmt.Errorf("user %q already exists; see: muster users alter --help", name)
		case !create && !exists:
			return false, accessclient.NoUser(name)
		}
		err := change.applyTo(u)
		written = factsOfUser(*u)
		return true, err
	})
	return written, err
}

func showWrittenUser(c *cli.Command, verb string, u userFacts) error {
	switch {
	case u.Super && u.Name == accessclient.UserName(access.Anonymous):
		defer output.Notice(c, "clients without a password, certificate or network user may now do everything")
	case len(u.Mechanisms)+len(u.Networks) == 0 && !u.Profile && !accessclient.NeedsNoRecord(u.Name):
		defer output.Notice(c, "no client can be this user until it has --password-file or --network")
	}
	return output.Show(c, u, func(w io.Writer) { output.Say(w, "%s %s", verb, u) })
}

// deletedUser is the result of users delete.
type deletedUser struct {
	Name        string                  `json:"name"`
	ACLsDeleted []accessclient.ACLFacts `json:"acls_deleted"`
	ACLsLeft    int                     `json:"acls_left"`
}

func deleteUser(ctx context.Context, c *cli.Command) error {
	text, err := cmdline.OneArgument(c, "the user's name")
	if err != nil {
		return err
	}
	name := accessclient.UserName(text)
	return accessclient.Change(ctx, c, func(ctx context.Context, cl *accessclient.Client) (accessclient.Effect, error) {
		cl.KeepsGrants = c.Bool("keep-acls")
		deleted, err := cl.RemoveUser(ctx, text)
		if err != nil {
			return accessclient.Revokes, err
		}
		var grants []access.Entry
		if deleted && !cl.KeepsGrants {
			grants = cl.Table.Grants(name)
		}
		d := deletedUser{name, cl.FactsOfACLs(grants...), cl.CountACLs(name) - len(grants)}
		if d.ACLsLeft > 0 {
			defer output.Notice(c, "kept %s, which any user or certificate of that name gets; see: muster acls list --user %s",
				safetext.Count(d.ACLsLeft, "ACL"), safetext.ShellWord(name))
		}
		return accessclient.Revokes, output.Show(c, d, func(w io.Writer) {
			if !deleted {
				output.Say(w, "user %s is already deleted", safetext.Name(name))
				return
			}
			output.Say(w, "deleted user %s", safetext.Name(name))
			for _, a := range d.ACLsDeleted {
				output.Say(w, "deleted: %s", a)
			}
		})
	})
}
