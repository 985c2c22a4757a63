package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func compactCommand() *cli.Command {
	return &cli.Command{
		Name: "compact", Usage: "make room in etcd: drop its history, defragment it and disarm the alarm NOSPACE",
		Description: "Drops the history of all keys in etcd, including those of other programs. Current values stay.\n" +
			"Each member in turn serves no requests while it is defragmented: the followers first, and the leader after it has\n" +
			"handed over. If etcd has only one member, that pause can end all sessions. The etcd user needs the root role.",
		Flags: connect.Flags(), Action: registryCompact,
	}
}

// compactLimit allows several minutes for each member with a full database.
const compactLimit = 30 * time.Minute

func registryCompact(ctx context.Context, c *cli.Command) error {
	if err := errors.Join(cmdline.NoArguments(c), output.Check(c)); err != nil {
		return err
	}
	return connect.WithStore(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		ctx, cancel := context.WithTimeout(ctx, compactLimit)
		defer cancel()
		done, err := cl.Store.Reclaim(ctx)
		if errors.Is(err, registry.ErrPermission) {
			err = fmt.Errorf("%w: use an --etcd-user with the root role", err)
		}
		if len(done) == 0 {
			return err
		}
		if err == nil && slices.ContainsFunc(done, nearlyFull) {
			output.Notice(c, "live keys nearly fill etcd: remove what is not needed (muster groups delete, muster topics delete, muster registry delete), then compact again")
		}
		return errors.Join(err, showReclaimed(c, done))
	})
}

func nearlyFull(r etcdclient.Reclaimed) bool {
	return len(etcdclient.Health{Size: r.After, Quota: r.Quota}.Warnings()) > 0
}

func showReclaimed(c *cli.Command, done []etcdclient.Reclaimed) error {
	type member struct {
		Endpoint string `json:"endpoint"`
		Before   int64  `json:"before_bytes"`
		After    int64  `json:"after_bytes"`
		Quota    int64  `json:"quota_bytes,omitempty"`
	}
	var members []member
	for _, r := range done {
		members = append(members, member(r))
	}
	size := func(bytes int64) string {
		if bytes <= 0 {
			return ""
		}
		return fmt.Sprintf("%.2fMiB", float64(bytes)/(1<<20))
	}
	return output.Show(c, members, func(w io.Writer) {
		output.Row(w, "MEMBER", "BEFORE", "AFTER", "QUOTA")
		for _, m := range members {
			output.Row(w, m.Endpoint, size(m.Before), size(m.After), size(m.Quota))
		}
	})
}
