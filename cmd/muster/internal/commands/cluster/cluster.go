// Package cluster implements muster cluster and muster profiles, which share the cluster's directory.
package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// Command returns muster cluster.
func Command() *cli.Command {
	dir := &cli.StringFlag{Name: "dir", Usage: "also take a retired node out of the settings in this `DIR` of muster cluster init"}
	return &cli.Command{
		Name:  "cluster",
		Usage: "set up a secure cluster, and change its nodes",
		Commands: []*cli.Command{
			clusterInitCommand(),
			clusterAddCommand(),
			clusterRenewCommand(),
			rotateCommand(),
			{Name: "members", Usage: "list the members of etcd, and whether this command reaches them", Flags: connect.Flags(), Action: listMembers},
			{Name: "agents", Usage: "list the agents, and how many members each watches", Flags: connect.Flags(), Action: listAgents},
			{Name: "remove", Usage: "remove a member of etcd that is lost or retired, unless the quorum needs it", ArgsUsage: "NAME|HOST|ID",
				Flags: append([]cli.Flag{dir}, profile.RegistryFlags(profile.DefaultEndpoint)...), Action: removeMember},
		},
	}
}

func listMembers(ctx context.Context, c *cli.Command) error {
	if err := cmdline.NoArguments(c); err != nil {
		return err
	}
	if err := output.Check(c); err != nil {
		return err
	}
	return connect.WithStore(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		q, err := quorum(ctx, cl)
		if err != nil {
			return err
		}
		list := daemons.EtcdMembers(q)
		return output.Show(c, list, func(w io.Writer) {
			output.Row(w, "NAME", "ID", "ROLE", "PEER", "ANSWERS")
			for _, m := range list {
				output.Row(w, output.Or(m.Name, "-"), m.ID, m.Role, strings.Join(m.PeerURLs, ","), m.AnswersText())
			}
		})
	})
}

func quorum(ctx context.Context, cl *connect.Client) (registry.Quorum, error) {
	ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	return cl.Store.Quorum(ctx)
}

func removeMember(ctx context.Context, c *cli.Command) error {
	name, err := cmdline.OneArgument(c, "the member's name, host or id")
	if err != nil {
		return err
	}
	remove := func(ctx context.Context, cl *connect.Client) error {
		return removeFromEtcd(ctx, c, cl, name)
	}
	if !c.IsSet("dir") {
		return connect.WithStore(ctx, c, remove)
	}
	d, err := clusterdir.Open(c.String("dir"))
	if err != nil {
		return err
	}
	n, err := d.Find(name)
	if err != nil {
		return err
	}
	if output.Or(profile.ClusterName(c), "") != d.Name { // each cluster has a muster-1
		return cmdline.WrongUse("--dir needs a profile of cluster %s, such as: --profile %s", d.Name, pathIn(d, clusterdir.AdminProfile))
	}
	name = n.Member()
	var partitions int
	err = connect.WithStore(ctx, c, func(ctx context.Context, cl *connect.Client) (err error) {
		if partitions, err = countPartitions(ctx, cl, n.ID); err != nil { // first, since the member may be the one that answers
			return err
		}
		return remove(ctx, cl)
	})
	if err != nil && !errors.Is(err, errNoMember) { // it may never have joined
		return err
	}
	if err := d.Remove(n); err != nil {
		return err
	}
	output.Say(c.Writer, "removed %s from the settings in %s; %s", n.Host, d.Path, copyAgain)
	if partitions > 0 {
		output.Notice(c, "warning: daemon %d has %s, which no other daemon can serve; to bring that id back, run: %s",
			n.ID, safetext.Count(partitions, "partition"), d.Command("add HOST --replace "+n.Member()))
	}
	return nil
}

// countPartitions returns how many partitions are on a daemon's disk.
func countPartitions(ctx context.Context, cl *connect.Client, id int) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	m, err := daemons.Read(ctx, cl.Store, cl.Root)
	if err != nil {
		return 0, err
	}
	return m.Expected[int32(id)].Partitions, nil
}

var errNoMember = errors.New("etcd has 0 members")

// findMember looks for a name or id, and then for the host of a peer URL.
func findMember(members []registry.QuorumMember, name string) (registry.QuorumMember, error) {
	var named, hosted []registry.QuorumMember
	hasHost := func(peer string) bool {
		u, err := url.Parse(peer)
		return err == nil && strings.EqualFold(u.Hostname(), name)
	}
	for _, m := range members {
		if daemons.MemberID(m) == name || (m.Name == name && name != "") {
			named = append(named, m)
		} else if slices.ContainsFunc(m.PeerURLs, hasHost) {
			hosted = append(hosted, m)
		}
	}
	if len(named) == 0 {
		named = hosted
	}
	if len(named) == 1 {
		return named[0], nil
	}
	err := errNoMember
	if len(named) > 1 {
		err = fmt.Errorf("etcd has %d members", len(named))
	}
	return registry.QuorumMember{}, fmt.Errorf("%w with the name or id %q, or at that host; see: muster cluster members", err, name)
}

func removeFromEtcd(ctx context.Context, c *cli.Command, cl *connect.Client, name string) error {
	q, err := quorum(ctx, cl)
	if err != nil {
		return err
	}
	found, err := findMember(q.Members, name)
	if err != nil {
		return err
	}
	running := daemons.Runs(found)
	if mayRun := running == nil || *running; mayRun && terminal.Is(c.Reader) {
		state := "is running, and its daemon will end"
		if running == nil {
			state = "does not answer this command, but may be running, and its daemon would then end"
		}
		fmt.Fprintf(c.ErrWriter, "member %s %s; type yes to remove it: ", safetext.Name(found.Name), state)
		if !terminal.SaysYes(ctx, c.Reader) {
			return errors.New("nothing was removed")
		}
	}
	var silent []string
	for _, m := range q.Members {
		if m.Committed < 0 && !m.Learner {
			silent = append(silent, cmp.Or(m.Name, daemons.MemberID(m)))
		}
	}
	ctx, cancel := context.WithTimeout(ctx, 2*connect.CallLimit)
	defer cancel()
	switch err := cl.Store.RemoveMember(ctx, found.ID); {
	case errors.Is(err, etcdclient.ErrNeededForQuorum) && len(silent) > 0:
		return fmt.Errorf("%w; first start or remove %s, unless only this command does not reach it", err, safetext.List(silent, 5))
	case err != nil:
		return err
	}
	output.Say(c.Writer, "removed member %s of etcd", cmp.Or(found.Name, name))
	return nil
}
