package groups

import (
	"cmp"
	"context"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
)

// listLimit bounds groups list, which reads the keys, offsets and members of every group.
const listLimit = time.Minute

// listedGroup is an Overview whose counts are nil if they are unknown, with the group's facts.
type listedGroup struct {
	Group   string `json:"group"`
	Members *int   `json:"members"`
	Owned   *int   `json:"owned"`
	*groups.Overview
	State      groups.State       `json:"state"`
	LastMove   *groups.GroupMove  `json:"last_move"`
	Placements []groups.Placement `json:"placements,omitempty"`
	lagFacts

	facts *groups.Facts
}

func listCommand() *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "list groups with their state and lag",
		Description: "STATE is needs-you for an unhealthy group, and held-up for one that is blocked by a problem of the cluster; muster status explains both. It is at-kafka for a group whose clients read at Kafka itself.",
		Flags: connect.TableFlags(
			&cli.StringFlag{Name: "sort", Value: "name", Usage: "order of the groups: name, or lag for the largest first"},
			&cli.StringSliceFlag{Name: "topic", Config: cmdline.Trimmed(), Usage: "only groups that subscribe to `TOPIC,…` or have offsets there"},
			&cli.StringSliceFlag{Name: "state", Config: cmdline.Trimmed(), Usage: "only groups in `STATE,…`: " + strings.Join(stateNames(), ", ")},
		),
		Action: listGroups,
	}
}

func listGroups(ctx context.Context, c *cli.Command) error {
	if err := cmp.Or(cmdline.NoArguments(c), output.Check(c, output.CSV)); err != nil {
		return err
	}
	order := strings.ToLower(c.String("sort"))
	if order != "name" && order != "lag" {
		return cmdline.WrongUse("--sort %q: want name or lag", c.String("sort"))
	}
	filter, err := readFilter(c)
	if err != nil {
		return err
	}
	return connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		ctx, cancel := context.WithTimeout(ctx, listLimit)
		defer cancel()
		return cl.WithBrokers(ctx, c, func(topic groups.Topic, ends groups.Logs) error {
			var found []groups.Surveyed
			var bad []error
			known, err := cl.WithObserved(ctx, "", func() (err error) {
				found, bad, err = groups.Survey(ctx, cl.Store, cl.Root, ends, topic)
				return err
			})
			if err != nil {
				return err
			}
			cl.WarnOfGaps(c, bad)
			if len(found)+len(bad) == 0 && !known.Denied && !output.WantsData(c) {
				output.Notice(c, "none yet: a group appears when a consumer joins or commits, as with muster consume --group NAME --topic TOPIC")
			}
			findAtKafka(ctx, c, cl, found)
			for i, topic := range filter.topics {
				if p, err := cmdline.ResolveTopic(topic, cl.Topics(ctx)); err == nil { // otherwise the name stands for itself
					filter.topics[i] = p.Topic
				}
			}
			list := make([]listedGroup, len(found))
			for i := range found {
				list[i] = newListedGroup(&found[i], known.Groups)
			}
			var unjudged error
			if filter.asksForProblems() && (len(found) > 0 || known.Denied) {
				unjudged = known.Gap()
			}
			list = filter.apply(c, list, unjudged != nil)
			if order == "lag" {
				slices.SortStableFunc(list, func(a, b listedGroup) int { return cmp.Compare(b.sortedLag(), a.sortedLag()) })
			}
			now := time.Now()
			err = output.Show(c, list, func(w io.Writer) {
				if c.String("output") == output.CSV {
					printGroupCSV(w, list, topic != nil, now)
				} else {
					printGroupList(w, list, topic != nil, output.IsBrief(c), now)
				}
			})
			if err != nil || unjudged != nil {
				return cmp.Or(err, unjudged)
			}
			tableLacksProblems := known.Groups == nil && len(found) > 0 && !output.WantsData(c)
			if known.Denied || tableLacksProblems {
				output.Notice(c, "%v", known.Gap())
			}
			if output.WantsData(c) {
				return nil
			}
			noticeSlowness(c, known.Status)
			noticeTroubles(c, list, now)
			return nil
		})
	})
}

// findAtKafka asks who has the groups without members, because their clients may read at Kafka itself.
func findAtKafka(ctx context.Context, c *cli.Command, cl *connect.Client, found []groups.Surveyed) {
	empty := map[string]*groups.Facts{}
	for _, s := range found {
		if s.Facts.State == groups.StateEmpty {
			empty[s.Facts.Group] = s.Facts
		}
	}
	names := slices.Sorted(maps.Keys(empty))
	if len(names) == 0 || !cl.InKafka(ctx) {
		return
	}
	holds, _ := cl.AskHolds(ctx, names...) // the notice below names the groups without an answer
	var doubted []string
	for _, name := range names {
		h, answered := holds[name]
		if answered {
			f := empty[name]
			f.Description.SetHold(h)
			counted := f.Description.Facts() // the hold decides which offsets count
			f.Lag, f.Topics = counted.Lag, counted.Topics
		}
		if failed := h.Problem != "" && !h.Known; failed || !answered {
			doubted = append(doubted, safetext.Name(name))
		}
	}
	if len(doubted) > 0 {
		output.Notice(c, "these groups are empty at Muster, but their clients at Kafka are unknown: %s", safetext.List(doubted, output.ShownTroubles))
	}
}

func newListedGroup(s *groups.Surveyed, known map[string]*groups.Facts) listedGroup {
	o, f := &s.Overview, s.Facts
	f.Adopt(known[o.Group])
	g := listedGroup{Group: o.Group, Overview: o, State: f.State, LastMove: f.LastMove, lagFacts: newLagFacts(f), facts: f}
	g.Placements = f.Description.Placements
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
	anyDone := slices.ContainsFunc(list, func(g listedGroup) bool { return output.DoneIn(g.facts.Progress, now) != "" })
	row := func(cells ...any) {
		if brief && !anyDone {
			cells = cells[:len(cells)-1]
		}
		if brief {
			cells = slices.Delete(cells, 5, 10) // from LAST-COMMIT to IN-TOPIC
		}
		output.Row(w, cells...)
	}
	row("GROUP", "STATE", "MEMBERS", "LAG", "TREND", "LAST-COMMIT", "KIND", "OWNED", "IN-REGISTRY", "IN-TOPIC", output.LagTimeHeading, "DONE-IN")
	for _, g := range list {
		members, owned := output.Or(g.Members, "unknown"), output.Or(g.Owned, "unknown")
		if g.AtKafka { // The list does not count Kafka's members, and a 0 would look like an outage.
			members, owned = "-", "-"
		}
		row(output.Cell(g.Group), stateText(g.facts), members, output.LagText(g.facts), trendText(g.facts), lastCommitText(g.facts, now),
			g.facts.Kind, owned, g.Offsets, g.topicOffsetsText(topicAsked), g.lagTimeText(now), output.DoneIn(g.facts.Progress, now))
	}
}

// printGroupCSV has the columns and values that programs rely on.
func printGroupCSV(w io.Writer, list []listedGroup, topicAsked bool, now time.Time) {
	output.Row(w, "GROUP", "MEMBERS", "OWNED", "IN-REGISTRY", "IN-TOPIC", "KIND", "STATE", "LAG", "TREND", "LAST-COMMIT", output.LagTimeHeading, "DONE-IN", "AT-KAFKA")
	for _, g := range list {
		output.Row(w, output.Cell(g.Group), output.Or(g.Members, "unknown"), output.Or(g.Owned, "unknown"), g.Offsets, g.topicOffsetsText(topicAsked), g.facts.Kind, g.State,
			output.LagText(g.facts), strings.ReplaceAll(string(g.Trend), " ", "-"), lastCommitText(g.facts, now), g.lagTimeText(now), output.DoneIn(g.facts.Progress, now), g.atKafkaText())
	}
}

func (g listedGroup) lagTimeText(now time.Time) string {
	return output.LagTime(output.IsBehind(g.facts.Lag) || g.facts.LagPartial, g.facts.OldestUnread, now)
}

// atKafkaText has no value unless Kafka has answered about the group.
func (g listedGroup) atKafkaText() string {
	if k := g.facts.Description.InKafka; k == nil || k.Error != nil && !k.Known {
		return ""
	}
	return output.YesNo(g.AtKafka)
}

func (g listedGroup) topicOffsetsText(asked bool) string {
	return output.OrUnknown(g.TopicOffsets, asked && g.TopicOffsets == nil, "-")
}

// noticeTroubles names what holds groups up, and then the first few groups that need an operator.
func noticeTroubles(c *cli.Command, list []listedGroup, now time.Time) {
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
		output.Notice(c, "%s blocks %s; see: muster status", subject, safetext.Count(held[subject], "group"))
	}
	for i, t := range needy {
		if i == output.ShownTroubles {
			output.Notice(c, "and %s; muster status lists all problems", safetext.Count(len(needy)-i, "more group"))
			break
		}
		output.Notice(c, "%s", troubleText(*t.Group, t.Trouble, now))
	}
}

// noticeSlowness says why the daemon may have told too few problems. s may be nil.
func noticeSlowness(c *cli.Command, s *groups.Status) {
	if s == nil {
		return
	}
	for _, t := range s.Troubles {
		if t.Kind == groups.TroubleBehind || t.Kind == groups.TroubleEtcdSlow {
			output.Notice(c, "%s %s: %s", t.Subject, t.What, t.Why)
		}
	}
}
