package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/observe/advice"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
)

func groupsCommand() *cli.Command {
	return &cli.Command{
		Name:  "groups",
		Usage: "show who owns which partition of a group and why, and delete groups",
		Subcommands: []*cli.Command{
			groupsListCommand(),
			{Name: "describe", Usage: "show a group's members, and its partitions with owner, offset and lag", ArgsUsage: "NAME", Flags: tableFlags(), Action: describeGroup},
			groupsVerifyCommand(),
			groupsPlanCommand(),
			groupsHistoryCommand(),
			groupsWatchCommand(),
			{Name: "delete", Usage: "delete groups that have no members, with their offsets", ArgsUsage: "NAME…", Flags: clientFlags(), Action: deleteGroups},
		},
	}
}

// groupArgument returns the command's only argument, the name of a group.
func groupArgument(c *cli.Context) (string, error) {
	name, err := oneArgument(c, "the group's name; see: muster groups list")
	if err != nil {
		return "", err
	}
	if err := registry.ValidateGroupName(name); err != nil {
		return "", wrongUse("%w", err)
	}
	return name, nil
}

func describeGroup(c *cli.Context) error {
	name, err := groupArgument(c)
	if err != nil {
		return err
	}
	return withTable(c, func(ctx context.Context, cl *client) error {
		return cl.withBrokers(ctx, c, func(topic groups.Topic, ends groups.Logs) error {
			var d *groups.Description
			hold := cl.askHold(ctx, name)
			known, err := cl.withObserved(ctx, name, func() (err error) {
				var bad []error
				d, bad, err = groups.DescribeWith(ctx, cl.store, cl.root, name, ends, topic)
				cl.warnOfGaps(c, bad)
				return err
			})
			h, inKafka := hold()
			if err != nil {
				return err
			}
			if inKafka {
				d.SetHold(h)
				d.SetDenials(cl.askDenials(ctx, d.DoubtedTopics()))
			}
			f := d.Facts()
			f.Adopt(known.Groups[name])
			if c.String("output") == outputCSV { // which has only the partitions
				printKafkaTroubles(c.App.ErrWriter, d)
				printWaiting(c.App.ErrWriter, d.Waiting)
			}
			return show(c, struct {
				*groups.Description
				lagFacts
			}{d, newLagFacts(f)}, func(w io.Writer) { printGroup(w, f, commandsOf(c), isBrief(c), time.Now()) })
		})
	})
}

func printGroup(w io.Writer, f *groups.Facts, commands advice.Commands, brief bool, now time.Time) {
	d := f.Description
	if d.Share != nil {
		printShareGroup(w, f, commands, now)
		return
	}
	if d.State == groups.StateUnknown {
		say(w, "group %s, members unknown", d.Group)
	} else {
		say(w, "group %s, %s, strategy %s, %s", d.Group, safetext.Count(len(d.Members), "member"), or(d.Strategy, "none"), d.State)
	}
	printClassicState(w, d.Classic, now)
	printConsumerState(w, d.Consumer, now)
	printMixedState(w, d)
	printKafkaTroubles(w, d)
	if d.Refusal != nil {
		say(w, "refused: %s", *d.Refusal)
	}
	printWaiting(w, d.Waiting)
	printTroubles(w, d, now)
	printDeadlines(w, d.Members, now)
	printFacts(w, f, commands, now)
	if len(d.Members) > 0 {
		fmt.Fprintln(w)
		if d.Consumer != nil {
			printConsumerMembers(w, d.Members, now)
		} else {
			printMembers(w, d, now)
		}
	}
	fmt.Fprintln(w)
	inTopic := d.TopicError != nil || slices.ContainsFunc(d.Partitions, func(r groups.Row) bool {
		return r.InTopic != nil && !(brief && r.Offset != nil && *r.Offset == *r.InTopic)
	})
	heads := []any{"TOPIC", "PARTITION", "BROKER", "OFFSET", "LOG-END", "LAG", "OWNER", "HOST", "FOR", "DUE"}
	if inTopic {
		heads = append(heads, "IN-TOPIC", "IN-TOPIC-LAG")
	}
	positions := slices.ContainsFunc(d.Partitions, func(r groups.Row) bool { return r.Position != nil })
	if positions {
		heads = append(heads, "POSITION")
	}
	row(w, heads...)
	assigned := len(d.Members) == 0 || d.Members[0].Due != nil
	for _, r := range d.Partitions {
		due := "-"
		if r.Standing != groups.StandingRight && d.Classic == nil && assigned {
			due = or(r.Due, "none")
		}
		offset := orUnknown(r.Offset, r.OffsetUnknown, "none")
		if r.NoLog {
			offset = or(r.Offset, "-")
		}
		cells := []any{cell(r.Topic), r.Partition, r.Broker, offset, or(r.LogEnd, "-"), or(r.Lag, "-"), ownerText(r), cell(or(r.Host, "-")),
			age(r.Since, now), cell(due)}
		if inTopic {
			cells = append(cells, orUnknown(r.InTopic, d.TopicError != nil, "none"), or(r.TopicLag, "-"))
		}
		if positions {
			cells = append(cells, or(r.Position, "-"))
		}
		row(w, cells...)
	}
}

func printMembers(w io.Writer, d *groups.Description, now time.Time) {
	heads := []any{"MEMBER", "SUBSCRIPTION", "STRATEGY", "FOR", "OWNS", "DUE"}
	if d.Kind == groups.KindMixed {
		heads[2] = "KIND" // its members have no choice of strategy
	}
	if d.Classic != nil || d.Kind == groups.KindMixed {
		heads = append(heads, "HOST", "CLIENT", "INSTANCE")
	} else if slices.ContainsFunc(d.Members, func(m groups.Member) bool { return m.ZooKeeperClient != "" }) {
		heads = append(heads, "HOST", "CLIENT")
	}
	row(w, heads...)
	for _, m := range d.Members {
		cells := []any{cell(m.ID), subscriptionText(m), cell(strings.Join(m.Strategy, ",")), age(m.Since, now), m.Owns, or(m.Due, "-"),
			cell(m.Host), cell(or(m.ClientID, cmp.Or(m.ZooKeeperClient, "-"))), cell(or(m.InstanceID, "-"))}
		if d.Kind == groups.KindMixed {
			cells[2] = m.Kind
		}
		row(w, cells[:len(heads)]...)
	}
}

// printMixedState counts the members of a mixed group by kind.
func printMixedState(w io.Writer, d *groups.Description) {
	if d.Kind != groups.KindMixed || len(d.Members) == 0 {
		return
	}
	counts := map[string]int{}
	for _, m := range d.Members {
		counts[m.Kind]++
	}
	var parts []string
	for _, kind := range groups.MemberKinds() {
		if counts[kind] > 0 {
			parts = append(parts, fmt.Sprint(counts[kind], " ", kind))
		}
	}
	say(w, "mixed group, members by kind: %s", strings.Join(parts, ", "))
}

func printClassicState(w io.Writer, c *groups.Classic, now time.Time) {
	if c == nil || c.State == nil {
		return
	}
	state := *c.State
	if c.Since != nil {
		state += " for " + age(c.Since, now)
	}
	say(w, "classic group: %s, generation %s, leader %s", state, or(c.Generation, "none"), or(c.Leader, "none"))
	printOpaque(w, c)
}

// printOpaque explains why a group of another protocol type, such as connect, has no owners.
func printOpaque(w io.Writer, c *groups.Classic) {
	if c != nil && c.ProtocolType != nil && *c.ProtocolType != groupapi.ConsumerProtocol {
		say(w, "protocol type %s: only its members can read their assignments", *c.ProtocolType)
	}
}

func printKafkaTroubles(w io.Writer, d *groups.Description) {
	switch c := d.Classic; {
	case c == nil:
	case c.Error != nil:
		say(w, "the coordinator of this classic group is unavailable: %s", *c.Error)
	case c.Rebalance != nil:
		say(w, "rebalancing: %s", *c.Rebalance)
	}
	switch c := d.Consumer; {
	case c == nil:
	case c.Error != nil:
		say(w, "the coordinator of this consumer-protocol group is unavailable: %s", *c.Error)
	case c.Rebalance != nil:
		say(w, "rebalancing: %s", *c.Rebalance)
	}
	switch s := d.Share; {
	case s == nil:
	case s.Error != nil:
		say(w, "the coordinator of this share group is unavailable: %s", *s.Error)
	case s.Problem != nil:
		say(w, "not ready: %s", *s.Problem)
	}
	if d.Cutover != nil {
		say(w, "cut-over: %s", d.Cutover.Summary)
	}
	if d.InKafka != nil {
		say(w, "in Kafka: %s", d.InKafka.Summary)
	}
	for _, text := range d.Warnings {
		say(w, "warning: %s", text)
	}
}

// orUnknown is like or, for a value that a broker may have failed to supply.
func orUnknown[T any](v *T, unknown bool, none string) string {
	if unknown {
		return "unknown"
	}
	return or(v, none)
}

func printWaiting(w io.Writer, missing []string) {
	for _, text := range missing {
		say(w, "waiting: %s", text)
	}
}

// printTroubles explains the partitions that are not in order, in one line for each topic and reason.
func printTroubles(w io.Writer, d *groups.Description, now time.Time) {
	type trouble struct {
		topic, why, since string
		standing          groups.Standing
	}
	var order []trouble
	numbers := map[trouble][]int32{}
	for _, r := range d.Partitions {
		if r.Standing == groups.StandingRight || r.Standing == groups.StandingKept || r.Why == nil {
			continue
		}
		t := trouble{topic: r.Topic, why: *r.Why, standing: r.Standing}
		if r.Standing == groups.StandingOwnerless && r.Since != nil {
			t.since = " for " + age(r.Since, now)
		}
		if numbers[t] == nil {
			order = append(order, t)
		}
		numbers[t] = append(numbers[t], r.Partition)
	}
	for i, t := range order {
		if i == shownTroubles && d.Consumer != nil {
			say(w, "and %s; see the column DUE", safetext.Count(len(order)-i, "more such line"))
			break
		}
		say(w, "%s%s: %s/%s: %s", t.standing, t.since, t.topic, safetext.Ranges(numbers[t]), t.why)
	}
}

func subscriptionText(m groups.Member) string {
	var parts []string
	for _, topic := range slices.Sorted(maps.Keys(m.Subscription)) {
		parts = append(parts, fmt.Sprintf("%s:%d", topic, m.Subscription[topic]))
	}
	text := strings.Join(parts, ",")
	if m.Filter != nil {
		text = fmt.Sprintf("%s(%s)=%s", m.Pattern, *m.Filter, text)
	}
	return strings.ReplaceAll(text, " ", "_")
}

// age returns the time since at, in a short form.
func age(at *time.Time, now time.Time) string {
	if at == nil {
		return "-"
	}
	d := max(now.Sub(*at), 0)
	switch {
	case d < time.Minute:
		return d.Truncate(100 * time.Millisecond).String()
	case d < time.Hour:
		return fmt.Sprintf("%dm%02ds", int(d.Minutes()), int(d.Seconds())%60)
	case d < 100*time.Hour:
		return fmt.Sprintf("%dh%02dm", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%dd", int(d.Hours())/24)
}

// partitionsText abbreviates partitions: orders/0-3,7 audit/0.
func partitionsText(list []groups.PartitionName) string {
	var parts []string
	for len(list) > 0 {
		topic := list[0].Topic
		var numbers []int32
		for len(list) > 0 && list[0].Topic == topic {
			numbers = append(numbers, list[0].Partition)
			list = list[1:]
		}
		parts = append(parts, topic+"/"+safetext.Ranges(numbers))
	}
	return strings.Join(parts, " ")
}

// parsePartition reads TOPIC, TOPIC/NUMBER or TOPIC/HOME-NUMBER.
func parsePartition(text string) (topic string, number *int32, err error) {
	topic, rest, given := strings.Cut(text, "/")
	if err := registry.ValidateTopicName(topic); err != nil {
		return "", nil, err
	}
	if !given {
		return topic, nil, nil
	}
	if i := strings.IndexByte(rest, '-'); i > 0 {
		rest = rest[i+1:]
	}
	n, err := strconv.ParseInt(rest, 10, 32)
	if err != nil || n < 0 {
		return "", nil, fmt.Errorf("%q: want TOPIC or TOPIC/NUMBER", text)
	}
	p := int32(n)
	return topic, &p, nil
}

// ownerText shows the owner key as it stands, and says if it names nobody.
func ownerText(r groups.Row) cell {
	if r.Standing == groups.StandingUnknown {
		return "unknown"
	}
	if r.Owner == nil {
		return "none"
	}
	text := cell(*r.Owner)
	if !*r.OwnerRegistered {
		text += "(unregistered)"
	}
	return text
}

// deletedGroup is the result of deleting one group.
type deletedGroup struct {
	Group string  `json:"group"`
	Keys  *int64  `json:"keys"`  // deleted; nil if the group was left as it is
	Error *string `json:"error"` // why it was not deleted
	// InTopic tells whether the topic had it.
	InTopic bool `json:"in_topic"`
}

func deleteGroups(c *cli.Context) error {
	if !c.Args().Present() {
		return wrongUse("want the groups' names; see: %s --help", c.Command.HelpName)
	}
	for _, name := range c.Args().Slice() {
		if err := registry.ValidateGroupName(name); err != nil {
			return wrongUse("%w", err)
		}
	}
	return withLimit(c, longLimit, func(ctx context.Context, cl *client) error {
		return cl.withBrokers(ctx, c, func(topic groups.Topic, _ groups.Logs) error {
			return deleteEach(ctx, c, cl, topic)
		})
	})
}

func deleteEach(ctx context.Context, c *cli.Context, cl *client, topic groups.Topic) error {
	remove := cl.groupRemover(ctx, c, topic)
	var list []deletedGroup
	var failed []error
	for _, name := range c.Args().Slice() {
		d := deletedGroup{Group: name}
		if gone, err := remove(name); err != nil {
			text := err.Error()
			d.Error = &text
			failed = append(failed, err)
		} else {
			d.Keys, d.InTopic = &gone.Keys, gone.InTopic
		}
		list = append(list, d)
	}
	err := show(c, list, func(w io.Writer) {
		for _, d := range list {
			if d.Keys == nil {
				continue
			}
			more := ""
			if d.InTopic {
				more = ", and its offsets in the topic"
			}
			say(w, "deleted group %s, %s%s", d.Group, safetext.Count(*d.Keys, "key"), more)
		}
	})
	return errors.Join(err, oneLine(failed))
}

// oneLine joins errors in a line.
func oneLine(errs []error) error {
	if len(errs) < 2 {
		return errors.Join(errs...)
	}
	text := make([]string, len(errs))
	for i, err := range errs {
		text[i] = err.Error()
	}
	return errors.New(strings.Join(text, "; "))
}
