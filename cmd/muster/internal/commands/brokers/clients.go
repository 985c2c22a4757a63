package brokers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/kafka/usage"
)

// brokerClients shows who connects, and who is still old.
func brokerClients(ctx context.Context, c *cli.Command) error {
	var only *int32
	if c.Args().Present() {
		text, err := cmdline.OneArgument(c, "the broker's id, or none")
		if err != nil {
			return err
		}
		id, err := brokerID(text)
		if err != nil {
			return err
		}
		only = &id
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		list, err := doctor.Clients(ctx, cl.Store, cl.Root, only)
		if errors.Is(err, doctor.ErrNoSuchBroker) {
			return fmt.Errorf("%w; see: muster brokers list", err)
		}
		if err != nil {
			return err
		}
		if c.Bool("old") {
			keepOld(list)
		}
		if err := output.Show(c, list, func(w io.Writer) { printClients(w, list) }); err != nil {
			return err
		}
		if !output.WantsData(c) && !slices.ContainsFunc(list, mayHaveClients) {
			output.Notice(c, "none yet: no running daemon has seen such a client")
		}
		return silentBrokers(list)
	})
}

func mayHaveClients(b doctor.BrokerClients) bool {
	return b.Report == nil || len(b.Report.Clients) > 0 || b.Report.Others > 0
}

// keepOld leaves only the clients that Kafka 4 would refuse.
func keepOld(list []doctor.BrokerClients) {
	for _, b := range list {
		if b.Report != nil {
			b.Report.Clients = slices.DeleteFunc(b.Report.Clients, func(c usage.Client) bool { return refused(c) == "" })
		}
	}
}

func printClients(w io.Writer, list []doctor.BrokerClients) {
	output.Row(w, "BROKER", "CLIENT", "SOFTWARE", "HOST", "REQUESTS", "LAST-SEEN", "REFUSED-BY-KAFKA-4")
	for _, b := range list {
		if b.Report == nil {
			continue
		}
		for _, c := range b.Report.Clients {
			software := ""
			if c.Software != nil {
				software = *c.Software + " " + *c.SoftwareVersion
			}
			output.Row(w, b.ID, output.Cell(cmp.Or(c.ID, `""`)), output.Cell(software), c.Host, c.Requests, output.When(&c.LastSeen), output.Cell(refused(c)))
		}
		if b.Report.Others > 0 {
			output.Row(w, b.ID, usage.Unnamed, "-", "-", b.Report.Others, "-", "-")
		}
	}
}

// refused lists what a client sends that Kafka 4 refuses: "Fetch 0-2, Produce 1".
func refused(c usage.Client) string {
	versions := map[string][]int32{}
	var order []string
	for _, v := range c.Versions {
		if !v.Refused {
			continue
		}
		if versions[v.Request] == nil {
			order = append(order, v.Request)
		}
		versions[v.Request] = append(versions[v.Request], int32(v.Version))
	}
	for i, name := range order {
		order[i] = name + " " + safetext.Ranges(versions[name])
	}
	return strings.Join(order, ", ")
}

// silentBrokers is an error if a broker did not tell: the list is not all there is.
func silentBrokers(list []doctor.BrokerClients) error {
	var errs []error
	for _, b := range list {
		if b.Trouble != nil {
			errs = append(errs, fmt.Errorf("cannot list the clients of daemon %d: %s", b.ID, *b.Trouble))
		}
	}
	return errors.Join(errs...)
}
