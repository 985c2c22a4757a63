package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/access"
)

// ProfilesCommand returns muster profiles.
func ProfilesCommand() *cli.Command {
	dir := &cli.StringFlag{Name: "dir", Usage: "log in with the admin.profile in `DIR`"}
	return &cli.Command{
		Name:  "profiles",
		Usage: "give workers and people logins of their own",
		Commands: []*cli.Command{
			{
				Name: "create", Usage: "write DIR/NAME.profile, whose rights are the ACLs of user NAME", ArgsUsage: "NAME",
				Flags: connect.Flags(clusterDirFlags(
					&cli.BoolFlag{Name: "viewer", Usage: "let it read everything, and change nothing"},
					&cli.BoolFlag{Name: "agent", Usage: "make it the login of muster agent, for any number of hosts; NAME must be a new user"},
					&cli.BoolFlag{Name: "super", Usage: "make the user a super user"},
					connect.ForwardFlag())...),
				Action: func(ctx context.Context, c *cli.Command) error { return issueProfile(ctx, c, addProfile) },
			},
			{Name: "list", Usage: "list the profiles and when they expire", Flags: connect.Flags(dir, connect.ForwardFlag()), Action: listProfiles},
			{
				Name: "renew", Usage: "write a profile with a later expiry; earlier copies keep theirs", ArgsUsage: "NAME",
				Flags:  connect.Flags(clusterDirFlags(connect.ForwardFlag())...),
				Action: func(ctx context.Context, c *cli.Command) error { return issueProfile(ctx, c, requireProfile) },
			},
			{Name: "revoke", Usage: "refuse all copies of a profile; keep its ACLs, and its user unless that is for agents", ArgsUsage: "NAME", Flags: connect.Flags(dir, connect.ForwardFlag()), Action: revokeProfile},
		},
	}
}

type profileFacts struct {
	Name    string    `json:"name"`
	Rights  string    `json:"rights"` // acls, viewer, agent or super
	Expires time.Time `json:"expires"`
	File    string    `json:"file,omitempty"` // that the command has written
}

func factsOfProfile(u access.User) profileFacts {
	f := profileFacts{Name: u.Name, Rights: "acls", Expires: u.Profile.Expires}
	switch {
	case u.Profile.Viewer:
		f.Rights = "viewer"
	case u.Profile.Agent:
		f.Rights = "agent"
	case u.Super:
		f.Rights = "super"
	}
	return f
}

func profileArgument(c *cli.Command) (string, error) {
	name, err := cmdline.OneArgument(c, "the profile's name")
	if err != nil {
		return "", err
	}
	if err := clusterdir.CheckProfileName(name); err != nil {
		return "", cmdline.WrongUse("%w", err)
	}
	return name, nil
}

func addProfile(c *cli.Command, u *access.User, exists bool) error {
	switch {
	case u.Profile != nil:
		return fmt.Errorf("user %s already has a profile: renew it, or revoke it first", u.Name)
	case exists && c.Bool("agent"):
		return fmt.Errorf("user %s exists, and agents need a user of their own: choose another name", u.Name)
	case u.Super && !c.Bool("super") && !c.Bool("viewer"):
		return fmt.Errorf("%s is a super user: add --super, or first run: muster users alter %[1]s --no-super", u.Name)
	}
	u.Super = u.Super || c.Bool("super")
	u.Profile = &access.Profile{ID: rand.Text(), Viewer: c.Bool("viewer"), Agent: c.Bool("agent")}
	return nil
}

func requireProfile(_ *cli.Command, u *access.User, _ bool) error {
	if u.Profile == nil {
		return fmt.Errorf("no profile %s; see: muster profiles list", u.Name)
	}
	return nil
}

// issueProfile writes the file before the record, so that no profile is listed that nobody has.
func issueProfile(ctx context.Context, c *cli.Command, prepare func(c *cli.Command, u *access.User, exists bool) error) error {
	name, err := profileArgument(c)
	if err := cmp.Or(err, output.Check(c)); err != nil {
		return err
	}
	if c.Bool("viewer") && c.Bool("super") {
		return cmdline.WrongUse("want --viewer or --super, not both")
	}
	if c.Bool("agent") && (c.Bool("viewer") || c.Bool("super")) {
		return cmdline.WrongUse("--agent goes with neither --viewer nor --super")
	}
	d, err := openClusterDir(c)
	if err != nil {
		return err
	}
	return withDaemons(ctx, c, d, "from outside the cluster's network, use --forward", func(ctx context.Context, cl *accessclient.Client, found survey) error {
		if err := cmp.Or(cl.CheckReadable(name), d.PrepareProfiles(found.trust)); err != nil {
			return err
		}
		found.noticeUnchecked(c)
		var f profileFacts
		err := cl.ChangeUser(ctx, name, func(u *access.User, exists bool) (bool, error) {
			if err := prepare(c, u, exists); err != nil {
				return false, err
			}
			u.Profile.Issued = time.Now().UTC().Truncate(time.Second)
			u.Profile.Expires = u.Profile.Issued.Add(d.ValidFor)
			f = factsOfProfile(*u)
			return true, d.IssueProfile(*u)
		})
		if err != nil {
			return err
		}
		if f.Rights == "acls" && cl.CountACLs(name) == 0 {
			defer output.Notice(c, "give it rights with: muster acls create --user %s --operation read --group GROUP --topic TOPIC", name)
		}
		f.File = d.ProfileFile(name)
		return output.Show(c, f, func(w io.Writer) { output.Say(w, "wrote %s, valid until %s", f.File, f.Expires.Format(time.RFC3339)) })
	})
}

func listProfiles(ctx context.Context, c *cli.Command) error {
	if err := cmdline.NoArguments(c); err != nil {
		return err
	}
	return accessclient.With(ctx, c, func(_ context.Context, cl *accessclient.Client) error {
		list := []profileFacts{}
		for _, u := range cl.Table.Users() {
			if u.Profile != nil {
				list = append(list, factsOfProfile(u))
			}
		}
		defer cl.NoticeDamage(c, access.UsersPrefix(cl.Root))
		return output.Show(c, list, func(w io.Writer) {
			output.Row(w, "PROFILE", "RIGHTS", "EXPIRES")
			for _, f := range list {
				output.Row(w, output.Cell(f.Name), f.Rights, f.Expires.Format(time.RFC3339))
			}
		})
	})
}

func revokeProfile(ctx context.Context, c *cli.Command) error {
	name, err := profileArgument(c)
	if err != nil {
		return err
	}
	return accessclient.With(ctx, c, func(ctx context.Context, cl *accessclient.Client) error {
		var f profileFacts
		err := cl.ChangeUser(ctx, name, func(u *access.User, exists bool) (bool, error) {
			if err := requireProfile(c, u, exists); err != nil {
				return false, err
			}
			f = factsOfProfile(*u)
			keepUser := !u.IsAgent() // which has nothing else, and would block its name
			u.Profile = nil
			return keepUser, nil
		})
		if err != nil {
			return err
		}
		if f.Rights == "super" {
			defer accessclient.NoticeKeptKey(c)
		}
		return output.Show(c, f, func(w io.Writer) { output.Say(w, "revoked profile %s", name) })
	})
}
