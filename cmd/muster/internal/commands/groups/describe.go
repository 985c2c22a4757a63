package groups

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/eachgroup"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
)

// describedGroup is the result of describe for one group.
type describedGroup struct {
	// These hide the first fields of the Description, so that the members keep their place in the JSON.
	Group    string            `json:"group"`
	Revision int64             `json:"revision"`
	State    groups.State      `json:"state"`
	Strategy *string           `json:"strategy"`
	Refusal  *string           `json:"refusal"`
	Members  []describedMember `json:"members"`

	*groups.Description
	lagFacts
	Idle []string `json:"idle_but_for_sticky,omitempty"`

	facts   *groups.Facts
	watched map[string]string
}

func describeGroups(ctx context.Context, c *cli.Command) error {
	names, err := cmdline.SomeGroups(c)
	if err := cmp.Or(err, output.Check(c, output.CSV)); err != nil {
		return err
	}
	only, err := cmdline.PartitionNames(c)
	if err != nil {
		return err
	}
	if c.NArg() > 1 && c.String("output") == output.CSV {
		return cmdline.WrongUse("--output csv takes one group, because the columns depend on the group; use json for several")
	}
	return connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		rounds := 1 + (len(names)-1)/eachgroup.AtOnce
		ctx, cancel := context.WithTimeout(ctx, time.Duration(rounds)*connect.CallLimit)
		defer cancel()
		return cl.WithBrokers(ctx, c, func(topic groups.Topic, ends groups.Logs) error {
			return eachgroup.Work[describedGroup]{
				Do: func(ctx context.Context, name string) (*describedGroup, error) {
					return describeGroup(ctx, c, cl, name, only, topic, ends)
				},
				Print: func(w io.Writer, g *describedGroup) {
					printGroup(w, g.facts, g.watched, profile.Commands(c), output.IsBrief(c), time.Now())
				},
			}.Run(ctx, c, names)
		})
	})
}

func describeGroup(ctx context.Context, c *cli.Command, cl *connect.Client, name string, only []cmdline.PartitionName, topic groups.Topic, ends groups.Logs) (*describedGroup, error) {
	var d *groups.Description
	other, stop := cl.Elsewhere(ctx, name)
	defer stop()
	known, err := cl.WithObserved(ctx, name, func() (err error) {
		var bad []error
		d, bad, err = groups.Describe(ctx, cl.Store, cl.Root, name, ends, topic, other)
		cl.WarnOfGaps(c, bad)
		return err
	})
	if err != nil {
		return nil, err
	}
	chosen, err := cl.TopicsOf(ctx, name, d).Select(only)
	if err != nil {
		return nil, err
	}
	if d.InKafka != nil {
		d.SetDenials(cl.AskDenials(ctx, d.DoubtedTopics()))
	}
	if known.Denied {
		output.Notice(c, "%v", known.Gap())
	}
	f := d.Facts()
	f.Adopt(known.Groups[name])
	if len(chosen) > 0 { // the facts stay those of the whole group
		d.Partitions = slices.DeleteFunc(d.Partitions, func(r groups.Row) bool {
			return !slices.ContainsFunc(chosen, func(p cmdline.Partitions) bool { return p.Has(r.Topic, r.Partition) })
		})
	}
	if c.String("output") == output.CSV { // which has only the partitions
		printKafkaTroubles(c.ErrWriter, d)
		printWaiting(c.ErrWriter, d.Waiting)
		printPlacements(c.ErrWriter, d.Placements, time.Now())
	}
	watched := askWatched(ctx, cl, d)
	return &describedGroup{d.Group, d.Revision, d.State, d.Strategy, d.Refusal, describeMembers(d.Members, watched),
		d, newLagFacts(f), d.IdleButForSticky, f, watched}, nil
}

func printGroup(w io.Writer, f *groups.Facts, watched map[string]string, commands advice.Commands, brief bool, now time.Time) {
	d := f.Description
	if d.Share != nil {
		printShareGroup(w, f, commands, now)
		return
	}
	printHeadline(w, d)
	printClassicState(w, d.Classic, now)
	printConsumerState(w, d.Consumer, now)
	printMixedState(w, d)
	printKafkaTroubles(w, d)
	if d.Refusal != nil {
		output.Say(w, "refused: %s", *d.Refusal)
	}
	printWaiting(w, d.Waiting)
	printPlacements(w, d.Placements, now)
	printTroubles(w, d, now)
	printDeadlines(w, d.Members, now)
	printFacts(w, f, commands, now)
	if idle := d.IdleButForSticky; len(idle) > 0 {
		output.Say(w, "idle, but would get partitions with the strategy sticky: %s; see: %s", safetext.List(idle, 3), commands.On("groups plan --strategy sticky", d.Group))
	}
	if len(d.Members) > 0 {
		fmt.Fprintln(w)
		if d.Consumer != nil {
			printConsumerMembers(w, d.Members, now)
		} else {
			printMembers(w, d, watched, now)
		}
	}
	for _, o := range d.Outside {
		printOutsideMembers(w, o, now)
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
	setAside := slices.ContainsFunc(d.Partitions, func(r groups.Row) bool { return r.Paused || r.Standing == groups.StandingReserved })
	if setAside {
		heads = append(heads, "STANDING")
	}
	failing := slices.ContainsFunc(d.Partitions, func(r groups.Row) bool { return r.Failing })
	if failing {
		heads = append(heads, "FAILING")
	}
	twice := slices.ContainsFunc(d.Partitions, func(r groups.Row) bool { return len(r.AlsoOwned) > 0 })
	if twice {
		heads = append(heads, "ALSO-OWNED-BY")
	}
	behind, unread := output.AnyBehind(d.Partitions), output.UnreadByPartition(f.Progress)
	if behind {
		heads = append(heads, output.LagTimeHeading)
	}
	output.Row(w, heads...)
	assigned := len(d.Members) == 0 || d.Members[0].Due != nil
	for _, r := range d.Partitions {
		due := "-"
		if r.Standing != groups.StandingRight && !r.Paused && d.Classic == nil && assigned && len(d.Outside) == 0 {
			due = output.Or(r.Due, "none")
		}
		offset := output.OrUnknown(r.Offset, r.OffsetUnknown, "none")
		if r.NoLog {
			offset = output.Or(r.Offset, "-")
		}
		cells := []any{output.Cell(r.Topic), r.Partition, r.Broker, offset, output.Or(r.LogEnd, "-"), output.Or(r.Lag, "-"), ownerText(r), output.Cell(output.Or(r.Host, "-")),
			output.Age(r.Since, now), output.Cell(due)}
		if inTopic {
			cells = append(cells, output.OrUnknown(r.InTopic, d.TopicError != nil, "none"), output.Or(r.TopicLag, "-"))
		}
		if positions {
			cells = append(cells, output.Or(r.Position, "-"))
		}
		if setAside {
			cells = append(cells, r.Standing)
		}
		if failing {
			cells = append(cells, output.YesNo(r.Failing))
		}
		if twice {
			cells = append(cells, otherOwnersText(r.AlsoOwned))
		}
		if behind {
			cells = append(cells, output.LagTime(output.IsBehind(r.Lag), unread[safetext.Partition(r.Topic, r.Partition)], now))
		}
		output.Row(w, cells...)
	}
}

func printMembers(w io.Writer, d *groups.Description, watched map[string]string, now time.Time) {
	heads := []any{"MEMBER", "SUBSCRIPTION", "STRATEGY", "FOR", "OWNS", "DUE"}
	if d.Kind == groups.KindMixed {
		heads[2] = "KIND" // its members have no choice of strategy
	}
	if d.Classic != nil || d.Kind == groups.KindMixed {
		heads = append(heads, "HOST", "CLIENT", "INSTANCE")
	} else if slices.ContainsFunc(d.Members, func(m groups.Member) bool { return m.ZooKeeperClient != "" }) {
		heads = append(heads, "HOST", "CLIENT")
	}
	columns := len(heads)
	addresses := slices.ContainsFunc(d.Members, func(m groups.Member) bool { return m.Address != "" })
	if addresses {
		heads = append(heads, "ADDRESS")
	}
	states := slices.ContainsFunc(d.Members, func(m groups.Member) bool { return m.Reserved || m.Drained })
	if states {
		heads = append(heads, "STATE")
	}
	if len(watched) > 0 {
		heads = append(heads, "WATCHED")
	}
	pids := slices.ContainsFunc(d.Members, func(m groups.Member) bool { return m.PID != 0 })
	if pids {
		heads = append(heads, "PID")
	}
	output.Row(w, heads...)
	for _, m := range d.Members {
		cells := []any{output.Cell(m.ID), subscriptionText(m), output.Cell(strings.Join(m.Strategy, ",")), output.Age(m.Since, now), m.Owns, output.Or(m.Due, "-"),
			output.Cell(m.Host), output.Cell(output.Or(m.ClientID, cmp.Or(m.ZooKeeperClient, "-"))), output.Cell(output.Or(m.InstanceID, "-"))}
		if d.Kind == groups.KindMixed {
			cells[2] = m.Kind
		}
		cells = cells[:columns]
		if addresses {
			cells = append(cells, output.Cell(m.Address))
		}
		if states {
			cells = append(cells, memberState(m))
		}
		if len(watched) > 0 {
			cells = append(cells, cmp.Or(watched[m.ID], "-"))
		}
		if pids && m.PID != 0 {
			cells = append(cells, m.PID)
		} else if pids {
			cells = append(cells, "-")
		}
		output.Row(w, cells...)
	}
}

func memberState(m groups.Member) string {
	switch {
	case m.Reserved:
		return "reserved"
	case m.Stopping:
		return "stopping"
	case m.Drained:
		return "drained"
	}
	return "active"
}

func printPlacements(w io.Writer, list []groups.Placement, now time.Time) {
	for _, p := range list {
		output.Say(w, "%s", output.PlacementText(p, now))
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
	output.Say(w, "mixed group, members by kind: %s", strings.Join(parts, ", "))
}

func printClassicState(w io.Writer, c *groups.Classic, now time.Time) {
	if c == nil || c.State == nil {
		return
	}
	state := *c.State
	if c.Since != nil {
		state += " for " + output.Age(c.Since, now)
	}
	output.Say(w, "classic group: %s, generation %s, leader %s", state, output.Or(c.Generation, "none"), output.Or(c.Leader, "none"))
	printOpaque(w, c)
}

// printOpaque explains why a group of another protocol type, such as connect, has no owners.
func printOpaque(w io.Writer, c *groups.Classic) {
	if c != nil && c.ProtocolType != nil && *c.ProtocolType != groupapi.ConsumerProtocol {
		output.Say(w, "protocol type %s: only its members can read their assignments", *c.ProtocolType)
	}
}

func printKafkaTroubles(w io.Writer, d *groups.Description) {
	switch c := d.Classic; {
	case c == nil:
	case c.Error != nil:
		output.Say(w, "the coordinator of this classic group is unavailable: %s", *c.Error)
	case c.Rebalance != nil:
		output.Say(w, "rebalancing: %s", *c.Rebalance)
	}
	switch c := d.Consumer; {
	case c == nil:
	case c.Error != nil:
		output.Say(w, "the coordinator of this consumer-protocol group is unavailable: %s", *c.Error)
	case c.Rebalance != nil:
		output.Say(w, "rebalancing: %s", *c.Rebalance)
	}
	switch s := d.Share; {
	case s == nil:
	case s.Error != nil:
		output.Say(w, "the coordinator of this share group is unavailable: %s", *s.Error)
	case s.Problem != nil:
		output.Say(w, "not ready: %s", *s.Problem)
	}
	for _, line := range d.Whereabouts() {
		output.Say(w, "%s: %s", line.Label, line.Text)
	}
	for _, text := range d.Warnings {
		output.Say(w, "warning: %s", text)
	}
}

func printWaiting(w io.Writer, missing []string) {
	for _, text := range missing {
		output.Say(w, "waiting: %s", text)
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
		placed := r.Standing == groups.StandingPaused || r.Standing == groups.StandingReserved // printPlacements has explained it
		if r.Standing == groups.StandingRight || r.Standing == groups.StandingKept || placed || r.Why == nil {
			continue
		}
		t := trouble{topic: r.Topic, why: *r.Why, standing: r.Standing}
		if r.Standing == groups.StandingOwnerless && r.Since != nil {
			t.since = " for " + output.Age(r.Since, now)
		}
		if numbers[t] == nil {
			order = append(order, t)
		}
		numbers[t] = append(numbers[t], r.Partition)
	}
	for i, t := range order {
		if i == output.ShownTroubles && d.Consumer != nil {
			output.Say(w, "and %s; see the column DUE", safetext.Count(len(order)-i, "more such line"))
			break
		}
		output.Say(w, "%s%s: %s:%s: %s", t.standing, t.since, t.topic, safetext.Ranges(numbers[t]), t.why)
	}
}

func subscriptionText(m groups.Member) string {
	var parts []string
	for _, topic := range slices.Sorted(maps.Keys(m.Subscription)) {
		parts = append(parts, fmt.Sprintf("%s:%d", topic, m.Subscription[topic]))
	}
	text := strings.Join(parts, ",")
	if m.Filter != nil {
		text = strings.TrimSuffix(fmt.Sprintf("%s(%s)=%s", m.Pattern, *m.Filter, text), "=")
	}
	return strings.ReplaceAll(text, " ", "_")
}

// ownerText shows the owner key as it stands, and says if it names nobody.
func ownerText(r groups.Row) output.Cell {
	if r.Standing == groups.StandingUnknown {
		return "unknown"
	}
	if r.Owner == nil {
		return "none"
	}
	text := output.Cell(*r.Owner)
	if !*r.OwnerRegistered {
		text += "(unregistered)"
	}
	return text
}
