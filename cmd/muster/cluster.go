package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func clusterCommand() *cli.Command {
	return &cli.Command{
		Name:  "cluster",
		Usage: "show and change the members of etcd",
		Subcommands: []*cli.Command{
			{Name: "members", Usage: "list the members of etcd, and whether this command reaches them", Flags: clientFlags(), Action: listMembers},
			{Name: "remove", Usage: "remove a member of etcd that is lost or retired, unless the quorum needs it", ArgsUsage: "NAME|ID",
				Flags: registryFlags(defaultEndpoint), Action: removeMember},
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
	name, err := oneArgument(c, "the member's name or id")
	if err != nil {
		return err
	}
	return withStore(c, func(ctx context.Context, cl *client) error {
		q, err := cl.quorum(ctx)
		if err != nil {
			return err
		}
		var silent []string
		found := slices.DeleteFunc(q.Members, func(m registry.QuorumMember) bool {
			if m.Committed < 0 && !m.Learner {
				silent = append(silent, cmp.Or(m.Name, memberID(m)))
			}
			return memberID(m) != name && (m.Name != name || name == "")
		})
		if len(found) != 1 {
			return fmt.Errorf("etcd has %s with the name or id %q; see: muster cluster members", safetext.Count(len(found), "member"), name)
		}
		ctx, cancel := context.WithTimeout(ctx, 2*callLimit)
		defer cancel()
		switch err := cl.store.RemoveMember(ctx, found[0].ID); {
		case errors.Is(err, etcdclient.ErrNeededForQuorum) && len(silent) > 0:
			return fmt.Errorf("%w; first start or remove %s", err, safetext.List(silent, 5))
		case err != nil:
			return err
		}
		say(c.App.Writer, "removed member %s of etcd", cmp.Or(found[0].Name, name))
		return nil
	})
}
