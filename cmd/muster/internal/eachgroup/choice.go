package eachgroup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// listLimit bounds the listing of all groups.
const listLimit = time.Minute

// MatchFlag returns --match, which Choose reads.
func MatchFlag() cli.Flag {
	return &cli.StringSliceFlag{
		Name: "match",
		Usage: "instead of arguments, all groups that match `PATTERN`: a name in which * stands for any text, " +
			"or a regular expression for the whole name; may be given more than once",
	}
}

// A Choice says which groups a command is about. It has names or patterns, never both.
type Choice struct {
	Names    []string // the arguments, which are literal
	Patterns cutover.Patterns
}

// Choose reads --match. Without that flag, it returns the names that arguments reads.
func Choose(c *cli.Command, arguments func(*cli.Command) ([]string, error)) (Choice, error) {
	if !c.IsSet("match") {
		names, err := arguments(c)
		return Choice{Names: names}, err
	}
	if c.Args().Present() {
		return Choice{}, cmdline.WrongUse("want either the groups' names or --match; put a pattern in quotes, so that the shell does not expand it")
	}
	var choice Choice
	for _, text := range c.StringSlice("match") {
		pattern, err := cutover.ParsePattern(text)
		if err != nil {
			return Choice{}, cmdline.WrongUse("--match %q: %w", text, err)
		}
		choice.Patterns = append(choice.Patterns, pattern)
	}
	return choice, nil
}

// ByPattern reports whether the groups are chosen by --match.
func (choice Choice) ByPattern() bool { return len(choice.Patterns) > 0 }

// Unmatched returns the patterns that match none of the groups, as words for a shell, or else "".
// Each pattern must match, because a misspelled one would otherwise go unnoticed beside the others.
func (choice Choice) Unmatched(groups []string) string {
	var texts []string
	for _, pattern := range choice.Patterns {
		if !slices.ContainsFunc(groups, cutover.Patterns{pattern}.Match) {
			texts = append(texts, safetext.ShellWord(pattern.Text))
		}
	}
	return strings.Join(texts, " or ")
}

// WithGroups calls f with the names of the chosen groups, sorted. It does not call f if a pattern
// matches nothing, or if the list of groups is incomplete.
func (choice Choice) WithGroups(ctx context.Context, c *cli.Command, cl *connect.Client, f func(names []string) error) error {
	if !choice.ByPattern() {
		return choice.withNames(ctx, c, cl, f)
	}
	all, err := listGroups(ctx, c, cl)
	if err != nil {
		return fmt.Errorf("cannot tell which groups match, so nothing was done: %w", err)
	}
	if unmatched := choice.Unmatched(all); unmatched != "" {
		return fmt.Errorf("no group matches %s; see: muster groups list", unmatched)
	}
	return f(slices.DeleteFunc(all, func(name string) bool { return !choice.Patterns.Match(name) }))
}

// withNames calls f with the arguments, and points to --match if one was probably meant as a pattern.
func (choice Choice) withNames(ctx context.Context, c *cli.Command, cl *connect.Client, f func(names []string) error) error {
	if !slices.ContainsFunc(choice.Names, hasWildcard) {
		return f(choice.Names)
	}
	// The list is read first, because f may create the group. The hint is also true if the list is incomplete.
	limited, cancel := context.WithTimeout(ctx, connect.CallLimit)
	known, _ := listGroups(limited, c, cl)
	cancel()
	hint := choice.Hint(func(name string) bool { return !slices.Contains(known, name) })
	err := f(choice.Names)
	if err != nil {
		return errors.Join(err, hint)
	}
	if hint != nil {
		output.Notice(c, "%v", hint)
	}
	return nil
}

// Hint points to --match if an argument has a wildcard and names no group. Otherwise it returns nil.
func (choice Choice) Hint(isMissing func(name string) bool) error {
	for _, name := range choice.Names {
		if hasWildcard(name) && isMissing(name) {
			return fmt.Errorf("the argument %[1]s is the name of one group; to choose groups by a pattern, use --match %[1]s instead", safetext.ShellWord(name))
		}
	}
	return nil
}

func hasWildcard(name string) bool { return strings.ContainsAny(name, "*?[") }

// listGroups returns the names of all groups, sorted. With an error, it returns those that it has found.
func listGroups(ctx context.Context, c *cli.Command, cl *connect.Client) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, listLimit)
	defer cancel()
	found := map[string]bool{}
	err := addRegistryGroups(ctx, cl, found)
	if err == nil && c.String("store") != "registry" { // such a command must work without a daemon
		err = addCoordinatedGroups(ctx, cl, found)
	}
	return slices.Sorted(maps.Keys(found)), err
}

// addRegistryGroups also adds the groups that are still in the old ZooKeeper. A command then refuses
// them by name, and does not report success while a part of the matching groups is left behind.
func addRegistryGroups(ctx context.Context, cl *connect.Client, found map[string]bool) error {
	kvs, _, err := registry.List(ctx, cl.Store, cl.Root.Groups(), 0)
	if err != nil {
		return fmt.Errorf("list the groups in the registry: %w", err)
	}
	for _, kv := range kvs {
		if name := cl.Root.Locate(kv.Key).Group; name != "" {
			found[name] = true
		}
	}
	estate, err := cutover.ReadVisible(ctx, cl.Store, cl.Root)
	if err != nil {
		return err
	}
	for name, hasOffsets := range estate.Pending {
		if hasOffsets {
			found[name] = true
		}
	}
	return nil
}

// addCoordinatedGroups asks the coordinators, because a group of Kafka clients may have no keys.
func addCoordinatedGroups(ctx context.Context, cl *connect.Client, found map[string]bool) error {
	return cl.ReadStores(ctx, transfer.Which{Topic: true}, func(s connect.Stores) error {
		if s.Topic == nil { // there is no offsets topic yet
			return nil
		}
		groups, err := s.Topic.Groups(ctx)
		for _, g := range groups {
			if registry.ValidateGroupName(g.Name) == nil {
				found[g.Name] = true
			}
		}
		return err
	})
}
