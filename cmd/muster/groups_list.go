package main

import (
	"cmp"
	"context"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/rebalance/groups"
)

// listLimit bounds groups list, which reads the keys, offsets and members of every group.
const listLimit = time.Minute

// listedGroup is an Overview whose counts are nil if they are unknown, with the group's facts.
type listedGroup struct {
	Group   string `json:"group"`
	Members *int   `json:"members"`
	Owned   *int   `json:"owned"`
	*groups.Overview
	State    groups.State      `json:"state"`
	LastMove *groups.GroupMove `json:"last_move"`
	lagFacts

	facts *groups.Facts
}

func groupsListCommand() *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "list groups with their state and lag",
		Flags:  tableFlags(&cli.StringFlag{Name: "sort", Value: "name", Usage: "order of the groups: name, or lag for the largest first"}),
		Action: listGroups,
	}
}

func listGroups(c *cli.Context) error {
	if err := cmp.Or(noArguments(c), checkOutput(c, outputCSV)); err != nil {
		return err
	}
	order := strings.ToLower(c.String("sort"))
	if order != "name" && order != "lag" {
		return wrongUse("--sort %q: want name or lag", c.String("sort"))
	}
	return withClient(c, func(ctx context.Context, cl *client) error {
		ctx, cancel := context.WithTimeout(ctx, listLimit)
		defer cancel()
		return cl.withBrokers(ctx, c, func(topic groups.Topic, ends groups.LogEnds) error {
			var found []groups.Surveyed
			var bad []error
			known, err := cl.withObserved(ctx, "", func() (err error) {
				found, bad, err = groups.Survey(ctx, cl.store, cl.root, ends, topic)
				return err
			})
			if err != nil {
				return err
			}
			cl.warnOfGaps(c, bad)
			if len(found)+len(bad) == 0 && !wantsData(c) {
				notice(c, "none yet: a group appears when a consumer joins or commits, as with muster consume --group NAME --topic TOPIC")
			}
			list := make([]listedGroup, len(found))
			for i := range found {
				list[i] = newListedGroup(&found[i], known)
			}
			if order == "lag" {
				slices.SortStableFunc(list, func(a, b listedGroup) int { return cmp.Compare(b.sortedLag(), a.sortedLag()) })
			}
			now := time.Now()
			if err := show(c, list, func(w io.Writer) { printGroupList(w, list, topic != nil, now) }); err != nil || wantsData(c) {
				return err
			}
			noticeTroubles(c, list, now)
			return nil
		})
	})
}

func newListedGroup(s *groups.Surveyed, known map[string]*groups.Facts) listedGroup {
	o, f := &s.Overview, s.Facts
	f.Adopt(known[o.Group])
	g := listedGroup{Group: o.Group, Overview: o, State: f.State, LastMove: f.LastMove, lagFacts: newLagFacts(f), facts: f}
	if f.State != groups.StateUnknown {
		g.Members, g.Owned = &o.Members, &o.Owned
	}
	return g
}

// sortedLag puts groups without a lag last.
func (g listedGroup) sortedLag() int64 {
	if g.Lag == nil {
		return -1
	}
	return *g.Lag
}

func printGroupList(w io.Writer, list []listedGroup, topicAsked bool, now time.Time) {
	row(w, "GROUP", "MEMBERS", "OWNED", "IN-REGISTRY", "IN-TOPIC", "KIND", "STATE", "LAG", "TREND", "LAST-COMMIT")
	for _, g := range list {
		row(w, cell(g.Group), or(g.Members, "unknown"), or(g.Owned, "unknown"), g.Offsets,
			orUnknown(g.TopicOffsets, topicAsked && g.TopicOffsets == nil, "-"), g.facts.Kind, g.State,
			lagText(g.facts), cmp.Or(strings.ReplaceAll(string(g.Trend), " ", "-"), "-"), lastCommitText(g.facts, now))
	}
}

// noticeTroubles names the first few groups that need an operator.
func noticeTroubles(c *cli.Context, list []listedGroup, now time.Time) {
	list = slices.DeleteFunc(slices.Clone(list), func(g listedGroup) bool { return len(g.Troubles) == 0 })
	for i, g := range list {
		if i == shownTroubles {
			notice(c, "and %s; -o json has all troubles", safetext.Count(len(list)-i, "more group"))
			break
		}
		notice(c, "%s", troubleText(g.Group, g.Troubles[0], now))
	}
}
