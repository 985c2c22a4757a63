package offsets

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/eachgroup"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

func offsetsReleaseCommand() *cli.Command {
	return &cli.Command{
		Name: "release", Usage: "hand a stopped group to clients that connect to Kafka itself", ArgsUsage: "GROUP…",
		Flags:  connect.Flags(stepFlags(migrate.ForceableInRelease(), "how long to wait for the daemons and for Kafka")...),
		Action: releaseGroup,
	}
}

func releaseGroup(ctx context.Context, c *cli.Command) error {
	names, err := someGroups(c)
	if err != nil {
		return err
	}
	o, err := stepOptions(c, migrate.ForceableInRelease())
	if err != nil {
		return err
	}
	return withMigrator(ctx, c, func(ctx context.Context, _ *connect.Client, m *migrate.Migrator) error {
		release := func(ctx context.Context, group string) (*migrate.Released, error) { return m.Release(ctx, group, o) }
		err := eachgroup.Work[migrate.Released]{Do: release, Print: printRelease}.Run(ctx, c, names)
		if errors.Is(err, groupapi.ErrNoKafka) {
			return fmt.Errorf("%w, so there is no Kafka to hand it to; Kafka clients join the group at the daemons once its consumers have stopped", err)
		}
		return err
	})
}

func printRelease(w io.Writer, r *migrate.Released) {
	group := safetext.Name(r.Group)
	if !r.Done { // the command's error has the refusals
		output.Say(w, "group %s is not released", group)
		return
	}
	output.Row(w, "TOPIC", "PARTITION", "IN-KAFKA")
	for _, p := range r.Partitions {
		output.Row(w, p.Topic, p.Partition, output.Or(p.Offset, "none"))
	}
	fmt.Fprintln(w)
	if slices.ContainsFunc(r.Partitions, func(p migrate.ReleasedPartition) bool { return p.Offset == nil }) {
		output.Say(w, "where there is no offset, a client starts as its auto.offset.reset says; to skip no record, set that to earliest")
	}
	switch {
	case r.WasHeld && r.DryRun:
		output.Say(w, "group %s would be released (dry run, nothing was changed)", group)
	case r.WasHeld:
		output.Say(w, "group %s is released: clients at Kafka resume at these offsets", group)
	case len(r.Clients) > 0:
		output.Say(w, "group %s was not held: clients at Kafka are already using it", group)
	default:
		output.Say(w, "group %s was not held: clients at Kafka resume at these offsets", group)
	}
	var clients []string
	for _, c := range r.Clients {
		clients = append(clients, groupapi.KafkaMember(c).String())
	}
	if len(clients) > 0 {
		output.Say(w, "in the group at Kafka: %s", strings.Join(clients, ", "))
	}
}

// noHolder stands for daemons with --kafka while none is alive.
type noHolder struct{ migrate.Holder }

func (noHolder) AwaitHold(context.Context, string) (groupapi.Hold, error) {
	return groupapi.Hold{}, registry.ErrNoBroker
}
