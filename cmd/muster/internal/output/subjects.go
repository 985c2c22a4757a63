package output

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// ListenerTexts returns the listeners in the form of --listener, with their advertised addresses.
func ListenerTexts(s doctor.Security) (texts []string) {
	for _, name := range slices.Sorted(maps.Keys(s.Listeners.All())) {
		l := s.Listeners.All()[name]
		texts = append(texts, fmt.Sprintf("%s=%s://%s", name, l.Protocol, net.JoinHostPort(l.Host, fmt.Sprint(l.Port))))
	}
	return texts
}

// SecurityText names a daemon's --acls and listeners.
func SecurityText(s doctor.Security) string {
	return strings.Join(append([]string{"--acls " + cmp.Or(s.ACLs, access.ModeOff)}, ListenerTexts(s)...), ", listener ")
}

// PrintShareHeading prints the first line about a share group.
func PrintShareHeading(w io.Writer, d *groups.Description) {
	if d.State == groups.StateUnknown {
		Say(w, "group %s, members unknown, share group", d.Group)
	} else {
		Say(w, "group %s, %s, share group, %s", d.Group, safetext.Count(len(d.Members), "member"), d.State)
	}
}

// PrintSharePartitions prints the table of a share group.
func PrintSharePartitions(w io.Writer, f *groups.Facts, now time.Time) {
	fmt.Fprintln(w)
	heads := []any{"TOPIC", "PARTITION", "START", "LOG-END", "LAG", "MEMBERS", "IN-FLIGHT", "AGAIN", "GIVEN-UP", "HOLDER"}
	if AnyBehind(f.Description.Partitions) {
		heads = append(heads, LagTimeHeading)
	}
	Row(w, heads...)
	unread := UnreadByPartition(f.Progress)
	for _, r := range f.Description.Partitions {
		s, holder := r.Share, ""
		if s.Oldest != nil {
			holder = s.Oldest.Member
		}
		cells := []any{Cell(r.Topic), r.Partition, Or(r.Offset, "none"), Or(r.LogEnd, "-"), Or(r.Lag, "-"), len(s.Members), s.InFlight, s.Redelivered, s.GivenUp, Cell(holder),
			LagTime(IsBehind(r.Lag), unread[safetext.Partition(r.Topic, r.Partition)], now)}
		if r.OffsetUnknown || s.Error != "" {
			cells = []any{Cell(r.Topic), r.Partition, "unknown", Or(r.LogEnd, "-"), "-", len(s.Members), "-", "-", "-", "-", "-"}
		}
		Row(w, cells[:len(heads)]...)
	}
}

// RestoredText says what a restore has written below a root.
func RestoredText(h registry.BackupHeader, root registry.Root) string {
	text := fmt.Sprintf("restored %s from the backup of %s, revision %d", safetext.Count(h.Keys, "key"), h.Time.UTC().Format(time.RFC3339), h.Revision)
	if h.Root != root.String() {
		text += fmt.Sprintf("; they were below %s, and are now below %s", h.Root, root)
	}
	return text
}

// PlacementText words a pause, a drain or a reserved place, with its age.
func PlacementText(p groups.Placement, now time.Time) string {
	if p.Since == nil {
		return p.Kind + ": " + p.Text()
	}
	return p.Kind + " for " + Age(p.Since, now) + ": " + p.Text()
}

// PrintLoss prints the notice that a group's offsets have moved on from records that the log had dropped.
func PrintLoss(w io.Writer, l groups.Loss, commands advice.Commands, now time.Time) {
	Say(w, "notice: group %s may have lost records, at %s (%s): %s", l.Group, l.Time.Local().Format(time.TimeOnly), Age(&l.Time, now), l.Text())
	if command := commands.ResetToEarliest(l.Group, l.Partitions()); command != "" {
		Say(w, "  to read all that is left there, also what it has read since, stop any Kafka clients and run: %s", command)
	}
}
