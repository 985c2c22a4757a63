package server

import (
	"context"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/pause"
)

// RecoverCommand is no setting of the daemon, and fails when it is repeated, so that it cannot
// stay switched on in a unit file.
func RecoverCommand() *cli.Command {
	backup := &cli.StringFlag{Name: "backup", Usage: "recover from this `FILE` of muster registry backup, instead of the node's own etcd data; - is stdin"}
	return &cli.Command{
		Name:   "recover",
		Usage:  "recover a stopped node after most nodes have lost their etcd data; takes the settings of server",
		Flags:  append([]cli.Flag{backup, accessclient.FromBackupFlag(), connect.RecoveryWaitFlag()}, DaemonFlags()...),
		Before: withConfigFile,
		Action: recoverNode,
	}
}

func recoverNode(ctx context.Context, c *cli.Command) error {
	cfg, err := Config(c)
	if err != nil {
		return err
	}
	cfg.RecoveryWait, err = connect.RecoveryWait(c)
	if err != nil {
		return err
	}
	if _, err := os.Stat(unitSettings); err == nil && !c.IsSet("data-dir") && !hasRun(c) {
		return cmdline.WrongUse("want the settings of this node's daemon: give --config or --data-dir, or first run: set -a; . %s", unitSettings)
	}
	if !c.IsSet("config") && !c.IsSet("data-dir") && !hasRun(c) { // the daemon would never look there
		return cmdline.WrongUse("no daemon has run in %s: give the settings of this node's daemon, with --config or --data-dir", cfg.DataDir)
	}
	options := broker.RecoverOptions{AccessFromBackup: c.Bool("access-from-backup")}
	if options.AccessFromBackup && !c.IsSet("backup") {
		return cmdline.WrongUse("--access-from-backup needs --backup")
	}
	var backup io.ReadCloser
	if c.IsSet("backup") {
		if backup, err = cmdline.OpenInput(ctx, c, c.String("backup")); err != nil {
			return err
		}
		defer backup.Close()
	}
	r, err := options.Recover(ctx, cfg, backup)
	if err != nil {
		return err
	}
	w := c.Writer
	if backup != nil {
		output.Say(w, "%s", output.RestoredText(r.Backup, cfg.Root))
	}
	if r.Former != "" {
		output.Say(w, "kept the former etcd data in %s; delete it when all is well", r.Former)
	}
	output.Say(w, "recovered %s at revision %d: start this node, and then any others without their etcd data", cfg.DataDir, r.Revision)
	// A node that has not seen these revisions knows only the clock and its backup, so it cannot stay above them.
	if caughtUp := time.UnixMicro(r.Revision); caughtUp.After(time.Now()) {
		output.Notice(c, "fencing tokens are now ahead of the clock; until %s, recover again only in the data directory of a node that has run since now, or tokens may go back", caughtUp.UTC().Format(time.RFC3339))
	}
	if r.AccessSource != "" {
		output.Notice(c, "%s", r.AccessSource)
	}
	if r.Warning != "" {
		output.Notice(c, "%s", r.Warning)
	}
	return nil
}

// startAgain starts a daemon after a restore of its registry. It tries until ctx ends, because
// etcd may be stopped more than once on such a day.
func startAgain(ctx context.Context, cfg broker.Config) (*broker.Daemon, error) {
	cfg.AwaitRestore, cfg.Waiting = true, nil
	for {
		d, err := broker.Start(ctx, cfg)
		if err == nil || ctx.Err() != nil {
			return d, err
		}
		cfg.Logger.Warn("cannot start again yet", "error", cmdline.StartError(err))
		pause.Sleep(ctx, 2*time.Second)
	}
}

// currentDaemon is the health of a process whose daemon may be starting again.
type currentDaemon struct{ atomic.Pointer[broker.Daemon] }

func (c *currentDaemon) Ready() (bool, []broker.Check) {
	if d := c.Load(); d != nil {
		return d.Ready()
	}
	return false, []broker.Check{{Name: "registry", Reason: "starting again after a restore"}}
}

func (c *currentDaemon) Healthy() (bool, []broker.Check) {
	if d := c.Load(); d != nil {
		return d.Healthy()
	}
	return true, nil
}
