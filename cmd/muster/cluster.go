package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func clusterCommand() *cli.Command {
	dir := &cli.StringFlag{Name: "dir", Usage: "also take a retired node out of the settings in this `DIR` of muster cluster init"}
	return &cli.Command{
		Name:  "cluster",
		Usage: "set up a secure cluster, and change its nodes",
		Subcommands: []*cli.Command{
			clusterInitCommand(),
			clusterAddCommand(),
			clusterRenewCommand(),
			{Name: "members", Usage: "list the members of etcd, and whether this command reaches them", Flags: clientFlags(), Action: listMembers},
			{Name: "remove", Usage: "remove a member of etcd that is lost or retired, unless the quorum needs it", ArgsUsage: "NAME|HOST|ID",
				Flags: append([]cli.Flag{dir}, registryFlags(defaultEndpoint)...), Action: removeMember},
		},
	}
}

type etcdMember struct {
	ID       string   `json:"id"`
	Name     *string  `json:"name"` // null until it has started
	Role     string   `json:"role"` // leader, voter or learner
	PeerURLs []string `json:"peer_urls"`
	Answers  bool     `json:"answers"`
}

func memberID(m registry.QuorumMember) string { return strconv.FormatUint(m.ID, 16) }

func listMembers(c *cli.Context) error {
	if err := noArguments(c); err != nil {
		return err
	}
	if err := checkOutput(c); err != nil {
		return err
	}
	return withStore(c, func(ctx context.Context, cl *client) error {
		q, err := cl.quorum(ctx)
		if err != nil {
			return err
		}
		list := make([]etcdMember, len(q.Members))
		for i, m := range q.Members {
			list[i] = etcdMember{ID: memberID(m), Role: "voter", PeerURLs: m.PeerURLs, Answers: m.Committed >= 0}
			if m.Name != "" {
				list[i].Name = &m.Name
			}
			if m.Learner {
				list[i].Role = "learner"
			}
		}
		list[q.Leader].Role = "leader"
		return show(c, list, func(w io.Writer) {
			row(w, "NAME", "ID", "ROLE", "PEER", "ANSWERS")
			for _, m := range list {
				row(w, or(m.Name, "-"), m.ID, m.Role, strings.Join(m.PeerURLs, ","), yesNo(m.Answers))
			}
		})
	})
}

func (cl *client) quorum(ctx context.Context) (registry.Quorum, error) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	return cl.store.Quorum(ctx)
}

func removeMember(c *cli.Context) error {
	name, err := oneArgument(c, "the member's name, host or id")
	if err != nil {
		return err
	}
	remove := func(ctx context.Context, cl *client) error { return cl.removeMember(ctx, c.App.Writer, name) }
	if !c.IsSet("dir") {
		return withStore(c, remove)
	}
	d, err := clusterdir.Open(c.String("dir"))
	if err != nil {
		return err
	}
	n, err := d.Find(name)
	if err != nil {
		return err
	}
	if or(clusterName(c), "") != d.Name { // each cluster has a muster-1
		return wrongUse("--dir needs a profile of cluster %s, such as: --profile %s", d.Name, pathIn(d, clusterdir.AdminProfile))
	}
	name = n.Member()
	if err := withStore(c, remove); err != nil && !errors.Is(err, errNoMember) { // it may never have joined
		return err
	}
	if err := d.Remove(n); err != nil {
		return err
	}
	say(c.App.Writer, "removed %s from the settings in %s; %s", n.Host, d.Path, copyAgain)
	return nil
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
		if memberID(m) == name || (m.Name == name && name != "") {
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

func (cl *client) removeMember(ctx context.Context, w io.Writer, name string) error {
	q, err := cl.quorum(ctx)
	if err != nil {
		return err
	}
	found, err := findMember(q.Members, name)
	if err != nil {
		return err
	}
	var silent []string
	for _, m := range q.Members {
		if m.Committed < 0 && !m.Learner {
			silent = append(silent, cmp.Or(m.Name, memberID(m)))
		}
	}
	ctx, cancel := context.WithTimeout(ctx, 2*callLimit)
	defer cancel()
	switch err := cl.store.RemoveMember(ctx, found.ID); {
	case errors.Is(err, etcdclient.ErrNeededForQuorum) && len(silent) > 0:
		return fmt.Errorf("%w; first start or remove %s", err, safetext.List(silent, 5))
	case err != nil:
		return err
	}
	say(w, "removed member %s of etcd", cmp.Or(found.Name, name))
	return nil
}
