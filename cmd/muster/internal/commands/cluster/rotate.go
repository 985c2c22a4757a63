package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/registry"
)

func rotateCommand() *cli.Command {
	cutOff := &cli.BoolFlag{Name: "cut-off", Usage: "go on although members still use old profiles"}
	return &cli.Command{
		Name: "rotate-ca", Usage: "replace the CAs, all certificates and the cluster key, without an outage",
		Description: "Run it five times. Each run checks the daemons, and says what to do next.",
		Flags:       append(clusterDirFlags(cutOff), profile.RegistryFlags(profile.DefaultEndpoint)...), Action: rotateCA,
	}
}

func rotateCA(c *cli.Context) error {
	if err := cmp.Or(cmdline.NoArguments(c), checkClusterDirFlags(c)); err != nil {
		return err
	}
	d, err := clusterdir.Salvage(c.String("dir"))
	if err != nil {
		return err
	}
	d.ValidFor = validity(c)
	return withDaemons(c, d, func(ctx context.Context, cl *accessclient.Client, daemons clusterdir.Daemons) error {
		q, err := quorum(ctx, cl.Client)
		if err != nil {
			return err
		}
		if len(q.Members) > len(daemons) {
			return fmt.Errorf("only %d of %d nodes run: start the others; remove a lost one with: muster cluster remove HOST --dir %s", len(daemons), len(q.Members), pathIn(d))
		}
		if d.Stage == clusterdir.ProfilesIssued && !c.Bool("cut-off") {
			if err := refuseOldProfiles(c.Context, cl.Client, daemons); err != nil {
				return err
			}
		}
		err = d.Rotate(daemons, cl.Table.Users(), func() error {
			_, err := access.WriteKey(ctx, cl.Client.Store, cl.Root)
			return err
		})
		if err == nil {
			printStage(c, d, cl.Table.Users())
		}
		return err
	})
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
	now, err := askDaemons(ctx, cl)
	if err == nil && len(now) < len(before) {
		err = errors.New("a daemon has just stopped, so its members are unknown: start it, and run this command again")
	}
	return cmp.Or(err, checkProfiles(now))
}

func checkProfiles(daemons clusterdir.Daemons) error {
	for _, t := range daemons {
		if t.Outdated != "" {
			return fmt.Errorf("members still use old profiles: %s; give them the new ones, or add --cut-off", t.Outdated)
		}
	}
	return nil
}

func printStage(c *cli.Context, d *clusterdir.Dir, users []access.User) {
	w := c.App.Writer
	if d.Stage != clusterdir.NoRotation {
		output.Say(w, "stage %d of 5: %s", d.Stage, map[clusterdir.Stage]string{
			clusterdir.BothTrusted:    "the nodes' folders have new CAs beside the old ones",
			clusterdir.ProfilesIssued: "the profiles have new certificates, and trust both CAs",
			clusterdir.NodesIssued:    "the nodes' folders have new certificates",
			clusterdir.OldDropped:     "the old CAs are gone from all files",
		}[d.Stage])
		output.Say(w, "%s", d.Stage.Task())
		output.Say(w, "then run this command again")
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

// withDaemons runs a command that issues certificates for a running cluster.
func withDaemons(c *cli.Context, d *clusterdir.Dir, f func(context.Context, *accessclient.Client, clusterdir.Daemons) error) error {
	return connect.WithinCallLimit(c, func(ctx context.Context, cl *connect.Client) error {
		if err := cl.RequireAdministrator(ctx); err != nil {
			return err
		}
		d.Reach = []clusterdir.Setting{{Name: "etcd-endpoints", Value: c.String("etcd-endpoints")}}
		if cl.Root != "" {
			d.Reach = append(d.Reach, clusterdir.Setting{Name: "registry-root", Value: cl.Root.String()})
		}
		daemons, err := askDaemons(ctx, cl)
		if err != nil {
			return err
		}
		editor, err := accessclient.Load(ctx, cl)
		if err != nil {
			return err
		}
		return f(ctx, editor, daemons)
	})
}

func askDaemons(ctx context.Context, cl *connect.Client) (clusterdir.Daemons, error) {
	live, _, err := registry.LiveBrokers(ctx, cl.Store, cl.Root)
	if err != nil || len(live) == 0 {
		return nil, cmp.Or(err, registry.ErrNoBroker)
	}
	daemons := clusterdir.Daemons{}
	for id, rec := range live {
		report, err := checkup.AskOnce(ctx, cl.Dialer, id, rec)
		if err != nil {
			return nil, fmt.Errorf("ask daemon %d for its CAs: %w", id, err)
		}
		if report.Trust.Cluster == "" {
			return nil, fmt.Errorf("daemon %d has no embedded etcd with TLS, or needs an upgrade", id)
		}
		daemons[id] = report.Trust
	}
	return daemons, nil
}
