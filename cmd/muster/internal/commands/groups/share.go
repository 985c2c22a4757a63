package groups

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
)

// printShareGroup ends with the partitions, because CSV has only the last table.
func printShareGroup(w io.Writer, f *groups.Facts, commands advice.Commands, now time.Time) {
	d := f.Description
	output.PrintShareHeading(w, d)
	printKafkaTroubles(w, d)
	printWaiting(w, d.Waiting)
	printTroubles(w, d, now)
	printFacts(w, f, commands, now)
	printDeadLetters(w, d, commands, now)
	if len(d.Members) > 0 {
		fmt.Fprintln(w)
		output.Row(w, "MEMBER", "SUBSCRIPTION", "PARTITIONS", "HOST", "CLIENT", "FOR")
	}
	for _, m := range d.Members {
		output.Row(w, output.Cell(m.ID), output.Cell(strings.Join(slices.Sorted(maps.Keys(m.Subscription)), ",")), topicsText(m.Assigned),
			output.Cell(m.Host), output.Cell(output.Or(m.ClientID, "-")), output.Age(m.Since, now))
	}
	output.PrintSharePartitions(w, f, now)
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
	output.Row(w, "GIVEN-UP", "OFFSET", "AGO", "REASON", "DELIVERIES", "MEMBER")
	for _, l := range list[:min(len(list), output.ShownTroubles)] {
		reason := "delivery-limit"
		if l.Rejected {
			reason = "rejected"
		}
		output.Row(w, fmt.Sprint(l.name.Topic, "/", l.name.Partition), l.Offset, output.Age(&l.At, now), reason, l.Deliveries, output.Cell(l.Member))
	}
	if len(list) > output.ShownTroubles {
		output.Say(w, "and %d more; -o json has up to %d of each partition", len(list)-output.ShownTroubles, groupapi.MaxDeadLetters)
	}
	output.Say(w, "to see the latest: %s", commands.ShareRecord(list[0].name))
}
