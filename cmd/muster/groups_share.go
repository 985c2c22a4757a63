package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/observe/advice"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
)

// kindWait is how long a command waits for a coordinator to tell a group's kind.
const kindWait = 5 * time.Second

// findShare returns one of the groups that is a share group, or "". The registry decides if the
// coordinator does not answer, because registry groups must work without it.
func (cl *client) findShare(ctx context.Context, names ...string) string {
	var described map[string]groupapi.Classic
	switch kv, _, err := registry.GetKey(ctx, cl.store, cl.root.Topic(private.ShareStateTopic)); {
	case err != nil || len(names) == 0: // the command itself reports a registry that fails
	case kv != nil:
		described = cl.describeWithin(ctx, kindWait, names...)
	case len(names) == 1: // no share group has state yet, so no coordinator is worth a wait
		described = map[string]groupapi.Classic{names[0]: {Err: errors.ErrUnsupported}}
	}
	for _, name := range slices.Sorted(maps.Keys(described)) {
		c := described[name]
		if c.Err == nil && !c.Share || registry.ValidateGroupName(name) != nil {
			continue
		}
		kvs, _, _ := registry.List(ctx, cl.store, cl.root.Group(name).Prefix(), 0)
		if kafkagroup.ReadTraces(cl.root, kvs).Kind(c) == groupkind.Share {
			return name
		}
	}
	return ""
}

// Why commands refuse a share group.
const (
	shareNoJoin   = "only Kafka's share consumers can join it; use another --group"
	shareNoPlan   = "its members own no partitions, so there are no moves to plan"
	shareNoMove   = "its state stays with the records, and cannot move to another store"
	shareNoExport = "an offset cannot tell which records it has acknowledged; muster offsets show has its start offsets"
	shareNoImport = "it has no committed offsets; muster offsets reset --from-file sets its start offsets"
	shareNoUndo   = "a reset forgets which records were acknowledged, and cannot be undone; muster offsets reset --to-offset sets a start offset again"
)

// refuseShare fails if one of the groups is a share group.
func (cl *client) refuseShare(ctx context.Context, why string, names ...string) error {
	if name := cl.findShare(ctx, names...); name != "" {
		return fmt.Errorf("group %s is a share group: %s", safetext.Name(name), why)
	}
	return nil
}

func printShareHeading(w io.Writer, d *groups.Description) {
	if d.State == groups.StateUnknown {
		say(w, "group %s, members unknown, share group", d.Group)
	} else {
		say(w, "group %s, %s, share group, %s", d.Group, safetext.Count(len(d.Members), "member"), d.State)
	}
}

// printShareGroup ends with the partitions, because CSV has only the last table.
func printShareGroup(w io.Writer, f *groups.Facts, commands advice.Commands, now time.Time) {
	d := f.Description
	printShareHeading(w, d)
	printKafkaTroubles(w, d)
	printWaiting(w, d.Waiting)
	printTroubles(w, d, now)
	printFacts(w, f, commands, now)
	printDeadLetters(w, d, commands, now)
	if len(d.Members) > 0 {
		fmt.Fprintln(w)
		row(w, "MEMBER", "SUBSCRIPTION", "PARTITIONS", "HOST", "CLIENT", "FOR")
	}
	for _, m := range d.Members {
		row(w, cell(m.ID), cell(strings.Join(slices.Sorted(maps.Keys(m.Subscription)), ",")), topicsText(m.Assigned),
			cell(m.Host), cell(or(m.ClientID, "-")), age(m.Since, now))
	}
	printSharePartitions(w, d)
}

func printSharePartitions(w io.Writer, d *groups.Description) {
	fmt.Fprintln(w)
	row(w, "TOPIC", "PARTITION", "START", "LOG-END", "LAG", "MEMBERS", "IN-FLIGHT", "AGAIN", "GIVEN-UP", "HOLDER")
	for _, r := range d.Partitions {
		s, holder := r.Share, ""
		if s.Oldest != nil {
			holder = s.Oldest.Member
		}
		if r.OffsetUnknown || s.Error != "" {
			row(w, cell(r.Topic), r.Partition, "unknown", or(r.LogEnd, "-"), "-", len(s.Members), "-", "-", "-", "-")
		} else {
			row(w, cell(r.Topic), r.Partition, or(r.Offset, "none"), or(r.LogEnd, "-"), or(r.Lag, "-"), len(s.Members), s.InFlight, s.Redelivered, s.GivenUp, cell(holder))
		}
	}
}

// printDeadLetters lists the latest records that the group has given up.
func printDeadLetters(w io.Writer, d *groups.Description, commands advice.Commands, now time.Time) {
	type letter struct {
		groupapi.DeadLetter
		name groups.RecordName
	}
	var list []letter
	for _, r := range d.Partitions {
		for _, l := range slices.Backward(r.Share.DeadLetters) {
			list = append(list, letter{l, groups.RecordName{Topic: r.Topic, Partition: r.Partition, Offset: l.Offset}})
		}
	}
	if len(list) == 0 {
		return
	}
	slices.SortStableFunc(list, func(a, b letter) int { return b.At.Compare(a.At) })
	fmt.Fprintln(w)
	row(w, "GIVEN-UP", "OFFSET", "AGO", "REASON", "DELIVERIES", "MEMBER")
	for _, l := range list[:min(len(list), shownTroubles)] {
		reason := "delivery-limit"
		if l.Rejected {
			reason = "rejected"
		}
		row(w, fmt.Sprint(l.name.Topic, "/", l.name.Partition), l.Offset, age(&l.At, now), reason, l.Deliveries, cell(l.Member))
	}
	if len(list) > shownTroubles {
		say(w, "and %d more; -o json has up to %d of each partition", len(list)-shownTroubles, groupapi.MaxDeadLetters)
	}
	say(w, "to see the latest: %s", commands.ShareRecord(list[0].name))
}
