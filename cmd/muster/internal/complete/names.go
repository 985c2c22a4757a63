package complete

import (
	"cmp"
	"context"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// defaultTimeout leaves time for the start of the process within a second.
const defaultTimeout = 700 * time.Millisecond

// A lister returns at least those names of one kind that begin with typed.
type lister func(ctx context.Context, cl *connect.Client, typed string) ([]string, error)

// askCluster lists names in the cluster that l addresses. After any error it returns none.
func askCluster(ctx context.Context, l *cmdline.Line, list lister, typed string) (names []string) {
	timeout, err := time.ParseDuration(os.Getenv("MUSTER_COMPLETION_TIMEOUT"))
	if err != nil {
		timeout = defaultTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	own := connectionOf(l)
	if _, err := profile.Apply(own); err != nil {
		return nil
	}
	own.Command.Writer, own.Command.ErrWriter = io.Discard, io.Discard
	err = own.Run(ctx, func(ctx context.Context, c *cli.Command) error {
		return connect.WithStore(ctx, c, func(ctx context.Context, cl *connect.Client) (err error) {
			names, err = list(ctx, cl, typed)
			return err
		})
	})
	if err != nil {
		return nil
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// connectionOf returns a line with only those flags of l that lead to the cluster. Under its own
// name, a deletion that is only being typed would be audited.
func connectionOf(l *cmdline.Line) *cmdline.Line {
	own := &cmdline.Line{Command: &cli.Command{Name: "completion", Flags: profile.RegistryFlags(profile.DefaultEndpoint)}}
	own.Command.Flags = append(own.Command.Flags, &cli.StringFlag{Name: "dir"}) // which has a profile
	for _, flag := range l.Flags {
		name, value, _ := strings.Cut(flag, "=")
		if cmdline.FindFlag(own.Command, strings.TrimPrefix(name, "--")) == nil {
			continue
		}
		own.Flags = append(own.Flags, name+"="+expand(value))
	}
	return own
}

// expand does what the shell has not done yet.
func expand(word string) string {
	if rest, ok := strings.CutPrefix(word, "~/"); ok {
		word = "$HOME/" + rest
	}
	return os.Expand(word, func(variable string) string { return cmp.Or(os.Getenv(variable), "$"+variable) })
}

func listPaths(ctx context.Context, cl *connect.Client, typed string) ([]string, error) {
	return cl.Tree().Complete(ctx, cmp.Or(typed, "/"))
}

func listTopics(ctx context.Context, cl *connect.Client, typed string) ([]string, error) {
	names, err := cl.Tree().Children(ctx, "/brokers/topics", typed)
	return slices.DeleteFunc(names, func(name string) bool { return registry.ValidateTopicName(name) != nil }), err
}

func listGroups(ctx context.Context, cl *connect.Client, typed string) (names []string, _ error) {
	prefix := typed
	if escaped, _ := registry.EscapeName(typed); escaped != typed {
		prefix = ""
	}
	children, err := cl.Tree().Children(ctx, "/consumers", prefix)
	if err != nil {
		return nil, err
	}
	for _, child := range children {
		if name, err := registry.UnescapeName(strings.TrimSuffix(child, "/")); err == nil && name != "" {
			names = append(names, name)
		}
	}
	// Only its coordinator knows a group without keys. One that is down must not hide the others.
	_ = cl.ReadStores(ctx, transfer.Which{Topic: true}, func(s connect.Stores) error {
		if s.Topic == nil {
			return nil
		}
		found, err := s.Topic.Groups(ctx)
		for _, g := range found {
			names = append(names, g.Name)
		}
		return err
	})
	return names, nil
}

func listUsers(ctx context.Context, cl *connect.Client, _ string) ([]string, error) {
	return usersWith(ctx, cl, func(access.User) bool { return true })
}

func listProfiles(ctx context.Context, cl *connect.Client, _ string) ([]string, error) {
	return usersWith(ctx, cl, func(u access.User) bool { return u.Profile != nil })
}

func usersWith(ctx context.Context, cl *connect.Client, fits func(access.User) bool) (names []string, _ error) {
	table, err := access.Load(ctx, cl.Store, cl.Root)
	if err != nil {
		return nil, err
	}
	for _, u := range table.Users() {
		if fits(u) {
			names = append(names, u.Name)
		}
	}
	return names, nil
}

func listBrokers(ctx context.Context, cl *connect.Client, _ string) (ids []string, _ error) {
	m, err := daemons.Read(ctx, cl.Store, cl.Root)
	if err != nil {
		return nil, err
	}
	for id := range m.Expected {
		ids = append(ids, strconv.Itoa(int(id)))
	}
	return ids, nil
}

func listEtcdMembers(ctx context.Context, cl *connect.Client, _ string) (names []string, _ error) {
	list, err := cl.Store.Client().MemberList(ctx) // Quorum would wait for the lost member
	if err != nil {
		return nil, err
	}
	for _, m := range list.Members {
		names = append(names, cmp.Or(m.Name, strconv.FormatUint(m.ID, 16)))
	}
	return names, nil
}

// membersOf returns the lister for the members of the group that a command's arguments name.
func membersOf(arguments []string) lister {
	return func(ctx context.Context, cl *connect.Client, _ string) (ids []string, _ error) {
		if len(arguments) == 0 {
			return nil, nil
		}
		err := cl.ReadStores(ctx, transfer.Which{Registry: true, Topic: true}, func(s connect.Stores) error {
			d, _, err := groups.Describe(ctx, cl.Store, cl.Root, arguments[0], nil, s.Coordinators, groups.Elsewhere{})
			if err != nil {
				return err
			}
			for _, m := range d.Members {
				ids = append(ids, m.ID)
			}
			return nil
		})
		return ids, err
	}
}

// listHosts returns the nodes in the --dir of a line.
func listHosts(l *cmdline.Line) (hosts []string) {
	for _, flag := range l.Flags {
		path, ok := strings.CutPrefix(flag, "--dir=")
		if !ok {
			continue
		}
		if d, err := clusterdir.Open(expand(path)); err == nil {
			for _, n := range d.Nodes {
				hosts = append(hosts, n.Host)
			}
		}
	}
	return hosts
}
