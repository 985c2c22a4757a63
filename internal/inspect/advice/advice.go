// Package advice writes the commands that the tools and the page offer for a trouble.
package advice

import (
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/problem"
	"github.com/muster-io/muster/registry"
)

// DefaultEndpoint is that of the command line.
const DefaultEndpoint = "http://127.0.0.1:2379"

// Commands writes commands that a shell reads as they are meant.
type Commands struct {
	flags string // that lead to this registry, each after a space
	// Config is the --config of the daemon that suggests a recovery, or empty.
	Config string
}

// New returns Commands with the flags that lead to a registry.
func New(endpoints []string, root registry.Root) Commands {
	var c Commands
	if len(endpoints) > 0 && !slices.Contains(strings.Split(Endpoints(endpoints), ","), DefaultEndpoint) {
		c = c.With("etcd-endpoints", Endpoints(endpoints))
	}
	if root.String() != "/" {
		c = c.With("registry-root", root.String())
	}
	return c
}

// Endpoints returns the value of --etcd-endpoints, without user names and passwords.
func Endpoints(endpoints []string) string {
	var public []string
	for _, e := range endpoints {
		if u, err := url.Parse(e); err == nil && u.User != nil {
			u.User = nil
			e = u.String()
		}
		public = append(public, e[strings.LastIndexByte(e, '@')+1:]) // without a scheme, Parse finds no user
	}
	return strings.Join(public, ",")
}

// With returns c with one more flag.
func (c Commands) With(flag, value string) Commands {
	c.flags += " --" + flag + " " + safetext.ShellWord(value)
	return c
}

// Plain returns a command without an argument.
func (c Commands) Plain(words string) string { return "muster " + words + c.flags }

// Whole returns a command that is written out, and has no "--", with the flags.
func (c Commands) Whole(command string) string { return command + c.flags }

// clusterCommand matches the name of a command that takes the flags of a cluster.
var clusterCommand = regexp.MustCompile(`muster (status|doctor|consume|produce|cluster (members|remove)|(topics|groups|offsets|cutover|brokers|users|profiles|acls|registry) [a-z])`)

// FlagsNote names the flags that the commands in text lack, or is empty. Most sentences come from a library
// or a daemon that does not know how its reader reaches the cluster, and without the flags a command
// would address another one.
func (c Commands) FlagsNote(text string) string {
	var notes []string
	if c.flags != "" && len(clusterCommand.FindAllStringIndex(text, -1)) > strings.Count(text, c.flags) {
		notes = append(notes, "to reach this cluster, a command needs"+c.flags)
	}
	if c.Config != "" && strings.Count(text, "muster recover") > strings.Count(text, "muster recover --config") {
		notes = append(notes, "on this node, muster recover needs --config "+safetext.ShellWord(c.Config))
	}
	return strings.Join(notes, "; ")
}

// WithFlagsNote returns a sentence with its FlagsNote.
func (c Commands) WithFlagsNote(text string) string {
	if note := c.FlagsNote(text); note != "" {
		return text + " (" + note + ")"
	}
	return text
}

// On returns a command with one argument, or "" if no shell can pass that argument.
func (c Commands) On(words, argument string) string {
	switch {
	case strings.ContainsRune(argument, 0):
		return ""
	case strings.HasPrefix(argument, "-"), slices.Contains([]string{"help", "status", "advance", "rollback"}, argument):
		// The command line would take it for a flag or a subcommand.
		return c.Plain(words) + " -- " + safetext.ShellWord(argument)
	}
	return "muster " + words + " " + safetext.ShellWord(argument) + c.flags
}

// For returns the command that tells most about a trouble, or "" if there is none.
func (c Commands) For(r groups.Report) string {
	switch {
	case len(r.Overtaken) > 0 && r.Group != nil:
		return c.ResetAfterLoss(*r.Group, r.Overtaken, r.ShorterLogs)
	case r.Record != nil:
		return c.ShareRecord(*r.Record)
	case r.Stall != nil && !CulpritUnknown(r.Trouble):
		return c.Record(*r.Stall)
	}
	row, known := problem.OfKind(r.Kind)
	switch {
	case !known && r.Group != nil: // a newer daemon has reported it
		row.See = "groups describe " + problem.GroupArgument
	case !known:
		row.See = "brokers describe " + problem.BrokerArgument
	case row.See == "":
		return ""
	}
	words, ofGroup := strings.CutSuffix(row.See, " "+problem.GroupArgument)
	words, ofBroker := strings.CutSuffix(words, " "+problem.BrokerArgument)
	switch {
	case ofGroup && r.Group != nil:
		return c.On(words, *r.Group)
	case ofBroker && r.Broker != nil:
		return c.On(words, fmt.Sprint(*r.Broker))
	case ofGroup, ofBroker: // it concerns all daemons
		return c.Plain("brokers list")
	}
	return c.Plain(words)
}

// CulpritUnknown reports whether t is a stall for which no single record may be blamed.
func CulpritUnknown(t groups.Trouble) bool { return strings.HasSuffix(t.Why, keys.CulpritUnknown) }

// Record returns the command that prints the record or batch at which a partition has stalled.
func (c Commands) Record(s groups.Stall) string {
	if s.Batch != nil {
		return c.ShareRecord(s.Record())
	}
	return c.Plain(consumeFrom(s.Record(), 1))
}

// ShareRecord returns the command that prints a record of a share group, which may be that of an
// open or aborted transaction. JSON shows the offset, in case compaction has removed the record.
// For a batch it prints all records. It then reads as the member does, because aborted records would count too.
func (c Commands) ShareRecord(r groups.RecordName) string {
	records, isolation := 1, " --isolation-level read_uncommitted"
	if b := r.Batch; b != nil {
		records = b.Records
		if !b.ReadUncommitted {
			isolation = ""
		}
	}
	return c.Plain(consumeFrom(r, records) + " -e -o json" + isolation)
}

// Noun returns what the command for r prints: "record" or "batch".
func Noun(r groups.RecordName) string {
	if r.Batch != nil {
		return "batch"
	}
	return "record"
}

func consumeFrom(r groups.RecordName, records int) string {
	return fmt.Sprintf("consume --topic %s --partition %d --offset %d -c %d", safetext.ShellWord(r.Topic), r.Partition, r.Offset, records)
}
