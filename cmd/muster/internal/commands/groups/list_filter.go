package groups

import (
	"cmp"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// The table shows these in place of the state of a group that has a problem.
const (
	stateNeedsYou = "needs-you"
	stateHeldUp   = "held-up"
)

// stateAtKafka takes the place of the state empty while the group's clients read at Kafka itself.
const stateAtKafka = groups.StateAtKafka

// stateSynonyms are the words of muster status and of the web page.
var stateSynonyms = map[string]string{"unhealthy": stateNeedsYou, "blocked": stateHeldUp}

func stateNames() (names []string) {
	for _, s := range []groups.State{
		groups.StateStable, groups.StateEmpty, groups.StateMoving, groups.StateOwnerless, groups.StateShared,
		groups.StateRefused, groups.StateWaiting, groups.StateUnknown, groups.StateReserved, "paused", "drained", stateAtKafka, stateNeedsYou, stateHeldUp,
	} {
		names = append(names, string(s))
	}
	return names
}

// A listFilter selects the groups with one of its topics and one of its states. An empty list admits all.
type listFilter struct{ topics, states []string }

func readFilter(c *cli.Command) (listFilter, error) {
	f := listFilter{topics: cmdline.CommaValues(c, "topic")}
	for i, topic := range f.topics {
		if names, err := cmdline.ParsePartitions("--topic", topic); err == nil && len(names) == 1 && names[0].Topic() != "" {
			topic, f.topics[i] = names[0].Topic(), names[0].Topic() // a group reads all partitions of its topics
		}
		if err := registry.ValidateTopicName(topic); err != nil {
			return f, cmdline.WrongUse("--topic: %w", err)
		}
	}
	for _, text := range cmdline.CommaValues(c, "state") {
		state := strings.ToLower(text)
		state = cmp.Or(stateSynonyms[state], state)
		if !slices.Contains(stateNames(), state) {
			return f, cmdline.WrongUse("--state %q: want one of %s", text, strings.Join(stateNames(), ", "))
		}
		f.states = append(f.states, state)
	}
	return f, nil
}

// asksForProblems reports whether f has a state that only a daemon's observer can tell.
func (f listFilter) asksForProblems() bool {
	return slices.Contains(f.states, stateNeedsYou) || slices.Contains(f.states, stateHeldUp)
}

// apply returns the groups that match, and names those of which that is unknown. If the caller will say
// that any group may match, it is incomplete.
func (f listFilter) apply(c *cli.Command, all []listedGroup, incomplete bool) []listedGroup {
	list := []listedGroup{}
	var doubted []string
	for _, g := range all {
		hasState, hasTopic := f.admitsState(g.facts), f.admitsTopics(g.facts.Description)
		mayHaveOffsets := hasState && g.facts.Description.TopicError != nil
		switch {
		case hasState && hasTopic:
			list = append(list, g)
		case g.State == groups.StateUnknown || mayHaveOffsets:
			doubted = append(doubted, safetext.Name(g.Group))
		}
	}
	if len(doubted) > 0 {
		output.Notice(c, "these groups may match too, but their coordinator does not answer: %s", safetext.List(doubted, output.ShownTroubles))
	} else if len(list) == 0 && len(all) > 0 && !incomplete && !output.WantsData(c) {
		output.Notice(c, "no match among %s", safetext.Count(len(all), "group"))
	} else if len(list) > 0 {
		f.noticeUnusedTopics(c, all)
	}
	return list
}

// noticeUnusedTopics names the topics that no group has, because the matches of the others would hide a misspelt one.
func (f listFilter) noticeUnusedTopics(c *cli.Command, all []listedGroup) {
	for _, topic := range f.topics {
		alone := listFilter{topics: []string{topic}}
		if !slices.ContainsFunc(all, func(g listedGroup) bool { return alone.admitsTopics(g.facts.Description) }) {
			output.Notice(c, "--topic %s matches no group", topic)
		}
	}
}

// admitsState takes the state in the table, the one in JSON, and the kind of any placement. A group at
// Kafka does not count as empty, because it has not stopped.
func (f listFilter) admitsState(g *groups.Facts) bool {
	state := string(g.State)
	if g.Description.AtKafka() {
		state = stateAtKafka
	}
	placed := slices.ContainsFunc(g.Description.Placements, func(p groups.Placement) bool { return slices.Contains(f.states, p.Kind) })
	return len(f.states) == 0 || placed || slices.Contains(f.states, stateText(g)) || slices.Contains(f.states, state)
}

func (f listFilter) admitsTopics(d *groups.Description) bool {
	for _, topic := range f.topics {
		for _, m := range d.Members {
			if _, subscribes := m.Subscription[topic]; subscribes {
				return true
			}
		}
	}
	return len(f.topics) == 0 || slices.ContainsFunc(d.Partitions, func(r groups.Row) bool { return slices.Contains(f.topics, r.Topic) })
}
