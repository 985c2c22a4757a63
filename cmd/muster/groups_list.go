package main

import (
	"cmp"
	"context"
	"io"
	"maps"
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
		Description: "STATE is needs-you for an unhealthy group, and held-up for one that is blocked by a problem of the cluster; muster status explains both.",
		Flags:       tableFlags(&cli.StringFlag{Name: "sort", Value: "name", Usage: "order of the groups: name, or lag for the largest first"}),
		Action:      listGroups,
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
		return cl.withBrokers(ctx, c, func(topic groups.Topic, ends groups.Logs) error {
			var found []groups.Surveyed
			var bad []error
			known, err := cl.withObserved(ctx, "", func() (err error) {
				found, bad, err = groups.SurveyWith(ctx, cl.store, cl.root, ends, topic)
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
				list[i] = newListedGroup(&found[i], known.Groups)
			}
			if order == "lag" {
				slices.SortStableFunc(list, func(a, b listedGroup) int { return cmp.Compare(b.sortedLag(), a.sortedLag()) })
			}
			now := time.Now()
			err = show(c, list, func(w io.Writer) {
				if c.String("output") == outputCSV {
					printGroupCSV(w, list, topic != nil, now)
				} else {
					printGroupList(w, list, topic != nil, isBrief(c), now)
				}
			})
			if err != nil || wantsData(c) {
				return err
			}
			if known.Groups == nil && len(list) > 0 {
				notice(c, unobserved)
			}
			noticeSlowness(c, known.Status)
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

// printGroupList leads with the answer to "who needs me?".
func printGroupList(w io.Writer, list []listedGroup, topicAsked, brief bool, now time.Time) {
	heads := []any{"GROUP", "STATE", "MEMBERS", "LAG", "TREND", "LAST-COMMIT", "KIND", "OWNED", "IN-REGISTRY", "IN-TOPIC"}
	if brief {
		heads = heads[:5]
	}
	row(w, heads...)
	for _, g := range list {
		cells := []any{cell(g.Group), stateText(g.facts), or(g.Members, "unknown"), lagText(g.facts), trendText(g.facts), lastCommitText(g.facts, now),
			g.facts.Kind, or(g.Owned, "unknown"), g.Offsets, g.topicOffsetsText(topicAsked)}
		row(w, cells[:len(heads)]...)
	}
}

// printGroupCSV has the columns and values that programs rely on.
func printGroupCSV(w io.Writer, list []listedGroup, topicAsked bool, now time.Time) {
	row(w, "GROUP", "MEMBERS", "OWNED", "IN-REGISTRY", "IN-TOPIC", "KIND", "STATE", "LAG", "TREND", "LAST-COMMIT")
	for _, g := range list {
		row(w, cell(g.Group), or(g.Members, "unknown"), or(g.Owned, "unknown"), g.Offsets, g.topicOffsetsText(topicAsked), g.facts.Kind, g.State,
			lagText(g.facts), strings.ReplaceAll(string(g.Trend), " ", "-"), lastCommitText(g.facts, now))
	}
}

func (g listedGroup) topicOffsetsText(asked bool) string {
	return orUnknown(g.TopicOffsets, asked && g.TopicOffsets == nil, "-")
}

// noticeTroubles names what holds groups up, and then the first few groups that need an operator.
func noticeTroubles(c *cli.Context, list []listedGroup, now time.Time) {
	held := map[string]int{}
	var needy []groups.Report
	for _, g := range list {
		for _, subject := range g.WaitsFor {
			held[subject]++
		}
		if own := g.facts.Reports(); len(own) > 0 {
			needy = append(needy, own[0])
		}
	}
	for _, subject := range slices.Sorted(maps.Keys(held)) {
		notice(c, "%s blocks %s; see: muster status", subject, safetext.Count(held[subject], "group"))
	}
	for i, t := range needy {
		if i == shownTroubles {
			notice(c, "and %s; muster status lists all problems", safetext.Count(len(needy)-i, "more group"))
			break
		}
		notice(c, "%s", troubleText(*t.Group, t.Trouble, now))
	}
}

// noticeSlowness says why the daemon may have told too few problems. s may be nil.
func noticeSlowness(c *cli.Context, s *groups.Status) {
	if s == nil {
		return
	}
	for _, t := range s.Troubles {
		if t.Kind == groups.TroubleBehind || t.Kind == groups.TroubleEtcdSlow {
			notice(c, "%s %s: %s", t.Subject, t.What, t.Why)
		}
	}
}
