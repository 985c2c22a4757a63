package groups

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
)

// printHeadline counts the members at the address at which the group runs, unless some wait at Muster.
func printHeadline(w io.Writer, d *groups.Description) {
	members, strategy, state := len(d.Members), output.Or(d.Strategy, "none"), d.StateWord()
	o := d.Readers()
	if o != nil && members == 0 {
		members, strategy = len(o.Members), output.Or(o.Strategy, "unknown")
	}
	switch unknown := len(d.Members) == 0 && d.OwnersUnknown() != ""; {
	case unknown && o != nil:
		output.Say(w, "group %s, members unknown, %s", d.Group, state)
	case unknown, d.State == groups.StateUnknown:
		output.Say(w, "group %s, members unknown", d.Group)
	default:
		output.Say(w, "group %s, %s, strategy %s, %s", d.Group, safetext.Count(members, "member"), strategy, state)
	}
}

func printOutsideMembers(w io.Writer, o groups.Outside, now time.Time) {
	if len(o.Members) == 0 {
		return
	}
	fmt.Fprintln(w)
	output.Row(w, "MEMBER", "AT", "SUBSCRIPTION", "FOR", "OWNS", "HOST", "CLIENT")
	for _, m := range o.Members {
		output.Row(w, output.Cell(m.ID), o.At, subscriptionText(m), output.Age(m.Since, now), m.Owns, output.Cell(m.Host),
			output.Cell(output.Or(m.ClientID, cmp.Or(m.ZooKeeperClient, "-"))))
	}
}

// otherOwnersText returns "kafka:rdkafka-1" for an owner at Kafka.
func otherOwnersText(list []groups.OtherOwner) output.Cell {
	var parts []string
	for _, o := range list {
		parts = append(parts, o.At+":"+o.Owner)
	}
	return output.Cell(strings.Join(parts, ","))
}
