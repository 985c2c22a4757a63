// Package agent implements muster agent.
package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/process"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/agent"
	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// Command returns muster agent.
func Command() *cli.Command {
	return &cli.Command{
		Name:  "agent",
		Usage: "watch the members on a host without a daemon, so that others take over at once after a crash",
		Description: `The agent stores nothing, and has no right over sessions: it reports a member's death to a daemon.
It prints "ready" once it can watch, and waits for a cluster that is away. Stopping it ends no session.`,
		Flags: append([]cli.Flag{
			&cli.StringFlag{Name: "local-socket", Sources: cli.EnvVars(cmdline.Env("local-socket")), Value: deathwatch.AgentSocket,
				Usage: "socket `FILE` to listen on, for every local user; members find another than the default by " + deathwatch.PathVariable},
			settings.MemberHTTPFlag(),
		}, profile.RegistryFlags(profile.DefaultEndpoint)...),
		Action: cmdline.UntilStopped(runAgent),
	}
}

func runAgent(ctx context.Context, c *cli.Command) error {
	if err := cmdline.NoArguments(c); err != nil {
		return err
	}
	log, err := output.Logger(c)
	if err != nil {
		return err
	}
	path := cmp.Or(c.String("local-socket"), deathwatch.AgentSocket)
	if err := prepareSocket(path); err != nil {
		return err
	}
	stdout := logqueue.New(c.Writer) // under a supervisor it is a part of the log
	defer stdout.Flush()
	m := newMetrics()
	a, err := agent.Listen(agent.Options{Path: path, Logger: log, OnRefused: m.countRefusal, OnReport: m.countReport,
		OnReady: func() { fmt.Fprintln(stdout, "ready") }})
	if err != nil {
		return fmt.Errorf("%w (--local-socket)", err)
	}
	stop, err := settings.ServeEndpoint(c, log, health{a}.endpoint(m))
	if err != nil {
		return errors.Join(err, a.Close())
	}
	defer stop()
	defer process.Notify(health{a}, log)() // at once, so that a cluster that is away delays no boot
	return errors.Join(serve(ctx, c, a), a.Close())
}

// prepareSocket makes the directory of the default socket, for an agent that runs without its unit.
func prepareSocket(path string) error {
	if strings.HasPrefix(path, "@") {
		return cmdline.WrongUse("--local-socket %s: want a file, because any user could take an abstract name", path)
	}
	if path != deathwatch.AgentSocket {
		return nil
	}
	// Others may not open the directory, or they could keep its lock from the next agent.
	const mode = 0o711
	err := os.Mkdir(filepath.Dir(path), mode)
	if err == nil {
		err = os.Chmod(filepath.Dir(path), mode) // the umask may have kept members out
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%w; use muster-agent.service, or choose another --local-socket", err)
	}
	return nil
}

// serve opens the registry, however long that takes, and runs the agent.
func serve(ctx context.Context, c *cli.Command, a *agent.Agent) error {
	backoff := pause.Backoff{Min: 100 * time.Millisecond, Max: 2 * time.Second, Jitter: true}
	for {
		err := connect.WithStore(ctx, c, func(ctx context.Context, cl *connect.Client) error {
			a.Run(ctx, cl.Store, cl.Root, cl.Dialer)
			return nil
		})
		if ctx.Err() != nil {
			return nil
		}
		if !isTransient(err) {
			return err
		}
		a.Fail(err)
		if !backoff.Wait(ctx) {
			return nil
		}
		profile.RereadEndpoints(c) // the nodes may have moved
	}
}

// isTransient reports whether an error of the registry can end without a change of the agent's settings.
func isTransient(err error) bool {
	return slices.ContainsFunc([]error{registry.ErrUnreachable, registry.ErrNoLeader, registry.ErrSlow, registry.ErrPermission},
		func(cause error) bool { return errors.Is(err, cause) })
}
