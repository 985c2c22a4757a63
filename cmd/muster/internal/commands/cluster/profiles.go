package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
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
					connect.ForwardFlag(), accessclient.WaitFlag())...),
				Action: func(ctx context.Context, c *cli.Command) error { return issueProfile(ctx, c, addProfile) },
			},
			{Name: "list", Usage: "list the profiles and when they expire", Flags: connect.Flags(dir, connect.ForwardFlag()), Action: listProfiles},
			{
				Name: "renew", Usage: "write a profile with a later expiry; earlier copies keep theirs", ArgsUsage: "NAME",
				Flags:  connect.Flags(clusterDirFlags(connect.ForwardFlag(), accessclient.WaitFlag())...),
				Action: func(ctx context.Context, c *cli.Command) error { return issueProfile(ctx, c, requireProfile) },
			},
			{
				Name: "revoke", Usage: "refuse all copies of a profile; keep its user and ACLs, unless it is for agents", ArgsUsage: "NAME",
				Description: "After a super user's profile, it also replaces the cluster key.",
				Flags:       connect.Flags(dir, connect.ForwardFlag(), accessclient.WaitFlag()), Action: revokeProfile,
			},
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
		return noProfile(u.Name)
	}
	return nil
}

var errNoProfile = errors.New("no profile")

func noProfile(name string) error {
	return fmt.Errorf("%w %s; see: muster profiles list", errNoProfile, name)
}

// issueProfile writes the file before the record, so that no profile is listed that nobody has.
func issueProfile(ctx context.Context, c *cli.Command, prepare func(c *cli.Command, u *access.User, exists bool) error) error {
	name, err := profileArgument(c)
	if err := cmp.Or(err, output.Check(c), accessclient.CheckWait(c)); err != nil {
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
		var effect accessclient.Effect
		err := cl.ChangeUser(ctx, name, func(u *access.User, exists bool) (_ bool, err error) {
			if err := prepare(c, u, exists); err != nil {
				return false, err
			}
			if effect, err = effectOfRenewal(ctx, cl, *u, d.ValidFor); err != nil {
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
		err = output.Show(c, f, func(w io.Writer) { output.Say(w, "wrote %s, valid until %s", f.File, f.Expires.Format(time.RFC3339)) })
		return errors.Join(err, cl.Finish(c, effect))
	})
}

// effectOfRenewal tells whether the earlier copies of a profile end sooner, because the daemons go by the newest expiry.
func effectOfRenewal(ctx context.Context, cl *accessclient.Client, u access.User, validFor time.Duration) (accessclient.Effect, error) {
	revocation := access.Revocation(fmt.Sprintf("renewal %s %s", u.Profile.ID, validFor))
	if time.Now().Add(validFor).Before(u.Profile.Expires) {
		return accessclient.Revokes, cl.BeginRevocation(ctx, revocation)
	}
	repeated, err := cl.Remembers(ctx, revocation)
	if repeated {
		return accessclient.Revokes, nil
	}
	return accessclient.Grants, err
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

// revokedProfile is the result of profiles revoke. A repeat knows only the name.
type revokedProfile struct {
	Name    string     `json:"name"`
	Rights  *string    `json:"rights"`
	Expires *time.Time `json:"expires"`
}

func revokeProfile(ctx context.Context, c *cli.Command) error {
	name, err := profileArgument(c)
	if err != nil {
		return err
	}
	revocation := access.Revocation("profile " + name)
	return accessclient.Change(ctx, c, func(ctx context.Context, cl *accessclient.Client) (accessclient.Effect, error) {
		var f revokedProfile
		err := cl.ChangeUser(ctx, name, func(u *access.User, exists bool) (bool, error) {
			if err := requireProfile(c, u, exists); err != nil {
				return false, err
			}
			facts := factsOfProfile(*u)
			f = revokedProfile{name, &facts.Rights, &facts.Expires}
			keepUser := !u.IsAgent() // which has nothing else, and would block its name
			u.Profile = nil
			return keepUser, cl.BeginRevocation(ctx, revocation)
		})
		text := "revoked profile %s"
		if errors.Is(err, errNoProfile) {
			f, text = revokedProfile{Name: name}, "profile %s is already revoked"
			err = cl.UnlessRepeated(ctx, revocation, err)
		}
		if err != nil {
			return accessclient.Revokes, err
		}
		if u, _ := cl.Table.User(name); u.Super {
			defer output.Notice(c, "%s is still a super user, with any password or network that it has or gets; to remove it, run: muster users delete %[1]s", name)
		}
		return accessclient.Revokes, output.Show(c, f, func(w io.Writer) { output.Say(w, text, name) })
	})
}
