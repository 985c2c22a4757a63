package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/registry"
)

func rotateCommand() *cli.Command {
	flags := clusterDirFlags(
		&cli.BoolFlag{Name: "cut-off", Usage: "go on although members still use old profiles"},
		&cli.BoolFlag{Name: "status", Usage: "show the stage and what to do next, and change nothing"},
		&cli.BoolFlag{Name: "abandon", Usage: "return to the old CAs; only after the first run"},
		&cli.BoolFlag{Name: "again", Usage: "begin a rotation although the last one has ended within a day, or has lost its keys"},
		connect.ForwardFlag(), accessclient.WaitFlag())
	return &cli.Command{
		Name: "rotate-ca", Usage: "replace the CAs, all certificates and the cluster key, without an outage",
		Description: "Run it five times. Each run must reach each daemon, checks it, and says what to do next.",
		Flags:       append(flags, profile.RegistryFlags(profile.DefaultEndpoint)...), Action: rotateCA,
	}
}

const needsEachDaemon = "a rotation needs each daemon: run it inside the cluster's network, or give --forward once for each daemon"

func rotateCA(ctx context.Context, c *cli.Command) error {
	if err := accessclient.CheckWait(c); err != nil {
		return err
	}
	d, err := salvageClusterDir(c)
	switch {
	case err != nil:
		return err
	case c.Bool("abandon") && (c.Bool("status") || c.Bool("again")):
		return cmdline.WrongUse("--abandon goes with neither --status nor --again")
	case c.Bool("status") && d.Stage != clusterdir.NoRotation:
		printTask(c, d)
		return nil
	case c.Bool("status"):
		output.Say(c.Writer, "no rotation is under way")
		return nil
	}
	unlimited := ctx
	return withDaemons(ctx, c, d, needsEachDaemon, func(ctx context.Context, cl *accessclient.Client, found survey) error {
		if c.Bool("abandon") {
			return abandonRotation(c, cl.Client, d)
		}
		if len(found.unforwarded) > 0 {
			return fmt.Errorf("no forward leads to daemon %s; %s", safetext.Ranges(found.unforwarded), needsEachDaemon)
		}
		daemons := found.trust
		q, err := quorum(ctx, cl.Client)
		if err != nil {
			return err
		}
		if len(q.Members) > len(daemons) && len(cl.Forwards) > 0 { // members that run are out of reach too, so none is named as lost
			return fmt.Errorf("only %d of %d nodes run: start the others with their current folders; %s", len(daemons), len(q.Members), needsEachDaemon)
		}
		if len(q.Members) > len(daemons) {
			return describeMissingNodes(q.Members, len(daemons))
		}
		if d.Stage == clusterdir.ProfilesIssued && !c.Bool("cut-off") {
			if err := refuseOldProfiles(unlimited, cl.Client, daemons); err != nil {
				return err
			}
		}
		err = d.Rotate(daemons, cl.Table.Users(), c.Bool("again"), func() error {
			if _, err := cl.ReplaceKey(c); err != nil {
				return err
			}
			return cl.AwaitDaemons(c, accessclient.Revokes)
		})
		if err == nil || errors.Is(err, clusterdir.ErrJustRotated) { // or the status could demand a run that is refused
			recordStage(c, cl.Client, d)
		}
		if err == nil {
			printStage(c, d, cl.Table.Users())
		}
		return err
	})
}

func abandonRotation(c *cli.Command, cl *connect.Client, d *clusterdir.Dir) error {
	if err := d.Abandon(); err != nil {
		return err
	}
	recordStage(c, cl, d)
	output.Say(c.Writer, "the rotation is abandoned, and the nodes' folders have only the old CAs")
	output.Say(c.Writer, "install each node's folder, and restart the daemons that have started with the new CAs, one at a time")
	return nil
}

// recordStage lets muster status show the rotation. The directory decides, so a failure ends nothing.
func recordStage(c *cli.Command, cl *connect.Client, d *clusterdir.Dir) {
	ctx, cancel := cl.NewLimit(connect.CallLimit)
	defer cancel()
	if err := daemons.NoteRotation(ctx, cl.Store, cl.Root, int(d.Stage)); err != nil {
		output.Notice(c, "the status may show another stage until the next run: %v", err)
	}
}

// describeMissingNodes advises a removal without --dir, so that the node's folder goes through the rotation too.
func describeMissingNodes(members []registry.QuorumMember, running int) error {
	text := fmt.Sprintf("only %d of %d nodes run: start the others with their current folders", running, len(members))
	for _, m := range members {
		if m.Committed < 0 {
			name := safetext.ShellWord(cmp.Or(m.Name, daemons.MemberID(m)))
			text += fmt.Sprintf("; if %s at %s is lost, run: muster cluster remove %[1]s", name, strings.Join(m.PeerURLs, ","))
		}
	}
	return errors.New(text)
}

// refuseOldProfiles looks twice, a session timeout apart. A daemon knows a member only while that is
// connected, so one look misses those that are changing daemons, as after a restart.
func refuseOldProfiles(ctx context.Context, cl *connect.Client, before clusterdir.Daemons) error {
	if err := checkProfiles(before); err != nil {
		return err
	}
	if !pause.Sleep(ctx, registry.DefaultTTL) {
		return ctx.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	now, err := askDaemons(ctx, cl, needsEachDaemon)
	if err == nil && len(now.trust) < len(before) {
		err = errors.New("a daemon has just stopped, so its members are unknown: start it, and run this command again")
	}
	return cmp.Or(err, checkProfiles(now.trust))
}

func checkProfiles(daemons clusterdir.Daemons) error {
	for _, t := range daemons {
		if t.Outdated != "" {
			return fmt.Errorf("members still use old profiles: %s; give them the new ones, or add --cut-off", t.Outdated)
		}
	}
	return nil
}

func printTask(c *cli.Command, d *clusterdir.Dir) {
	output.Say(c.Writer, "%s", d.Stage)
	output.Say(c.Writer, "%s", d.Task())
	output.Say(c.Writer, "then run: %s", d.Command("rotate-ca"))
}

func printStage(c *cli.Command, d *clusterdir.Dir, users []access.User) {
	w := c.Writer
	if d.Stage != clusterdir.NoRotation {
		printTask(c, d)
		return
	}
	var supers []string
	for _, u := range users {
		if u.Super {
			supers = append(supers, safetext.Name(u.Name))
		}
	}
	output.Say(w, "stage 5 of 5: the daemons refuse the old files, and the cluster key is replaced")
	output.Say(w, "hand out the profiles and ca.pem once more, so that clients stop trusting the old CA")
	output.Say(w, "super users: %s", cmp.Or(strings.Join(supers, ", "), "none"))
	output.Say(w, "whoever had a lost file can have changed users, passwords and ACLs, so review them")
}
