// Package server implements muster server and muster recover.
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/process"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/inspect/page"
	"github.com/muster-io/muster/registry"
)

// DaemonFlags returns the settings of a daemon.
func DaemonFlags() []cli.Flag {
	flags := []cli.Flag{&cli.StringFlag{Name: "config", Sources: cli.EnvVars(cmdline.Env("config")), Usage: "`FILE` with name=value lines; flags and environment variables override it"}}
	for _, s := range new(broker.Config).Settings() {
		flags = append(flags, settings.Flag(s, []string{cmdline.Env(s.Flag)}))
	}
	flags = append(flags, &cli.StringFlag{Name: "etcd-external", Sources: cli.EnvVars(cmdline.Env("etcd-external")), Usage: "`URL,…` of an existing etcd to use instead of the embedded one"})
	return append(flags, profile.RegistryFlags("")...)
}

// Command returns muster server.
func Command() *cli.Command {
	check := &cli.BoolFlag{Name: "check", Usage: "start nothing and change nothing, but exit with 1 and the cause if a start would be refused; works beside the running daemon"}
	return &cli.Command{
		Name:   "server",
		Usage:  "run the daemon of this node",
		Flags:  append([]cli.Flag{check}, DaemonFlags()...),
		Before: withConfigFile,
		Action: server,
		// A supervisor sees status 1 for any failure to start, including a wrong flag.
		OnUsageError: func(_ context.Context, c *cli.Command, err error, _ bool) error {
			return fmt.Errorf("%w; see: %s --help", err, cmdline.FullName(c))
		},
	}
}

func server(ctx context.Context, c *cli.Command) error {
	cfg, err := Config(c)
	if err != nil {
		return cmdline.StartError(err)
	}
	if c.Bool("check") {
		return checkStart(ctx, c, cfg)
	}
	process.LimitMemory(cfg.Logger)
	if !c.IsSet("group-max-memory-bytes") {
		cfg.GroupMaxMemoryBytes = cmp.Or(process.DefaultGroupMemory(memlimit.FromCgroup, cfg.Logger), cfg.GroupMaxMemoryBytes)
	}
	stdout := logqueue.New(c.Writer) // under a supervisor it is a part of the log
	var current currentDaemon
	var stopping func()
	for start := broker.Start; ; start = startAgain {
		web := page.New()
		cfg.Page = web
		d, err := start(ctx, cfg)
		if err != nil && ctx.Err() != nil {
			cfg.Logger.Info("stopped while starting", "reason", err)
			return nil
		}
		if err != nil {
			return cmdline.StartError(err)
		}
		current.Store(d)
		web.Start(page.Sources{Observer: d.Observer(), Store: d.Registry(), Root: cfg.Root, Dialer: d.Dialer(), Endpoints: d.EtcdEndpoints(), Broker: cfg.ID,
			Etcd: d.Registry(), Quorum: d.Registry().Quorum, ZooKeeperLogin: d.ZooKeeperLogin(), ClusterName: cfg.ClusterName})
		fmt.Fprintln(stdout, readyLine(cfg, d))
		if stopping == nil {
			stopping = process.Notify(&current, cfg.Logger)
		}
		if err = awaitEnd(ctx, d, gcRoomOf(cfg), cfg.Logger); !errors.Is(err, broker.ErrRestored) {
			stopping()
			web.Close()
			return errors.Join(err, d.Close())
		}
		cfg.Logger.Warn("starting again", "reason", err)
		current.Store(nil)
		web.Close()
		if err := d.Close(); err != nil {
			cfg.Logger.Warn("stop was not clean", "error", err)
		}
	}
}

// checkStart also says what it has not checked, and whether the data directory is the one that was meant.
func checkStart(ctx context.Context, c *cli.Command, cfg broker.Config) error {
	checked, err := broker.CheckStart(ctx, cfg)
	if err != nil {
		return cmdline.StartError(err)
	}
	output.Say(c.Writer, "found nothing that would refuse the start of daemon %d in %s", cfg.ID, cfg.DataDir)
	switch {
	case checked.Runs:
		output.Say(c.Writer, "not checked while the daemon runs: whether other programs have its ports, and etcd's files")
	case checked.IsNew:
		output.Say(c.Writer, "no daemon has run in that directory, so this would be a first start")
	case !checked.SawRegistry:
		output.Say(c.Writer, "not checked while the daemon is stopped: whether it fits the registry and the other daemons")
	}
	return nil
}

func readyLine(cfg broker.Config, d *broker.Daemon) string {
	ready := fmt.Sprintf("ready broker=%d listen=%s etcd=%s", cfg.ID, d.Address(), strings.Join(d.EtcdEndpoints(), ","))
	if address := d.ZooKeeperAddress(); address != "" {
		ready += " zookeeper=" + address
	}
	if address := d.HTTPAddress(); address != "" {
		ready += " http=" + address
	}
	for _, listener := range cfg.Listeners {
		name, _, _ := strings.Cut(listener, "=")
		ready += " listener." + strings.ToUpper(name) + "=" + d.ListenerAddress(name)
	}
	return ready
}

// awaitEnd paces the garbage collector until ctx ends or the daemon fails.
func awaitEnd(ctx context.Context, d *broker.Daemon, room uint64, log *slog.Logger) error {
	ctx, cancel := context.WithCancel(ctx)
	var pacer sync.WaitGroup
	pacer.Go(func() { process.PaceGC(ctx, room) })
	defer pacer.Wait()
	defer cancel()
	select {
	case <-ctx.Done():
		log.Info("stopping")
		return nil
	case err := <-d.Failed():
		return err
	}
}

// Config returns the daemon's configuration from the flags.
func Config(c *cli.Command) (broker.Config, error) {
	var cfg broker.Config
	if err := cmdline.NoArguments(c); err != nil {
		return cfg, err
	}
	log, err := output.Logger(c)
	if err != nil {
		return cfg, err
	}
	root, err := registry.ParseRoot(c.String("registry-root"))
	if err != nil {
		return cfg, fmt.Errorf("--registry-root: %w", err)
	}
	options, err := connect.EtcdOptions(c, c.String("etcd-external"))
	if err != nil {
		return cfg, err
	}
	cfg = broker.DefaultConfig()
	cfg.Etcd = options
	cfg.Root = root
	cfg.ExplicitRoot = c.IsSet("registry-root")
	cfg.Waiting = process.NotifyWaiting
	cfg.Logger = log
	err = settings.Read(c, cfg.Settings())
	return cfg, err
}

func gcRoomOf(cfg broker.Config) uint64 {
	if len(cfg.Kafka) > 0 {
		return process.GCKafkaRoom
	}
	return process.GCRoom
}
