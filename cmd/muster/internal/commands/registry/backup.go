package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/atomicfile"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

func backupCommand() *cli.Command {
	return &cli.Command{
		Name: "backup", Usage: "write the persistent keys, as of one moment, to a file", ArgsUsage: "[FILE|-]",
		Flags: connect.Flags(&cli.StringFlag{Name: "file", Value: "-", EnvVars: cmdline.Env("file"),
			Usage: "`FILE` to write, replaced only when the backup is complete; - is stdout"}),
		Action: registryBackup,
	}
}

func restoreCommand() *cli.Command {
	return &cli.Command{
		Name: "restore", Usage: "write the keys of a backup to an empty root of a running etcd; for the embedded etcd, see muster recover", ArgsUsage: "FILE|-",
		Flags: connect.Flags(&cli.StringFlag{Name: "file", Usage: "`FILE` to read; - is stdin"},
			&cli.BoolFlag{Name: "check", Usage: "only test the backup and say what it has; needs no cluster"}, connect.RecoveryWaitFlag()),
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

func registryBackup(c *cli.Context) error {
	file, err := backupFile(c)
	if err := errors.Join(err, output.Check(c)); err != nil {
		return err
	}
	return connect.WithClient(c, func(ctx context.Context, cl *connect.Client) error {
		if file == "-" {
			noticeExposedBackup(ctx, c, cl)
			return nameBackupRight(ctx, cl, printBackup(ctx, cl, c.App.Writer))
		}
		var h registry.BackupHeader
		err := atomicfile.Write(file, 0o600, func(w io.Writer) (err error) {
			h, err = registry.Backup(ctx, cl.Store, cl.Root, w)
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

// nameBackupRight tells a worker that no ACL would help. Package connect explains the refusal of a viewer.
func nameBackupRight(ctx context.Context, cl *connect.Client, err error) error {
	if errors.Is(err, registry.ErrPermission) && cl.IsWorker(ctx) {
		return fmt.Errorf("%w: %w", err, access.ErrNeedsSuper)
	}
	return err
}

// noticeExposedBackup warns if the shell has given a backup with users a file that all may read.
func noticeExposedBackup(ctx context.Context, c *cli.Context, cl *connect.Client) {
	out, ok := c.App.Writer.(*os.File)
	if !ok {
		return
	}
	if info, err := out.Stat(); err != nil || !info.Mode().IsRegular() || info.Mode()&0o004 == 0 {
		return
	}
	res, err := cl.Store.Range(ctx, registry.RangeRequest{Key: access.UsersPrefix(cl.Root), Prefix: true, Limit: 1, KeysOnly: true})
	if err == nil && len(res.KVs) > 0 {
		output.Notice(c, "everybody may read the output file, which gets the users' password hashes: run chmod 600 on it, or name it as the argument")
	}
}

func printBackup(ctx context.Context, cl *connect.Client, out io.Writer) error {
	if !terminal.Is(out) {
		_, err := registry.Backup(ctx, cl.Store, cl.Root, out)
		return err
	}
	var text strings.Builder
	if _, err := registry.Backup(ctx, cl.Store, cl.Root, &text); err != nil {
		return err
	}
	_, err := io.WriteString(out, safetext.EscapeJSON(text.String()))
	return err
}

// backupFile returns the file that the argument or --file names. An argument overrides
// the flag's environment variable.
func backupFile(c *cli.Context) (string, error) {
	flag := c.String("file")
	switch {
	case !c.Args().Present() && flag != "":
		return flag, nil
	case c.Args().Present() && c.IsSet("file") && flag != os.Getenv(cmdline.Env("file")[0]):
		return "", cmdline.WrongUse("want the file as an argument or as --file, not both")
	}
	return cmdline.OneArgument(c, "a file or -")
}

func registryRestore(c *cli.Context) error {
	name, err := backupFile(c)
	if err != nil {
		return err
	}
	if err := output.Check(c); err != nil {
		return err
	}
	waiting, err := connect.WithRecoveryWait(c)
	if err != nil {
		return err
	}
	in, err := cmdline.OpenInput(c, name)
	if err != nil {
		return err
	}
	defer in.Close()
	if c.Bool("check") {
		return checkBackup(c, name, in)
	}
	return connect.WithStore(c, func(ctx context.Context, cl *connect.Client) error {
		h, err := registry.Restore(waiting, cl.Store, cl.Root, in)
		if err != nil {
			return err
		}
		if _, now, err := registry.GetKey(ctx, cl.Store, cl.Root.ClusterID()); err == nil && now < h.Revision {
			output.Notice(c, "etcd is at revision %d, below the backup's %d: fencing tokens begin again, so reset the systems that remember them", now, h.Revision)
		}
		if table, err := access.Load(ctx, cl.Store, cl.Root); err == nil && table.DescribeRestored() != "" {
			output.Notice(c, "%s", table.DescribeRestored())
		}
		r := resultOf(name, h)
		return output.Show(c, r, func(w io.Writer) {
			output.Say(w, "%s", output.RestoredText(h, cl.Root))
		})
	})
}
