// Package brokers implements muster brokers.
package brokers

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
)

// Command returns muster brokers.
func Command() *cli.Command {
	return &cli.Command{
		Name:        "brokers",
		Usage:       "show the daemons, by broker id, and whether they are up",
		Aliases:     []string{"daemons"},
		Description: "Each daemon registers as a broker: daemon 2 is the one with --broker-id 2. With --kafka, Kafka's own brokers are not listed.",
		Commands: []*cli.Command{
			{Name: "list", Usage: "list the daemons", Flags: connect.Flags(&cli.BoolFlag{Name: "all", Usage: "include the daemons that are down in JSON and YAML, as the table does"}), Action: listBrokers},
			{Name: "describe", Usage: "show a daemon and its partitions; the exit status is 1 if it is down", ArgsUsage: "ID", Flags: connect.Flags(), Action: describeBroker},
			{Name: "clients", Usage: "show the Kafka clients that the daemons have seen, and which of them Kafka 4 would refuse", ArgsUsage: "[ID]",
				Flags:  connect.Flags(&cli.BoolFlag{Name: "old", Usage: "show only the clients that Kafka 4 would refuse"}),
				Action: brokerClients},
			{Name: "forget", Usage: "stop expecting a daemon that is gone for good and stores no partitions", ArgsUsage: "ID",
				Flags: profile.RegistryFlags(profile.DefaultEndpoint), Action: forgetBroker},
		},
	}
}

func listBrokers(ctx context.Context, c *cli.Command) error {
	if err := cmdline.NoArguments(c); err != nil {
		return err
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		if text := cl.MixedVersions(ctx); text != "" && !output.WantsData(c) {
			defer output.Notice(c, "%s", text)
		}
		list, bad, err := doctor.AllBrokers(ctx, cl.Dialer, cl.Store, cl.Root)
		if err != nil {
			return err
		}
		cl.Warn(bad)
		if output.WantsData(c) && !c.Bool("all") { // programs count the brokers to learn how many are up
			list = slices.DeleteFunc(list, func(b doctor.Broker) bool { return b.Down })
		}
		if len(list) == 0 && !output.WantsData(c) {
			defer output.Notice(c, "none yet: muster server")
		}
		if err := output.Show(c, list, func(w io.Writer) { printBrokers(w, list, output.IsBrief(c)) }); err != nil || output.WantsData(c) {
			return err
		}
		for _, b := range list {
			if b.Kafka != nil && b.Kafka.Trouble != nil {
				output.Notice(c, "daemon %d cannot reach Kafka: %s", b.ID, *b.Kafka.Trouble)
			}
		}
		return nil
	})
}

func printBrokers(w io.Writer, list []doctor.Broker, brief bool) {
	withKafka := slices.ContainsFunc(list, func(b doctor.Broker) bool { return b.Kafka != nil })
	secured := slices.ContainsFunc(list, func(b doctor.Broker) bool { return b.ACLs != "" || b.Listeners != nil })
	columns := []struct {
		head  string
		shown bool
		of    func(doctor.Broker) any
	}{
		{"BROKER", true, func(b doctor.Broker) any { return b.ID }},
		{"STATE", true, func(b doctor.Broker) any { return brokerState(b) }},
		{"HOST", true, func(b doctor.Broker) any { return b.Host }},
		{"PORT", true, func(b doctor.Broker) any { return output.OrUnknown(&b.Port, b.Host == "", "") }},
		{"REGISTERED", true, func(b doctor.Broker) any { return output.When(b.Registered) }},
		{"LEASE", !brief, func(b doctor.Broker) any { return output.Or(b.Lease, "none") }},
		{"LEFT", !brief, func(b doctor.Broker) any { return output.Seconds(b.LeaseSeconds) }},
		{"LEADS", true, func(b doctor.Broker) any { return b.Leads }},
		{"REPLICAS", !brief, func(b doctor.Broker) any { return b.Replicas }},
		{"TOPICS", true, func(b doctor.Broker) any { return b.Topics }},
		{"ANSWERS", !brief, func(b doctor.Broker) any { return output.YesNo(b.Answers) }},
		{"REACHES-KAFKA", withKafka, func(b doctor.Broker) any { return reachesKafka(b) }},
		{"ACLS", secured, func(b doctor.Broker) any { return aclsText(b) }},
		{"LISTENERS", secured, func(b doctor.Broker) any { return strings.Join(output.ListenerTexts(b.Security), ",") }},
		{"VERSION", true, func(b doctor.Broker) any { return output.Cell(output.Or(b.Version, "unknown")) }},
	}
	rows := make([][]any, 1+len(list))
	for _, column := range columns {
		if !column.shown {
			continue
		}
		rows[0] = append(rows[0], column.head)
		for i, b := range list {
			rows[1+i] = append(rows[1+i], column.of(b))
		}
	}
	for _, cells := range rows {
		output.Row(w, cells...)
	}
}

func brokerState(b doctor.Broker) string {
	switch {
	case b.Down:
		return groups.DaemonDown
	case !b.Answers:
		return groups.DaemonSilent
	}
	return groups.DaemonUp
}

func reachesKafka(b doctor.Broker) string {
	if b.Kafka == nil {
		return "-"
	}
	return output.YesNo(b.Kafka.Trouble == nil)
}

func aclsText(b doctor.Broker) string {
	if b.Down {
		return "-"
	}
	return cmp.Or(b.ACLs, access.ModeOff)
}

// brokerArgument returns the command's only argument, the id of a broker.
func brokerArgument(c *cli.Command) (int32, error) {
	text, err := cmdline.OneArgument(c, "the broker's id")
	if err != nil {
		return 0, err
	}
	return brokerID(text)
}

func forgetBroker(ctx context.Context, c *cli.Command) error {
	id, err := brokerArgument(c)
	if err != nil {
		return err
	}
	return connect.WithinCallLimit(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		if err := daemons.Forget(ctx, cl.Store, cl.Root, id); err != nil {
			return err
		}
		output.Say(c.Writer, "daemon %d is forgotten", id)
		return nil
	})
}

func brokerID(text string) (int32, error) {
	id, err := strconv.ParseInt(text, 10, 32)
	if err != nil || id < 0 {
		return 0, cmdline.WrongUse("broker id %q: want 0 to 2147483647", text)
	}
	return int32(id), nil
}

// brokerDescription is a broker in full.
type brokerDescription struct {
	doctor.Broker
	Partitions []doctor.BrokerTopic `json:"partitions"`
}

func describeBroker(ctx context.Context, c *cli.Command) error {
	id, err := brokerArgument(c)
	if err != nil {
		return err
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		list, bad, err := doctor.AllBrokers(ctx, cl.Dialer, cl.Store, cl.Root)
		if err != nil {
			return err
		}
		cl.Warn(bad)
		for _, b := range list {
			if b.ID != id {
				continue
			}
			topics, err := doctor.BrokerTopics(ctx, cl.Store, cl.Root, b.ID)
			if err != nil {
				return err
			}
			stored := 0
			if b.Down {
				all, err := daemons.Read(ctx, cl.Store, cl.Root)
				if err != nil {
					return err
				}
				stored = all.Expected[id].Partitions
			}
			err = output.Show(c, brokerDescription{b, topics}, func(w io.Writer) { printBroker(w, b, topics, stored) })
			if err == nil && b.Down { // health checks rely on the status
				err = fmt.Errorf("%w: %d", doctor.ErrNoSuchBroker, id)
			}
			return err
		}
		return fmt.Errorf("%w: %d; see: muster brokers list", doctor.ErrNoSuchBroker, id)
	})
}

// printBroker gets the number of partitions on the disk of a daemon that is down.
func printBroker(w io.Writer, b doctor.Broker, topics []doctor.BrokerTopic, stored int) {
	if b.Down {
		printDownBroker(w, b, stored)
	} else {
		printLiveBroker(w, b)
	}
	fmt.Fprintf(w, "leads %s, has %s of %s\n", safetext.Count(b.Leads, "partition"), safetext.Count(b.Replicas, "replica"), safetext.Count(b.Topics, "topic"))
	output.Row(w, "TOPIC", "LEADS", "REPLICAS")
	for _, t := range topics {
		output.Row(w, t.Topic, safetext.Ranges(t.Leads), safetext.Ranges(t.Replicas))
	}
}

func printDownBroker(w io.Writer, b doctor.Broker, stored int) {
	where := ""
	if b.Host != "" {
		where = fmt.Sprintf("; it last ran at %s port %d", b.Host, b.Port)
	}
	output.Say(w, "daemon %d is down%s", b.ID, where)
	if stored > 0 { // brokers forget would refuse
		output.Say(w, `start it again, because its disk has %s; if that disk is lost, follow "Replace a lost node" in docs/troubleshoot.md`, safetext.Count(stored, "partition"))
		return
	}
	output.Say(w, "start it again; if it is gone for good, run: muster brokers forget %d", b.ID)
}

func printLiveBroker(w io.Writer, b doctor.Broker) {
	output.Say(w, "daemon %d at %s port %d, registered %s at revision %d", b.ID, b.Host, b.Port, output.When(b.Registered), b.Revision)
	fmt.Fprintf(w, "lease %s, %s left\n", output.Or(b.Lease, "none"), output.Seconds(b.LeaseSeconds))
	if b.Answers {
		fmt.Fprintf(w, "answers, and supports %d kinds of requests\n", *b.Requests)
	} else {
		output.Say(w, "does not answer: %s", *b.Trouble)
	}
	if b.Security != (doctor.Security{}) {
		output.Say(w, "has %s", output.SecurityText(b.Security))
	}
	if b.Version != nil {
		output.Say(w, "runs version %s", *b.Version)
	}
	switch k := b.Kafka; {
	case k == nil:
	case k.Trouble != nil:
		output.Say(w, "cannot reach Kafka at %s: %s", strings.Join(k.Seeds, ","), *k.Trouble)
	default:
		output.Say(w, "serves the topics of Kafka %s at %s, which has %s", k.ClusterID, strings.Join(k.Seeds, ","), safetext.Count(k.Brokers, "broker"))
	}
}
