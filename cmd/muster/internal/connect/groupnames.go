package connect

import (
	"context"
	"fmt"
	"strings"
	"unicode"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// refusePaddedGroups refuses a group's name with white space at an end, unless that group exists. Such a name mostly
// comes from a file with CRLF or from a paste, and would make a second group that looks like the first.
func (cl *Client) refusePaddedGroups(ctx context.Context, c *cli.Command) error {
	for _, name := range namedGroups(c) {
		if strings.TrimFunc(name, isBlank) == name || registry.ValidateGroupName(name) != nil {
			continue
		}
		const padded = "the name of group %.200q has white space at an end, and "
		switch exists, err := cl.groupExists(ctx, name); {
		case err != nil:
			return fmt.Errorf(padded+"it is unknown whether that group exists: %w", name, err)
		case !exists:
			return cmdline.WrongUse(padded+"no such group exists; remove the white space", name)
		}
	}
	return nil
}

// isBlank includes the byte-order mark and the space without width, which editors and web pages leave behind.
func isBlank(r rune) bool { return unicode.IsSpace(r) || r == '\ufeff' || r == '\u200b' }

// namedGroups returns the names of groups in a command's flags and arguments.
func namedGroups(c *cli.Command) (names []string) {
	menu, verb, _ := strings.Cut(commandName(c), " ")
	if menu == "acls" && verb != "create" { // an ACL with such a name must be found and deleted
		return nil
	}
	flags := []string{"group"}
	if menu == "offsets" {
		flags = append(flags, "to")
	}
	for _, flag := range flags {
		switch cmdline.FindFlag(c, flag).(type) {
		case *cli.StringFlag:
			names = append(names, c.String(flag))
		case *cli.StringSliceFlag:
			names = append(names, c.StringSlice(flag)...)
		}
	}
	usage := strings.TrimPrefix(c.ArgsUsage, "[")
	nameIsGroup := menu == "groups" && strings.HasPrefix(usage, "NAME")
	if nameIsGroup || strings.HasPrefix(usage, "GROUP") {
		args := c.Args().Slice()
		if !strings.Contains(usage, "…") {
			args = args[:min(len(args), 1)]
		}
		names = append(names, args...)
	}
	return names
}

// groupExists looks in the registry, among the groups of the old ZooKeeper, and at the coordinator.
func (cl *Client) groupExists(ctx context.Context, name string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, CallLimit)
	defer cancel()
	res, err := cl.Store.Range(ctx, registry.RangeRequest{Key: cl.Root.Group(name).Prefix(), Prefix: true, Limit: 1, KeysOnly: true})
	if err != nil || len(res.KVs) > 0 {
		return err == nil, err
	}
	estate, err := cutover.ReadVisible(ctx, cl.Store, cl.Root)
	if err != nil {
		return false, err
	}
	if _, pending := estate.Pending[name]; pending {
		return true, nil
	}
	// Without that topic, no coordinator has a group.
	if topic, _, err := registry.GetKey(ctx, cl.Store, cl.Root.Topic(registry.OffsetsTopic)); err != nil || topic == nil {
		return false, err
	}
	described := cl.describeWithin(ctx, CallLimit, name)[name]
	return described.Err == nil && described.State != groupapi.StateDead, described.Err
}
