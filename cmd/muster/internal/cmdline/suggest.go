package cmdline

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"
	"github.com/xrash/smetrics"
)

func unknownCommand(menu *cli.Command, typed string) error {
	var meant []string
	for _, c := range menu.VisibleCommands() {
		if c.Command(typed) != nil {
			meant = append(meant, c.Name+" "+typed)
		}
	}
	if meant == nil {
		meant = likelyNames(typed, CommandNames(menu))
	}
	return fmt.Errorf("no command %q%s", typed, DidYouMean("", meant))
}

func unknownFlag(c *cli.Command, typed string) error {
	name := strings.TrimLeft(typed, "-")
	switch name {
	case "bootstrap-server", "bootstrap-servers", "broker-list", "brokers", "b", "zookeeper", "endpoints":
		if FindFlag(c, "etcd-endpoints") != nil {
			return fmt.Errorf("no flag %s: Muster finds the cluster through etcd, so give etcd's URL with --etcd-endpoints", typed)
		}
	case "wait":
		if FullName(c) == "muster groups describe" { // muster status has the flag, but leads here if it gets a name
			return fmt.Errorf("no flag %s: to wait for one group, run muster groups verify NAME --wait DURATION", typed)
		}
	}
	return fmt.Errorf("no flag %s%s", typed, DidYouMean("--", likelyNames(name, FlagNames(c))))
}

// DidYouMean returns a suggestion to append to an error, or "" without names.
func DidYouMean(prefix string, names []string) string {
	if len(names) == 0 {
		return ""
	}
	return " (did you mean " + prefix + strings.Join(names, " or "+prefix) + "?)"
}

// likelyNames returns the names of which typed is a misspelling, or else a part.
func likelyNames(typed string, names []string) []string {
	if found := ClosestNames(typed, names); len(found) > 0 || len(typed) < 3 {
		return found
	}
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !strings.Contains(name, typed) })
}

// ClosestNames returns the names that are fewest edits away from typed: at most two, and
// fewer for a short word.
func ClosestNames(typed string, names []string) (found []string) {
	best := min(2, (len(typed)-1)/2)
	for _, name := range names {
		edits := smetrics.WagnerFischer(strings.ToLower(typed), name, 1, 1, 1)
		if edits == 2 && smetrics.Jaro(typed, name) > 0.9 && len(typed) == len(name) {
			edits = 1 // swapped letters
		}
		if edits < best {
			best, found = edits, nil
		}
		if edits == best {
			found = append(found, name)
		}
	}
	return found
}

// CommandNames returns the commands and shortcuts that may follow c.
func CommandNames(c *cli.Command) (names []string) {
	for _, sub := range c.VisibleCommands() {
		names = append(names, sub.Name)
	}
	if c.Name == ProgramName {
		names = slices.Concat(names, slices.Sorted(maps.Keys(shortcuts)), []string{"help"})
	}
	return names
}

// FlagNames returns the long names of c's flags, without dashes.
func FlagNames(c *cli.Command) (names []string) {
	for _, f := range c.VisibleFlags() {
		names = append(names, slices.DeleteFunc(f.Names(), func(name string) bool { return len(name) == 1 })...)
	}
	if c.Name == ProgramName {
		names = append(names, "version")
	}
	return append(names, "help")
}
