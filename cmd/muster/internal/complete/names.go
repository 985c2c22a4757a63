package complete

import (
	"cmp"
	"context"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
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
	app := &cli.App{Name: own.Command.Name, Flags: own.Command.Flags, Writer: io.Discard, ErrWriter: io.Discard, HideHelp: true}
	app.ExitErrHandler = func(*cli.Context, error) {}
	app.Action = func(c *cli.Context) error {
		return connect.WithStore(c, func(ctx context.Context, cl *connect.Client) (err error) {
			names, err = list(ctx, cl, typed)
			return err
		})
	}
	if app.RunContext(ctx, own.Words()) != nil {
		return nil
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// connectionOf returns a line with only those flags of l that lead to the cluster. Under its own
// name, a deletion that is only being typed would be audited.
func connectionOf(l *cmdline.Line) *cmdline.Line {
	own := &cmdline.Line{Command: &cli.Command{Name: "completion", Flags: profile.RegistryFlags(profile.DefaultEndpoint)}}
	for _, flag := range l.Flags {
		name, value, _ := strings.Cut(flag, "=")
		if cmdline.FindFlag(own.Command, strings.TrimPrefix(name, "--")) == nil {
			continue
		}
		// The shell has expanded nothing yet.
		if rest, ok := strings.CutPrefix(value, "~/"); ok {
			value = "$HOME/" + rest
		}
		own.Flags = append(own.Flags, name+"="+os.Expand(value, func(variable string) string { return cmp.Or(os.Getenv(variable), "$"+variable) }))
	}
	return own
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
