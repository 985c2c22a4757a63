package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/inspect"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/safetext"
)

func brokersCommand() *cli.Command {
	return &cli.Command{
		Name:  "brokers",
		Usage: "show the registered brokers, and whether they answer",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "list brokers", Flags: clientFlags(), Action: listBrokers},
			{Name: "describe", Usage: "show a broker and its partitions", ArgsUsage: "ID", Flags: clientFlags(), Action: describeBroker},
			{Name: "clients", Usage: "show the Kafka clients that the daemons have seen, and which of them Kafka 4 would refuse", ArgsUsage: "[ID]",
				Flags:  clientFlags(&cli.BoolFlag{Name: "old", Usage: "show only the clients that Kafka 4 would refuse"}),
				Action: brokerClients},
		},
	}
}

func listBrokers(c *cli.Context) error {
	if err := noArguments(c); err != nil {
		return err
	}
	return withTool(c, func(ctx context.Context, cl *client) error {
		list, bad, err := inspect.BrokersWith(ctx, cl.dialer, cl.store, cl.root)
		if err != nil {
			return err
		}
		cl.warn(bad)
		if len(list) == 0 && !wantsData(c) {
			defer notice(c, "none yet: muster server")
		}
		if err := show(c, list, func(w io.Writer) { printBrokers(w, list) }); err != nil || wantsData(c) {
			return err
		}
		for _, b := range list {
			if b.Kafka != nil && b.Kafka.Trouble != nil {
				notice(c, "broker %d does not reach Kafka: %s", b.ID, *b.Kafka.Trouble)
			}
		}
		return nil
	})
}

func printBrokers(w io.Writer, list []inspect.Broker) {
	heads := []any{"BROKER", "HOST", "PORT", "REGISTERED", "LEASE", "LEFT", "LEADS", "REPLICAS", "TOPICS", "ANSWERS"}
	if slices.ContainsFunc(list, func(b inspect.Broker) bool { return b.Kafka != nil }) {
		heads = append(heads, "REACHES-KAFKA")
	}
	common := len(heads)
	if slices.ContainsFunc(list, func(b inspect.Broker) bool { return b.ACLs != "" || b.Listeners != nil }) {
		heads = append(heads, "ACLS", "LISTENERS")
	}
	row(w, heads...)
	for _, b := range list {
		reaches := "-"
		if b.Kafka != nil {
			reaches = yesNo(b.Kafka.Trouble == nil)
		}
		cells := []any{b.ID, b.Host, b.Port, when(b.Registered), or(b.Lease, "none"), seconds(b.LeaseSeconds), b.Leads, b.Replicas, b.Topics, yesNo(b.Answers), reaches}
		cells = append(cells[:common], cmp.Or(b.ACLs, access.ModeOff), strings.Join(listenerTexts(b.Security), ","))
		row(w, cells[:len(heads)]...)
	}
}

// listenerTexts returns the listeners in the form of --listener, with their advertised addresses.
func listenerTexts(s inspect.Security) (texts []string) {
	for _, name := range slices.Sorted(maps.Keys(s.Listeners.All())) {
		l := s.Listeners.All()[name]
		texts = append(texts, fmt.Sprintf("%s=%s://%s", name, l.Protocol, net.JoinHostPort(l.Host, fmt.Sprint(l.Port))))
	}
	return texts
}

func securityText(s inspect.Security) string {
	return strings.Join(append([]string{"--acls " + cmp.Or(s.ACLs, access.ModeOff)}, listenerTexts(s)...), ", listener ")
}

func when(t *time.Time) string {
	if t == nil {
		return "-"
	}
	return t.Format(time.RFC3339)
}

func seconds(s *float64) string {
	if s == nil {
		return "-"
	}
	return strconv.FormatFloat(*s, 'f', 0, 64) + "s"
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

func brokerID(text string) (int32, error) {
	id, err := strconv.ParseInt(text, 10, 32)
	if err != nil || id < 0 {
		return 0, wrongUse("broker id %q: want 0 to 2147483647", text)
	}
	return int32(id), nil
}

// brokerDescription is a broker in full.
type brokerDescription struct {
	inspect.Broker
	Partitions []inspect.BrokerTopic `json:"partitions"`
}

func describeBroker(c *cli.Context) error {
	text, err := oneArgument(c, "the broker's id")
	if err != nil {
		return err
	}
	id, err := brokerID(text)
	if err != nil {
		return err
	}
	return withTool(c, func(ctx context.Context, cl *client) error {
		list, bad, err := inspect.BrokersWith(ctx, cl.dialer, cl.store, cl.root)
		if err != nil {
			return err
		}
		cl.warn(bad)
		for _, b := range list {
			if b.ID != id {
				continue
			}
			topics, err := inspect.BrokerTopics(ctx, cl.store, cl.root, b.ID)
			if err != nil {
				return err
			}
			return show(c, brokerDescription{b, topics}, func(w io.Writer) { printBroker(w, b, topics) })
		}
		return fmt.Errorf("%w: %d; see: muster brokers list", inspect.ErrNoSuchBroker, id)
	})
}

func printBroker(w io.Writer, b inspect.Broker, topics []inspect.BrokerTopic) {
	say(w, "broker %d at %s port %d, registered %s at revision %d", b.ID, b.Host, b.Port, when(b.Registered), b.Revision)
	fmt.Fprintf(w, "lease %s, %s left\n", or(b.Lease, "none"), seconds(b.LeaseSeconds))
	if b.Answers {
		fmt.Fprintf(w, "answers, and knows %d kinds of requests\n", *b.Requests)
	} else {
		say(w, "does not answer: %s", *b.Trouble)
	}
	if b.Security != (inspect.Security{}) {
		say(w, "has %s", securityText(b.Security))
	}
	switch k := b.Kafka; {
	case k == nil:
	case k.Trouble != nil:
		say(w, "does not reach Kafka at %s: %s", strings.Join(k.Seeds, ","), *k.Trouble)
	default:
		say(w, "serves the topics of Kafka %s at %s, which has %s", k.ClusterID, strings.Join(k.Seeds, ","), safetext.Count(k.Brokers, "broker"))
	}
	fmt.Fprintf(w, "leads %s, has %s of %s\n", safetext.Count(b.Leads, "partition"), safetext.Count(b.Replicas, "replica"), safetext.Count(b.Topics, "topic"))
	row(w, "TOPIC", "LEADS", "REPLICAS")
	for _, t := range topics {
		row(w, t.Topic, safetext.Ranges(t.Leads), safetext.Ranges(t.Replicas))
	}
}
