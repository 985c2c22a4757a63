package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/atomicfile"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

func backupCommand() *cli.Command {
	return &cli.Command{
		Name: "backup", Usage: "write the persistent keys, as of one moment, to a file", ArgsUsage: "[FILE|-]",
		Flags: connect.Flags(&cli.StringFlag{Name: "file", Value: "-", Sources: cli.EnvVars(cmdline.Env("file")),
			Usage: "`FILE` to write, replaced only when the backup is complete; - is stdout"}),
		Action: registryBackup,
	}
}

// forceTokens is the name by which --force accepts lower fencing tokens.
const forceTokens = "tokens"

func restoreCommand() *cli.Command {
	return &cli.Command{
		Name: "restore", Usage: "write the keys of a backup to an empty root of a running etcd; for the embedded etcd, see muster recover", ArgsUsage: "FILE|-",
		Flags: connect.Flags(&cli.StringFlag{Name: "file", Usage: "`FILE` to read; - is stdin"},
			&cli.BoolFlag{Name: "check", Usage: "only test the backup and say what it has; needs no cluster"}, connect.RecoveryWaitFlag(),
			cmdline.ForceFlag(forceTokens), accessclient.FromBackupFlag(),
			&cli.StringFlag{Name: "data-dir", Value: "muster-data", Sources: cli.EnvVars(cmdline.Env("data-dir")),
				Usage: "take the users and ACLs from the copy in a daemon's `DIR` if that is newer than the backup"}),
		Action: registryRestore,
	}
}

// backupResult is what both commands say.
type backupResult struct {
	File     string `json:"file"`
	Root     string `json:"root"` // that the keys were read from
	Revision int64  `json:"revision"`
	Time     string `json:"time"`
	Keys     int    `json:"keys"`
}

func resultOf(file string, h registry.BackupHeader) backupResult {
	return backupResult{File: file, Root: h.Root, Revision: h.Revision, Time: h.Time.Format("2006-01-02T15:04:05Z07:00"), Keys: h.Keys}
}

func registryBackup(ctx context.Context, c *cli.Command) error {
	file, err := backupFile(c)
	if err := errors.Join(err, output.Check(c)); err != nil {
		return err
	}
	return connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		if file == "-" {
			protectOutput(c)
			return nameBackupRight(ctx, cl, printBackup(ctx, c, cl))
		}
		var h registry.BackupHeader
		err := atomicfile.Write(file, 0o600, func(w io.Writer) (err error) {
			h, err = backUp(ctx, c, cl.Store, cl.Root, w)
			return err
		})
		if err != nil {
			return nameBackupRight(ctx, cl, err)
		}
		r := resultOf(file, h)
		return output.Show(c, r, func(w io.Writer) {
			output.Say(w, "backed up %s of %s as of revision %d to %s", safetext.Count(r.Keys, "key"), r.Root, r.Revision, r.File)
		})
	})
}

// A backup that meets a compaction is made up to backupTries times, with backupPause in between.
const backupTries, backupPause = 10, 100 * time.Millisecond

// backUp tries again after a compaction. That is safe for any writer, because a backup reads all keys before it writes.
func backUp(ctx context.Context, c *cli.Command, st registry.Store, root registry.Root, w io.Writer) (registry.BackupHeader, error) {
	for try := 1; ; try++ {
		h, err := registry.Backup(ctx, st, root, w)
		if !errors.Is(err, registry.ErrCompacted) {
			return h, err
		}
		if try == backupTries {
			return h, fmt.Errorf("%w; in each of %d tries, etcd dropped its history before all keys were read: let it keep more, as with --auto-compaction-retention", err, try)
		}
		output.Notice(c, "etcd has compacted its history during the backup; trying again")
		if !pause.Sleep(ctx, backupPause) {
			return h, fmt.Errorf("back up %s: %w", root, ctx.Err())
		}
	}
}

// nameBackupRight tells a worker that no ACL would help. Package connect explains the refusal of a viewer.
func nameBackupRight(ctx context.Context, cl *connect.Client, err error) error {
	if errors.Is(err, registry.ErrPermission) && cl.IsWorker(ctx) {
		return fmt.Errorf("%w: %w", err, access.ErrNeedsSuper)
	}
	return err
}

// protectOutput gives a file that the shell has opened the mode of a backup that the command creates itself.
func protectOutput(c *cli.Command) {
	out, ok := c.Writer.(*os.File)
	if !ok {
		return
	}
	if info, err := out.Stat(); err != nil || !info.Mode().IsRegular() || info.Mode().Perm() == 0o600 {
		return
	}
	if err := out.Chmod(0o600); err != nil {
		output.Notice(c, "others may be able to read the output file, which gets any password hashes: %v", err)
	}
}

func printBackup(ctx context.Context, c *cli.Command, cl *connect.Client) error {
	out := c.Writer
	if !terminal.Is(out) {
		_, err := backUp(ctx, c, cl.Store, cl.Root, out)
		return err
	}
	var text strings.Builder
	if _, err := backUp(ctx, c, cl.Store, cl.Root, &text); err != nil {
		return err
	}
	_, err := io.WriteString(out, safetext.EscapeJSON(text.String()))
	return err
}

// backupFile returns the file that the argument or --file names. An argument overrides
// the flag's environment variable.
func backupFile(c *cli.Command) (string, error) {
	flag := c.String("file")
	switch {
	case !c.Args().Present() && flag != "":
		return flag, nil
	case c.Args().Present() && c.IsSet("file") && flag != os.Getenv(cmdline.Env("file")):
		return "", cmdline.WrongUse("want the file as an argument or as --file, not both")
	}
	return cmdline.OneArgument(c, "a file or -")
}

func registryRestore(ctx context.Context, c *cli.Command) error {
	name, err := backupFile(c)
	if err != nil {
		return err
	}
	if err := output.Check(c); err != nil {
		return err
	}
	wait, err := connect.RecoveryWait(c)
	if err != nil {
		return err
	}
	in, err := cmdline.OpenInput(ctx, c, name)
	if err != nil {
		return err
	}
	defer in.Close()
	if c.Bool("check") {
		return checkBackup(c, name, in)
	}
	dataDir := c.String("data-dir")
	namesDataDir := c.IsSet("data-dir") && dataDir != os.Getenv(cmdline.Env("data-dir")) // a host without a daemon may have that variable
	if _, err := os.Stat(dataDir); err != nil && namesDataDir {
		return fmt.Errorf("--data-dir: %w", err)
	}
	return connect.WithStore(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		options := registry.RestoreOptions{Wait: wait, AllowLowerTokens: c.String("force") == forceTokens}
		hasRights := false
		options.Amend = func(h registry.BackupHeader, kvs []registry.KV) ([]registry.KV, error) {
			kvs, err := chooseAccess(c, cl.Root, h, kvs)
			hasRights = slices.ContainsFunc(kvs, func(kv registry.KV) bool { return access.IsUserOrACL(cl.Root, kv.Key) })
			return kvs, err
		}
		h, err := options.Restore(ctx, cl.Store, cl.Root, in)
		if errors.Is(err, registry.ErrLowerTokens) {
			return fmt.Errorf("%w; or add --force %s, and reset the systems that remember tokens", err, forceTokens)
		}
		if err != nil {
			return err
		}
		if _, now, err := registry.GetKey(ctx, cl.Store, cl.Root.ClusterID()); err == nil && now < h.Revision {
			output.Notice(c, "etcd is at revision %d, below the backup's %d: fencing tokens begin again, so reset the systems that remember them", now, h.Revision)
		}
		if hasRights {
			output.Notice(c, "%s", access.ReviewAdvice)
		}
		r := resultOf(name, h)
		return output.Show(c, r, func(w io.Writer) {
			output.Say(w, "%s", output.RestoredText(h, cl.Root))
		})
	})
}

// chooseAccess returns the keys to restore. It says where their users and ACLs are from before the restore's
// wait, so that the operator can still interrupt it.
func chooseAccess(c *cli.Command, root registry.Root, h registry.BackupHeader, kvs []registry.KV) ([]registry.KV, error) {
	if c.Bool("access-from-backup") {
		return kvs, nil
	}
	kvs, source, err := access.PreferCopy(c.String("data-dir"), root, h, kvs)
	if source != "" {
		output.Notice(c, "%s", source)
	}
	return kvs, err
}
